"""Finds the tensors that the script moves towards its model, such as moving averages.

Each worker's moving average (EMA) follows that worker's own weights. An EMA is linear, so the mean
of the workers' EMAs is the EMA of the average model, and only a read needs an exchange.

A follower has the shape of one of the model's tensors, and changes although no optimizer has it. It
is in the model itself, or in a module that the script has called, copied, loaded or saved.
"""

from __future__ import annotations

import contextlib
from typing import Iterable, Iterator, Mapping, Sequence

import torch
from torch import Tensor
from torch.nn import Module

from ..context._findings import is_personal
from ..model._replica import Replica, assign, checksum, flatten
from ..model._sharded import local
from ..model._tensors import equal, floats_of, sample

_STEPS_PER_LOOK = 16  # A look at a copy makes the host wait for a GPU, so there it is rare.
_UNEXPLAINED_SHARE = 0.01  # of a change; with more, the change was no step towards the model


def sample_rows(tensors: Sequence[Tensor]) -> Tensor:
    """Return a matrix on the host, with a sample of each of these tensors of one shape."""
    return flatten(sample(tensors), torch.float64).view(len(tensors), -1)


class Followers:
    """Those of one replica. The keys of the `modules` are their id()."""

    def __init__(self, replica: Replica, modules: Mapping[int, Module]) -> None:
        self.tensors: list[Tensor] = []
        self._replica = replica
        self._modules = modules
        self._steps = 0  # in this process
        self._known_modules = 0
        # The tensors of one module count together. The key is the id() of the first.
        self._checksums: dict[int, int] = {}  # of those that have not changed so far
        self._changed: set[int] = set()

    @property
    def are_presumed(self) -> bool:
        return self._steps == 1

    def note_load(self, module: Module) -> None:
        """A copy that the script only loads, as with its best model so far, follows nothing."""
        for tensor in floats_of(module):
            self._checksums.pop(id(tensor), None)

    def _candidates(self, own: list[Tensor], optimized: Iterable[Tensor]) -> Iterator[list[Tensor]]:
        model = self._replica.model
        shapes = {each.shape for each in own}
        personal = [p for name, p in model.named_parameters() if is_personal(name)]
        taken = {local(each).data_ptr() for each in (*own, *optimized, *personal)}
        copies = sorted(map(floats_of, list(self._modules.values())), key=len, reverse=True)
        for tensors in [floats_of(model), *copies]:
            others = [each for each in tensors if each.data_ptr() not in taken]
            new = [each for each in others if each.shape in shapes and each.grad is None]
            taken.update(each.data_ptr() for each in new)
            if new:
                yield new

    def look_if_due(self, own: list[Tensor], optimized: Iterable[Tensor]) -> None:
        """Call this after each step, with the model's tensors and those of all optimizers.

        The first update is still to come after the first step. Each candidate then counts as a
        follower, unless it is larger than the trained model, as a frozen backbone may be.
        """
        self._steps += 1
        awaits_change = bool(self._checksums) or len(self._modules) != self._known_modules
        can_look_often = awaits_change and self._replica.device.type == "cpu"
        is_due = self._steps <= _STEPS_PER_LOOK or self._steps % _STEPS_PER_LOOK <= 1
        if not is_due and not can_look_often:
            return
        self._known_modules = len(self._modules)
        self.tensors = []
        checksums = {}
        for tensors in self._candidates(own, optimized):
            key = id(tensors[0])
            if key not in self._changed:
                checksums[key] = checksum(
                    flatten(sample(tensors), torch.float32, tensors[0].device)
                )
            if key in checksums and self._checksums.get(key, checksums[key]) != checksums[key]:
                self._changed.add(key)
            is_presumed = self.are_presumed and _elements(tensors) <= _elements(own)
            if key in self._changed or is_presumed:
                self.tensors += tensors
        self._checksums = checksums


def _elements(tensors: list[Tensor]) -> int:
    return sum(each.numel() for each in tensors)


@contextlib.contextmanager
def following_broadcast(model: Module, modules: Iterable[Module]) -> Iterator[None]:
    """Surround DDP's broadcast of rank 0's model. Those modules that are copies of it get it too.

    Otherwise the mean of the workers' EMAs would start from the initial weights of other ranks.
    """
    own = floats_of(model)
    lists = [floats_of(each) for each in modules]
    copies = [each for each in lists if len(each) == len(own) and all(map(equal, each, own))]
    yield
    for copy in copies:
        if copy and copy[0] is not own[0]:
            assign(copy, own)


def step_towards(
    now: Tensor, start: Tensor, ends: Tensor, epsilon: float
) -> tuple[int, float] | None:
    """Explain a sample as a step from `start` towards a row of `ends`, or return None.

    The result is that row's index and the share of the way. `epsilon` is the values' precision.
    """
    change = now - start
    ways = ends - start
    shares = (ways @ change / ways.square().sum(1)).nan_to_num(0).clamp(0, 1)
    rounding = 2 * epsilon * start.norm()
    # Several rows can explain a tensor with few elements. Then the first of them counts.
    unexplained, row = (change - shares[:, None] * ways).norm(dim=1).clamp(min=rounding).min(0)
    is_explained = unexplained <= _UNEXPLAINED_SHARE * change.norm() + rounding
    return (int(row), float(shares[row])) if is_explained else None
