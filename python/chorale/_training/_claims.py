"""The script's DDP models, and for each the claim that a method has on it. _ddp.py fills it in."""

from __future__ import annotations

import dataclasses
import weakref
from typing import Any, Callable, Iterable, NamedTuple

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP

from . import _job


class CommHook(NamedTuple):
    """The arguments of DDP.register_comm_hook()."""

    state: Any
    function: Callable


@dataclasses.dataclass
class Claim:
    """A DDP model that was taken over."""

    spec: str
    module: torch.nn.Module
    parameters: dict[int, Tensor]  # those that DDP would average, by id()
    ranks: _job.Ranks  # The method runs between these workers.
    syncs_gradients: bool  # DDP still averages: among all workers, or within a replica.
    hook: CommHook | None = None  # If set, chorale's hook only passes each bucket on to this one.
    carrier: str = "torch"  # what sends the buckets
    is_left_to_ddp: bool = False  # DDP averages by its own backend, without chorale's hook.


# A model that was not taken over has the value None.
models: weakref.WeakKeyDictionary[DDP, Claim | None] = weakref.WeakKeyDictionary()


def parameters_of(model: DDP) -> dict[int, Tensor]:
    """Return the parameters that DDP averages, by id()."""
    return {
        id(parameter): parameter
        for name, parameter in model.module.named_parameters()
        if parameter.requires_grad and name not in model.parameters_to_ignore
    }


def every() -> list[Claim]:
    return [claim for claim in models.values() if claim is not None]


def covering(parameters: Iterable[Tensor]) -> list[Claim]:
    """Return the claims that cover some of the parameters."""
    wanted = {id(parameter) for parameter in parameters}
    return [claim for claim in every() if not wanted.isdisjoint(claim.parameters)]


def claimed_ids(parameters: Iterable[Tensor]) -> set[int]:
    """Return the id() of all parameters of the claims that cover some of these."""
    ids: set[int] = set()
    for claim in covering(parameters):
        ids.update(claim.parameters)
    return ids
