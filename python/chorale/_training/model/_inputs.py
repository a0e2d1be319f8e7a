"""Helps a hook to look at the running script, and at a model's inputs."""

from __future__ import annotations

import inspect
from typing import Any, Callable, NamedTuple

import torch
from torch import Tensor

from ... import _patches
from ._replica import digest


class Place(NamedTuple):
    """A call in the script, with all calls that lead to it."""

    key: int  # the same in each process that runs this script
    line: str  # FILE:LINE of the innermost one


def script_place() -> Place:
    """The functions of chorale and of torch do not count."""
    frames = []
    frame = inspect.currentframe()
    while frame is not None:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in ("chorale", "torch", "runpy", "contextlib"):
            frames.append(frame)
        frame = frame.f_back
    key = digest([(each.f_code.co_name, each.f_lineno) for each in frames])
    return Place(key, "".join(f"{each.f_code.co_filename}:{each.f_lineno}" for each in frames[:1]))


def is_within_pass() -> bool:
    """Return whether the forward pass of a module or a backward pass is running."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name not in ("_call_impl", "backward"):
        frame = frame.f_back
    return frame is not None


def hook_all_modules(method: Any, precedes_pass: bool) -> Callable[[], Any]:
    """Make an object's method a forward hook of all modules. Return the function that removes it.

    torch's own functions give a hook a new key each time, for which torch.compile compiles again.
    """
    name = "_global_forward_pre_hooks" if precedes_pass else "_global_forward_hooks"
    hooks = _patches.private(torch.nn.modules.module, name)
    hooks[id(method.__self__)] = method
    return lambda: hooks.pop(id(method.__self__))


def dense_tensors(value: Any) -> list[Tensor]:
    if type(value) is Tensor and value.layout == torch.strided:
        return [value]
    found = []
    if isinstance(value, (list, tuple)):
        for part in value:
            found += dense_tensors(part)
    return found


def is_capturing() -> bool:
    """Return whether a CUDA graph records what the device is told to do."""
    return torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing()


def never_traced(function: Callable) -> Callable:
    """torch.compile cannot trace the library."""
    return torch._disable_dynamo(function) if hasattr(torch, "_disable_dynamo") else function


def may_be_compiling() -> bool:
    if not hasattr(torch, "compiler"):
        return False
    if not hasattr(torch.compiler, "is_compiling"):  # This torch can compile, but does not tell.
        return True
    return torch.compiler.is_compiling()
