#!/usr/bin/env python3
"""Checks the order of the Python code's layers, which docs/architecture.md describes.

usage: .ci/layers.py [ROOT]

A module may import only from its own layer and from earlier ones, and no imports may form a circle.
Imports inside functions and under TYPE_CHECKING count too. Exits with 1 after printing each fault.
"""

from __future__ import annotations

import ast
import sys
from pathlib import Path
from typing import Iterator

# A module belongs to the layer that names it, or else to the layer of its package.
LAYERS = [
    ["chorale._places", "chorale._active"],
    ["chorale._common", "chorale.methods"],
    ["chorale.results"],
    ["chorale", "chorale._bindings"],
    ["chorale._patches"],
    ["chorale._backend", "chorale.convex"],
    ["chorale._training.context"],
    ["chorale._training.model"],
    ["chorale._training.exchanging"],
    ["chorale._training.engines"],
    ["chorale._training.reads"],
    ["chorale._training.checks"],
    ["chorale._training.stepping"],
    ["chorale._training.checkpoints"],
    ["chorale._training.attaching"],
    ["chorale._training.sites"],
    ["chorale._training._session"],
    ["chorale._training.patches"],
    ["chorale._training"],
    ["chorale.plots"],
    ["chorale._simulate"],
    ["chorale.lab"],
    ["chorale.study"],
    ["chorale.sweep.running", "chorale.sweep.json_files"],
    ["chorale.sweep.machines"],
    ["chorale.sweep.command_line"],
    ["chorale.sweep.grid"],
    ["chorale.sweep.store"],
    ["chorale.sweep.run"],
    ["chorale.sweep.jobs"],
    ["chorale.sweep.report"],
    ["chorale.sweep"],
    ["chorale.torch", "chorale.plot", "chorale._program", "chorale._start"],
    ["chorale._autoload", "chorale.launch", "chorale.simulate", "chorale.__main__"],
    ["chorale._preloaded", "chorale._timed"],
]
RANKS = {name: rank for rank, names in enumerate(LAYERS) for name in names}
PACKAGE = "python/chorale"
MOST_MODULES = 20  # in one folder


def find_modules(root: Path) -> dict[str, Path]:
    """Return the file of each module by its dotted name."""
    modules = {}
    for path in sorted((root / PACKAGE).rglob("*.py")):
        parts = path.relative_to(root / PACKAGE).with_suffix("").parts
        if parts[-1] == "__init__":
            parts = parts[:-1]
        modules[".".join(["chorale", *parts])] = path
    return modules


def rank_of(module: str) -> int | None:
    """Return the number of the module's layer. The package `chorale` itself adopts no module."""
    while module not in RANKS:
        module = module.rpartition(".")[0]
        if module in ("", "chorale"):
            return None
    return RANKS[module]


def source_of(statement: ast.ImportFrom, package: str) -> str:
    """Return the absolute name in `from NAME import ...`, for a module of this package."""
    if statement.level == 0:
        return statement.module or ""
    base = package.rsplit(".", statement.level - 1)[0]
    return f"{base}.{statement.module}" if statement.module else base


def imports_of(module: str, modules: dict[str, Path]) -> set[str]:
    """Return those of our modules that this one imports."""
    path = modules[module]
    package = module if path.stem == "__init__" else module.rpartition(".")[0]
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = source_of(node, package)
            for alias in node.names:
                submodule = f"{source}.{alias.name}"
                names.add(submodule if submodule in modules else source)
    return names & modules.keys()


def order_faults(imports: dict[str, set[str]]) -> Iterator[str]:
    for module, imported in imports.items():
        own_rank = rank_of(module)
        if own_rank is None:
            yield f"{module} has no layer: move it into a subpackage, or list it in .ci/layers.py"
            continue
        for other in sorted(imported):
            other_rank = rank_of(other)
            if other_rank is not None and other_rank > own_rank:
                yield f"{module} may not import {other}, which is in a later layer"


def circle_faults(imports: dict[str, set[str]]) -> Iterator[str]:
    """Search depth first. An import of a module on the current path closes a circle."""
    finished: set[str] = set()

    def visit(module: str, path: list[str]) -> Iterator[str]:
        if module in path:
            circle = [*path[path.index(module) :], module]
            yield "these imports form a circle: " + " -> ".join(circle)
        elif module not in finished:
            for other in sorted(imports[module]):
                yield from visit(other, [*path, module])
            finished.add(module)

    for module in imports:
        yield from visit(module, [])


def folder_faults(root: Path) -> Iterator[str]:
    for path in [root / PACKAGE, *sorted((root / PACKAGE).rglob("*"))]:
        name = path.relative_to(root)
        if path.is_symlink():
            yield f"{name} is a link: move its target into the package"
        elif len(list(path.glob("*.py"))) > MOST_MODULES:
            yield f"{name} has over {MOST_MODULES} modules: group some in a subpackage"


def main(root: Path) -> int:
    modules = find_modules(root)
    imports = {module: imports_of(module, modules) for module in modules}
    faults = [*order_faults(imports), *circle_faults(imports), *folder_faults(root)]
    for fault in faults:
        print(f"layers: {fault}")
    return 1 if faults or not modules else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]) if sys.argv[1:] else Path(__file__).resolve().parent.parent))
