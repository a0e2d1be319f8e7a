"""The DDP models that a method has taken over. attaching/_ddp.py makes the claims."""

from __future__ import annotations

import dataclasses
import weakref
from typing import Any, Callable, Iterable, NamedTuple

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP

from ._ranks import Ranks
from ._record import Route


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
    frozen: dict[int, Tensor]  # those that it never would, because they were frozen at its creation
    ranks: Ranks  # The method runs between these workers.
    syncs_gradients: bool  # DDP still averages: among all workers, or within a replica.
    hook: CommHook | None = None  # If set, chorale's hook only passes each bucket on to this one.
    is_left_to_ddp: bool = False  # DDP averages by its own backend, without chorale's hook.
    wire: str | None = None  # the wire format of chorale's hook
    routes: list[Route] = dataclasses.field(default_factory=list)  # how the buckets travel

    @classmethod
    def on(cls, model: DDP, spec: str, ranks: Ranks, syncs_gradients: bool) -> Claim:
        frozen = parameters_of(model, frozen=True)
        return cls(spec, model.module, parameters_of(model), frozen, ranks, syncs_gradients)


def parameters_of(model: DDP, frozen: bool = False) -> dict[int, Tensor]:
    """Return the parameters that DDP averages, or else the `frozen` ones, by id()."""
    return {
        id(parameter): parameter
        for name, parameter in model.module.named_parameters()
        if parameter.requires_grad != frozen and name not in model.parameters_to_ignore
    }


class Claims:
    """The claims of one session, in the order in which they were made. Each ends with its model."""

    def __init__(self) -> None:
        self.by_model: weakref.WeakKeyDictionary[DDP, Claim] = weakref.WeakKeyDictionary()

    def every(self) -> list[Claim]:
        return list(self.by_model.values())

    def covering(self, parameters: Iterable[Tensor]) -> list[Claim]:
        """Return the claims that cover some of the parameters."""
        wanted = {id(parameter) for parameter in parameters}
        return [claim for claim in self.every() if not wanted.isdisjoint(claim.parameters)]

    def take_in(self, parameters: Iterable[Tensor]) -> bool:
        """Claim those that were frozen, where no DDP must average them. Return whether any was."""
        open_claims = [
            claim for claim in self.every() if claim.frozen and not claim.syncs_gradients
        ]
        wanted = set(map(id, parameters)) if open_claims else set()
        has_taken = False
        for claim in open_claims:
            for key in wanted.intersection(claim.frozen):
                claim.parameters[key] = claim.frozen.pop(key)
                has_taken = True
        return has_taken

    def ignored_ids(self) -> set[int]:
        """Return the id() of the tensors that the script has told DDP to leave to each worker."""
        return {
            id(tensor)
            for model in self.by_model
            for name, tensor in (*model.module.named_parameters(), *model.module.named_buffers())
            if name in model.parameters_to_ignore
        }

    def averaged_ids(self) -> set[int]:
        """Return the id() of the parameters whose gradients DDP still averages."""
        ids: set[int] = set()
        for claim in self.every():
            if claim.syncs_gradients:
                ids.update(claim.parameters)
        return ids

    def claimed_ids(self, parameters: Iterable[Tensor]) -> set[int]:
        """Return the id() of all parameters of the claims that cover some of these."""
        ids: set[int] = set()
        for claim in self.covering(parameters):
            ids.update(claim.parameters)
        return ids
