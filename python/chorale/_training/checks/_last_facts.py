"""Compares the workers' buffers and their counts of backward passes, at the end of a training.

Either may rightly differ, so the summary states them as facts, and nothing here warns. The
functions are collective. They send only a few numbers unless the workers differ.
"""

from __future__ import annotations

import array

import torch
from torch import Tensor
from torch.nn import Module

import chorale

from ... import _patches
from ..context import _host
from ..context._context import Context
from ..model._replica import checksum, digest
from ..model._tensors import can_hash


def _buffers_of(model: Module) -> dict[str, Tensor]:
    """Return the buffers by name. The statistics of norm layers come last."""
    norm_layer = _patches.private(torch.nn.modules.batchnorm, "_NormBase")
    norms = [module for module in model.modules() if isinstance(module, norm_layer)]
    statistics = {id(buffer) for norm in norms for buffer in norm.buffers()}
    return dict(sorted(model.named_buffers(), key=lambda named: id(named[1]) in statistics))


def compare_buffers(context: Context, group: chorale.Group, model: Module) -> None:
    buffers = _buffers_of(model)
    checksums = array.array("q", (checksum(b) if can_hash(b) else 0 for b in buffers.values()))
    with context.record.waiting(), context.tally.left_out(group):
        differences = _host.differences(group, digest(list(buffers)), checksums)
    if differences is not None:
        context.tally.replicas.note_buffers(
            [name for name, differs in zip(buffers, differences) if differs]
        )


def compare_passes(context: Context, group: chorale.Group) -> None:
    tally = context.tally
    with context.record.waiting(), tally.left_out(group):
        differences = _host.differences(group, 0, tally.passes_before_steps)
    if differences is not None and (tally.passes > 0 or any(differences)):
        tally.replicas.uneven_steps = sum(differences)
