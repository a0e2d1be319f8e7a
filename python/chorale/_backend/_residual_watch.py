"""Notices when a script's own allreduces defeat error feedback.

The library finds the residual of such a call by the address of its host memory. Once that memory is
freed, the residual is lost, or passes to whichever tensor gets the address next.
"""

from __future__ import annotations

import torch
from torch import Tensor
from torch.multiprocessing.reductions import StorageWeakRef

from .. import Error
from .._bindings import _library
from .._common.faults import Rule
from ._memory import print_once, storage_of

COMPRESSED_TYPES = (torch.float32, torch.float16, torch.bfloat16)
_COMPRESSED_OPS = (_library.OPS["sum"], _library.OPS["avg"])


class ResidualWatch:
    """Stops a group whose format `wire` has error feedback. It keeps no tensor alive."""

    def __init__(self, wire: str) -> None:
        self._wire = wire
        self._latest: dict[int, StorageWeakRef] = {}  # by the tensor's length
        self._has_warned = False

    def note_allreduce(self, memory: Tensor, op: int | None) -> None:
        """`memory` is what the library gets, so it may be a staging buffer."""
        length = memory.numel()
        is_compressed = memory.dtype in COMPRESSED_TYPES and op in _COMPRESSED_OPS
        is_sent_whole = length <= 1  # as is a loss for the log
        if self._has_warned or not is_compressed or is_sent_whole:
            return
        earlier = self._latest.get(length)
        self._latest[length] = StorageWeakRef(storage_of(memory))
        if earlier is not None and earlier.expired():
            self._has_warned = True
            text = (
                f"all_reduce gets new memory for a tensor of shape {tuple(memory.shape)}, "
                f"so {self._wire} can lose what it has held back: use DDP, or reuse contiguous "
                "CPU tensors, as with zero_grad(set_to_none=False)"
            )
            if not Rule.KEEPS_RESIDUALS.is_allowed():
                raise Error(Rule.KEEPS_RESIDUALS.explained(text), "refused")
            print_once(f"warning: {text}")
