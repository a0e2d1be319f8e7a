"""Reads the public definitions of the Python package from its source.

Nothing is imported, so PyTorch need not be installed. Signatures are copied from the source,
because the output of ast.unparse() differs between versions of Python.
"""

from __future__ import annotations

import ast
import importlib.util
from typing import NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._places import PACKAGE

SIGNATURE_COLUMNS = 60  # A longer signature gets one line for each parameter.


class Definition(NamedTuple):
    name: str
    signature: str
    doc: str  # the docstring, or a variable's comment; "" if there is none
    members: Sequence[Definition] = ()  # the public methods and attributes of a class
    constructor: str = ""  # the signature of a class's own __init__()


def _is_public(name: str) -> bool:
    return not name.startswith("_")


def _decorators(node: ast.FunctionDef) -> set[str]:
    """Return the last part of each decorator's name, such as "setter"."""
    return {getattr(each, "attr", None) or getattr(each, "id", "") for each in node.decorator_list}


def _name_of(node: ast.stmt) -> str | None:
    """Return the name that a statement defines."""
    if isinstance(node, ast.FunctionDef):
        return None if "setter" in _decorators(node) else node.name
    if isinstance(node, ast.ClassDef):
        return node.name
    if isinstance(node, ast.AnnAssign):
        return getattr(node.target, "id", None)
    if isinstance(node, ast.Assign):
        return getattr(node.targets[0], "id", None)
    return None


def _call(head: str, parameters: Sequence[str], tail: str) -> str:
    in_one_line = f"{head}({', '.join(parameters)}){tail}"
    if len(in_one_line) <= SIGNATURE_COLUMNS or not parameters:
        return in_one_line
    lines = [f"    {parameter},\n" for parameter in parameters]
    return f"{head}(\n{''.join(lines)}){tail}"


class Module:
    """The source of one module of the package, such as "chorale.torch"."""

    def __init__(self, name: str) -> None:
        place = PACKAGE.joinpath(*name.split(".")[1:])
        self._package = name if place.is_dir() else name.rpartition(".")[0]
        path = place / "__init__.py" if place.is_dir() else place.with_suffix(".py")
        self.name = name
        self._text = path.read_text(encoding="utf-8")
        self._lines = self._text.splitlines()
        self._tree = ast.parse(self._text)
        self.doc = ast.get_docstring(self._tree) or ""

    def public_names(self) -> list[str]:
        """Return __all__. Without that list, return what the module defines or re-exports."""
        names = []
        for node in self._tree.body:
            name = _name_of(node)
            if name == "__all__" and isinstance(node, ast.Assign):
                return ast.literal_eval(node.value)
            if isinstance(node, ast.ImportFrom):
                names += [alias.name for alias in node.names if alias.asname == alias.name]
            elif name and _is_public(name):
                names.append(name)
        return names

    def definition(self, name: str) -> Definition:
        """Find a name, also through imports. Raises Failure if the module lacks it."""
        for node in self._tree.body:
            if _name_of(node) == name:
                return self._described(name, node)
            if not isinstance(node, ast.ImportFrom):
                continue
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    source = "." * node.level + (node.module or "")
                    module = Module(importlib.util.resolve_name(source, self._package))
                    return module.definition(alias.name)
        raise Failure(f"{self.name} does not define {name}: correct its __all__")

    def _source(self, node: ast.AST) -> str:
        return " ".join((ast.get_source_segment(self._text, node) or "").split())

    def _described(self, name: str, node: ast.stmt) -> Definition:
        if isinstance(node, ast.FunctionDef):
            return Definition(name, self._function(node), ast.get_docstring(node) or "")
        if isinstance(node, ast.ClassDef):
            doc = ast.get_docstring(node) or ""
            members = self._members(node)
            return Definition(name, self._class(node), doc, members, self._constructor(node))
        return Definition(name, self._variable(name, node), self._comment(node))

    def _members(self, owner: ast.ClassDef) -> list[Definition]:
        members = []
        for node in owner.body:
            name = _name_of(node)
            if name and _is_public(name):
                members.append(self._described(name, node))
        return members

    # ---- variables ----

    def _variable(self, name: str, node: ast.stmt) -> str:
        """Show the value only if it is a literal, because any other value is an internal detail."""
        text = name
        if isinstance(node, ast.AnnAssign):
            text += f": {self._source(node.annotation)}"
        value = getattr(node, "value", None)
        if isinstance(value, ast.Constant):
            text += f" = {self._source(value)}"
        return text

    def _comment(self, node: ast.stmt) -> str:
        """Return the comment after a statement, or else the comment lines directly above it."""
        assert node.end_lineno is not None
        rest_of_line = self._lines[node.end_lineno - 1].encode()[node.end_col_offset :].decode()
        if rest_of_line.strip():
            return rest_of_line.strip().lstrip("# ")
        comment: list[str] = []
        for line in reversed(self._lines[: node.lineno - 1]):
            if not line.lstrip().startswith("#"):
                break
            comment.insert(0, line.strip().lstrip("# "))
        return "\n".join(comment)

    # ---- functions and classes ----

    def _parameter(self, argument: ast.arg, default: ast.expr | None = None) -> str:
        text = argument.arg  # In Python 3.8, the source of an argument can lack its annotation.
        if argument.annotation:
            text += f": {self._source(argument.annotation)}"
        if default is None:
            return text
        equals = " = " if argument.annotation else "="
        return text + equals + self._source(default)

    def _parameters(self, node: ast.FunctionDef) -> list[str]:
        arguments = node.args
        positional = arguments.posonlyargs + arguments.args
        required = len(positional) - len(arguments.defaults)
        defaults: list[ast.expr | None] = [None] * required
        defaults += arguments.defaults
        parameters = list(map(self._parameter, positional, defaults))
        if arguments.vararg:
            parameters.append("*" + self._parameter(arguments.vararg))
        elif arguments.kwonlyargs:
            parameters.append("*")
        parameters += map(self._parameter, arguments.kwonlyargs, arguments.kw_defaults)
        if arguments.kwarg:
            parameters.append("**" + self._parameter(arguments.kwarg))
        return [parameter for parameter in parameters if parameter not in ("self", "cls")]

    def _function(self, node: ast.FunctionDef) -> str:
        returned = self._source(node.returns) if node.returns else ""
        if _decorators(node) & {"property", "cached_property"}:
            return f"{node.name}: {returned}"
        return _call(node.name, self._parameters(node), f" -> {returned}" if returned else "")

    def _class(self, node: ast.ClassDef) -> str:
        bases = ", ".join(self._source(base) for base in node.bases)
        return f"class {node.name}({bases})" if bases else f"class {node.name}"

    def _constructor(self, node: ast.ClassDef) -> str:
        for member in node.body:
            if isinstance(member, ast.FunctionDef) and member.name == "__init__":
                return _call(node.name, self._parameters(member), "")
        return ""
