"""Averages the workers' models for a read, and sends only the tensors in which they differ."""

from __future__ import annotations

import array
from typing import NamedTuple, Sequence

import torch
from torch import Tensor

import chorale

from ..._bindings import _library, _traffic
from ..context import _host, _record
from ..context._context import Context
from ..context._ranks import Ranks, spacing
from ..context._tally import Average
from ..model._replica import assign, checksum, digest, unflatten

OTHER_SHAPES = "cannot average the models: their buffers differ in shape: give all the same buffers"


class Mean(NamedTuple):
    tensors: list[Tensor]
    elements: int  # of those that were sent
    bytes_sent: int


def mean_of(
    group: chorale.Group, flat: Tensor, shapes: Sequence[torch.Size], is_alive: bool = True
) -> Mean | None:
    """Average a flat host tensor in place. Return None if the workers pass different `shapes`."""
    before = _traffic.totals(group).bytes_sent
    tensors = unflatten(flat, shapes)
    differs = _host.differences(group, digest(shapes), array.array("q", map(checksum, tensors)))
    if differs is None:
        return None
    parts = [tensor.view(-1) for tensor, is_sent in zip(tensors, differs) if is_sent]
    if not parts:
        return Mean(tensors, 0, 0)
    sent = flat if all(differs) else torch.cat(parts)
    _host.exact_mean(group, sent, is_alive)
    if sent is not flat:
        assign(parts, sent.split([len(part) for part in parts]))
    return Mean(tensors, len(sent), _traffic.totals(group).bytes_sent - before)


def count(context: Context, ranks: Ranks, step: int, means: Sequence[Mean]) -> None:
    """Note one read for the summary and the simulator. `step` is the recorder's."""
    elements = sum(mean.elements for mean in means)
    if elements:
        call = _record.Call(
            _record.ALLREDUCE, "ring", _library.F64, elements, len(ranks), spacing(ranks)
        )
        context.tally.reads.averages.append(
            Average(step, call, sum(mean.bytes_sent for mean in means))
        )
