"""Recognises the parameters that FSDP2 has sharded, which are DTensors, and finds their shards."""

from __future__ import annotations

from typing import Any, Sequence

from torch import Tensor
from torch.nn import Module

from ... import _patches


def is_sharded(tensor: Tensor) -> bool:
    """Recognise a DTensor by its private attribute, because older torch lacks the class."""
    return hasattr(tensor, "_local_tensor")


def local(tensor: Any) -> Tensor:
    """Return this worker's shard of a DTensor. Any other value is returned as it is."""
    return getattr(tensor, "_local_tensor", tensor)


def reshard(module: Module) -> None:
    """Drop the gathered weights that FSDP2 keeps after a pass without backward."""
    for part in module.modules():
        if hasattr(type(part), "reshard"):
            part.reshard()


def check_recognised(parameters: Sequence[Tensor]) -> None:
    """Raise Error if a DTensor lacks the private attribute by which chorale finds its shard."""
    for parameter in parameters:
        if hasattr(parameter, "device_mesh"):
            _patches.private(parameter, "_local_tensor")
