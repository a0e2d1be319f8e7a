"""Samples and finds tensors, for the checks that watch a script."""

from __future__ import annotations

from typing import Any, Sequence

import torch
from torch import Tensor
from torch.nn import Module, ModuleList, Parameter
from torch.optim import Optimizer

from ._replica import optimized, statistics_of
from ._sharded import local

SAMPLE_SIZE = 64  # A sample has about so many elements of a tensor.
# This reaches the tensors of a checkpoint such as {"models": [state_dict]}. Without a limit, a
# container that holds itself would never end.
_DEEPEST_NESTING = 3


class OwnModuleList(ModuleList):
    """A list of chorale's own, whose indices are no part of a parameter's name."""


def has_memory(tensor: Tensor) -> bool:
    """Return False for a tensor without values, such as a weight that FSDP2 has freed."""
    if tensor.is_meta or tensor.layout != torch.strided:
        return False
    if hasattr(tensor, "untyped_storage"):
        return tensor.untyped_storage().nbytes() > 0
    return tensor.storage().size() > 0


def can_hash(tensor: Tensor) -> bool:
    """Subclasses, such as quantized weights, need not have their values in plain memory."""
    return type(local(tensor)) in (Tensor, Parameter) and has_memory(local(tensor))


def floats_of(module: Module, recurse: bool = True) -> list[Tensor]:
    """Return this worker's part of a module's floating-point parameters and statistics."""
    statistics = statistics_of(module.modules() if recurse else [module])
    tensors = [*module.parameters(recurse), *statistics]
    return [local(each) for each in tensors if can_hash(each) and each.is_floating_point()]


def is_in_eval_mode(module: Module) -> bool:
    """Layers without parameters do not count, such as DDP's wrapper or a dropout that stays on."""
    return not any(each.training and list(each.parameters(False)) for each in module.modules())


def equal(tensor: Tensor, other: Tensor) -> bool:
    """Compare on the device and in the type of the first tensor."""
    return torch.equal(tensor, other.to(tensor))


def checksum_on_device(tensor: Tensor) -> Tensor:
    """Add the tensor's bits in pieces of 16, so that a NaN equals itself."""
    return tensor.detach().reshape(-1).view(torch.int16).sum(dtype=torch.int32)


def sample_stride(tensor: Tensor) -> int:
    """An odd stride is never 0, and does not stay in one column if the width is a power of two."""
    return (tensor.numel() // SAMPLE_SIZE) | 1


def sample_one(tensor: Tensor) -> Tensor:
    """Copy some elements of a tensor, on its device."""
    return tensor.detach().reshape(-1)[:: sample_stride(tensor)].clone()


def sample(tensors: Sequence[Tensor]) -> list[Tensor]:
    return [sample_one(tensor) for tensor in tensors]


def leaves(value: Any, depth: int = _DEEPEST_NESTING) -> list:
    """Return the contents of containers, down to `depth` levels.

    A deeper container is returned whole. An optimizer is replaced by its parameters.
    """
    if depth > 0 and isinstance(value, (list, tuple, dict)):
        parts = value.values() if isinstance(value, dict) else value
        found = []
        for part in parts:
            found += leaves(part, depth - 1)
        return found
    if isinstance(value, Optimizer):
        return optimized(value)
    return [value]
