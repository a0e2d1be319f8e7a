"""Helps a forward hook to look at a model's inputs."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor


def dense_tensors(value: Any) -> list[Tensor]:
    if type(value) is Tensor and value.layout == torch.strided:
        return [value]
    found = []
    if isinstance(value, (list, tuple)):
        for part in value:
            found += dense_tensors(part)
    return found


def may_be_compiling() -> bool:
    if not hasattr(torch, "compiler"):
        return False
    if not hasattr(torch.compiler, "is_compiling"):  # This torch can compile, but does not tell.
        return True
    return torch.compiler.is_compiling()
