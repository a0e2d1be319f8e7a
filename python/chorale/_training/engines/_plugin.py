"""Reads the file of a training method in Python (see docs/pytorch/methods.md).

The file defines before_step(worker), step(worker) or both, and may define start(worker) and
finish(worker). Their further parameters are the method's options, and each option has the type of
its default. `chorale_residuals` may list keys of worker.state, whose tensors hold what a worker has
not sent yet.
_plugin_engine.py runs the functions.
"""

from __future__ import annotations

import functools
import inspect
import os
import re
import runpy
import traceback
from typing import Any, Callable, NamedTuple

from ... import Error
from ..._common import spec as specs
from ..._common.python_methods import shipped_path
from ..context._settings import python_file

# An existing file may have a function of any other name. So a further hook must be declared by the
# file, or begin with "chorale_".
_FUNCTION_NAMES = ("start", "before_step", "step", "finish")
_TRUTH_VALUES = {"true": True, "false": False, "1": True, "0": False}


class PythonMethod(NamedTuple):
    name: str  # the file's name with its options, which checkpoints store
    functions: dict[str, Callable]  # They take only the worker, as the options are filled in.
    residuals: list[str]


def _run_file(path: str) -> dict[str, Any]:
    """Return the file's global names."""
    try:
        return runpy.run_path(path, run_name="chorale_method")
    except Exception as error:
        frames = traceback.extract_tb(error.__traceback__)
        lines = [frame.lineno for frame in frames if frame.filename == path]
        has_begun_to_run = bool(lines)
        if isinstance(error, OSError) and not has_begun_to_run:
            raise Error(
                f"cannot read {path}: {error.strerror}: pass the path of a method in Python"
            ) from None
        where = f"{path}:{lines[-1]}" if lines else path
        raise Error(f"{where}: {type(error).__name__}: {error}: correct the method") from None


def _option_parameters(function: Callable) -> list[inspect.Parameter]:
    """Return the parameters after the worker."""
    return list(inspect.signature(function).parameters.values())[1:]


def _defaults(functions: dict[str, Callable]) -> dict[str, Any]:
    """Functions share an option of the same name, so one default is enough."""
    defaults = {}
    for function in functions.values():
        for parameter in _option_parameters(function):
            if parameter.default is not parameter.empty:
                defaults[parameter.name] = parameter.default
    return defaults


def _convert(text: str, kind: type) -> Any:
    """Raises KeyError or ValueError if the text is no value of this type."""
    if kind is bool:
        return _TRUTH_VALUES[text.lower()]
    if kind in (int, float):
        return kind(text)
    return text


def _given_options(spec: str) -> list[str]:
    """Return the spec's items KEY=VALUE.

    A value is any text up to the next comma. specs.parse() would strip its spaces, and would take
    a bracket in it for the start of another spec.
    """
    file = python_file(spec)
    if file is None:
        return []
    return [item for item in file.options.split(",") if item]


def _read_options(spec: str, defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the value of each option: the spec's, or else the default."""
    options = dict(defaults)
    for item in _given_options(spec):
        key, _, text = item.partition("=")
        if key not in defaults:
            known = ", ".join(defaults) or "no options"
            raise Error(f"{spec}: {key} is unknown: use {known}")
        kind = type(defaults[key])
        try:
            options[key] = _convert(text, kind)
        except (KeyError, ValueError):
            raise Error(
                f"{spec}: {key}={text} is not a valid {kind.__name__}: "
                f"use a value such as {defaults[key]}"
            ) from None
    return options


def _lasting_text(value: Any) -> str:
    """The text of a function or a plain object has its address, which differs in a resumed run."""
    return value if isinstance(value, str) else re.sub(r" at 0x[0-9a-f]+", "", f"{value}")


@functools.lru_cache(maxsize=None)
def read(spec: str) -> PythonMethod:
    """Run the file that the spec names, once. Raises Error if the file or an option is wrong."""
    file = python_file(spec)
    path = spec if file is None else file.path
    names = _run_file(path)
    functions = {name: names[name] for name in _FUNCTION_NAMES if callable(names.get(name))}
    if "step" not in functions and "before_step" not in functions:
        raise Error(f"{path}: the function step(worker) is missing: define it, or before_step()")
    options = _read_options(spec, _defaults(functions))

    bound: dict[str, Callable] = {}
    for name, function in functions.items():
        arguments = {}
        for parameter in _option_parameters(function):
            if parameter.name not in options:
                raise Error(f"{path}: {name}() has no default for {parameter.name}: give it one")
            arguments[parameter.name] = options[parameter.name]
        bound[name] = functools.partial(function, **arguments)
    texts = {key: _lasting_text(options[key]) for key in sorted(options)}
    # A checkpoint resumes only under the same name. So the name omits an option that a later
    # release has added, as long as its value gives the earlier behaviour.
    for key, former_text in names.get("_ADDED_OPTIONS", {}).items():
        if texts.get(key) == former_text:
            del texts[key]
    shipped = shipped_path(spec)
    method_name = os.path.basename(path) if shipped is None else shipped.stem
    return PythonMethod(specs.join(method_name, texts), bound, names.get("chorale_residuals", []))
