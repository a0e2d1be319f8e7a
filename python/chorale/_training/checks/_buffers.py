"""Keeps the buffers of synchronous workers equal without DDP, as DDP would.

An audit compares their checksums. A buffer that has differed once is broadcast from the first
worker in every later step, and all other buffers are never sent.
"""

from __future__ import annotations

import torch
from torch import Tensor

import chorale

from ... import _patches
from ..._bindings import _library
from ..context import _host, _record
from ..context._context import Context
from ..engines._engines import Engine
from ..model._replica import Replica, checksum, saved_buffers


class EqualBuffers:
    """The buffers of one training."""

    def __init__(self, context: Context, replica: Replica, spec: str | None) -> None:
        self._context = context
        self._replica = replica
        self._spec = spec
        self._differing: list[int] = []  # positions in _buffers()

    def keep_equal(self, engine: Engine, compares: bool) -> None:
        """Call this on all workers after each step. It makes an audit if it `compares`."""
        if not compares and not self._differing:
            return
        assert engine.group
        buffers = self._buffers()
        sent_bytes = 0
        with self._context.record.waiting():
            if compares:
                self._compare(engine.group, buffers)
            for position in self._differing:
                buffer = buffers[position]
                _host.broadcast(engine.group, buffer)
                sent_bytes += buffer.numel() * buffer.element_size()
        if sent_bytes > 0:
            workers = engine.group.size
            # The length of a broadcast is in bytes, whatever its type.
            call = _record.Call(_record.BROADCAST, None, _library.F32, sent_bytes, workers)
            self._context.record.call(call)

    def _buffers(self) -> list[Tensor]:
        """Return the buffers that must be equal. Only synchronous training promises that."""
        assert self._spec
        if not self._context.is_synchronous(self._spec):
            return []
        # No pass of the training reads the running statistics of a norm layer.
        norm_layer = _patches.private(torch.nn.modules.batchnorm, "_NormBase")
        modules = self._replica.model.modules()
        return saved_buffers(each for each in modules if not isinstance(each, norm_layer))

    def _compare(self, group: chorale.Group, buffers: list[Tensor]) -> None:
        checksums = _host.gather(group, *map(checksum, buffers)) if buffers else []
        differing = (position for position, values in enumerate(checksums) if _host.differ(values))
        self._differing = sorted({*self._differing, *differing})
