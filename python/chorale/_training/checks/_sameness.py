"""The rule that a model which is announced as common is the same everywhere, in all its tensors."""

from __future__ import annotations

from typing import Container

import torch
from torch import Tensor

import chorale

from ..context import _host
from ..context._context import Context
from ..context._findings import Rule, is_personal
from ..model._replica import Replica, checksum, digest, saved_buffers
from ..model._tensors import can_hash


def is_counter(tensor: Tensor) -> bool:
    """Workers that make different numbers of passes rightly differ in a count of batches."""
    return tensor.dim() == 0 and tensor.dtype == torch.int64


def _tensors_of(replica: Replica) -> dict[str, Tensor]:
    """A buffer that is not saved is left out, because it may be a cache for the worker's data."""
    saved = {id(each) for each in saved_buffers(replica.model.modules()) if not is_counter(each)}
    tensors: dict[str, Tensor] = dict(replica.model.named_parameters())
    named = set(map(id, tensors.values()))
    for index, parameter in enumerate(replica.trained):
        if id(parameter) not in named:
            tensors[f"parameter {index}"] = parameter
    tensors.update((name, b) for name, b in replica.model.named_buffers() if id(b) in saved)
    return tensors


def check(
    context: Context, group: chorale.Group, replica: Replica, left_out: Container[int], step: int
) -> None:
    """Compare the workers' models, apart from the tensors with these id(). This is collective."""
    ignored = context.claims.ignored_ids()
    checksums = {
        name: checksum(tensor)
        for name, tensor in _tensors_of(replica).items()
        if id(tensor) not in left_out and can_hash(tensor)
        if id(tensor) not in ignored and not is_personal(name)
    }
    counts, totals = _host.gather(group, len(checksums), digest(checksums))
    if not _host.differ(totals):
        return
    names = ["the number of tensors"]
    if not _host.differ(counts):
        gathered = _host.gather(group, *checksums.values())
        names = [name for name, values in zip(checksums, gathered) if _host.differ(values)]
    explained = context.findings.names[Rule.UNDER_METHOD]
    context.findings.report(
        Rule.SAME_MODEL,
        step,
        [name for name in names if name not in explained],
        "differs between the workers in the final model, which averages only trained parameters "
        "and floating-point buffers: give all workers the same values, or name it in --personal",
    )
