"""Helps a hook to look at the running script, and at a model's inputs."""

from __future__ import annotations

import inspect
import traceback
from typing import Any, Callable

import torch
from torch import Tensor

from ... import _patches


def script_line() -> str:
    """Return FILE:LINE of the script's running call, for a message."""
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in ("chorale", "torch", "contextlib"):
            return f"{frame.f_code.co_filename}:{line}"
    return "the script"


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
