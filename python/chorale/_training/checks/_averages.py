"""Finds the copies of a model that follow it, such as a moving average (EMA) of its weights.

Each worker's EMA follows that worker's own weights. An EMA is linear, so the mean of the workers'
EMAs is the EMA of the average model, and the workers need to exchange them only for a read.

A module is a copy if its parameters have the shapes of the model's. It follows the model once they
have changed by other means than load_state_dict().
"""

from __future__ import annotations

import weakref
from typing import Callable, Iterable, Sequence

import torch
from torch import Tensor
from torch.nn import Module
from torch.nn.parameter import is_lazy

from ..model._probe import Probe
from ..model._replica import Replica, flatten
from ..model._tensors import can_hash, sample

_STEPS_PER_LOOK = 16  # A look at a copy makes the host wait for a GPU, so there it is rare.
_UNEXPLAINED_SHARE = 0.01  # of a change; with more, the change was no step towards the model


class Copy:
    """One copy's counterparts of the replica's values, and of its statistics if it has all."""

    def __init__(self, module: Module, parameters: list[Tensor], has_statistics: bool) -> None:
        self.module = weakref.ref(module)
        self.parameters = parameters
        self.follows = False
        self.is_judged = False  # It is known not to follow one worker's weights alone.
        self._has_statistics = has_statistics
        self._probe = Probe(parameters)
        self.note_values()

    def tensors(self) -> list[Tensor]:
        module = self.module()
        buffers = _statistics(module) if module is not None and self._has_statistics else []
        return [*self.parameters, *buffers]

    def note_values(self) -> None:
        self._sample = self._probe.read().view(torch.int32)

    def has_changed(self) -> bool:
        return not torch.equal(self._sample, self._probe.read().view(torch.int32))


def _statistics(module: Module) -> list[Tensor]:
    return [buffer for buffer in module.buffers() if buffer.is_floating_point()]


def _shapes(tensors: Iterable[Tensor]) -> list:
    return [None if is_lazy(tensor) else tensor.shape for tensor in tensors]


class ModelCopies:
    """The copies of one replica's model."""

    def __init__(self, replica: Replica, trained_ids: Callable[[], set[int]]) -> None:
        """trained_ids() returns the id() of the parameters of all trainings."""
        self._replica = replica
        self._trained_ids = trained_ids
        self._copies: dict[int, Copy] = {}  # by the id() of the first parameter

    def add(self, module: Module) -> None:
        """Note the module if it is a copy of the whole model, or of its trained parameters."""
        replica = self._replica
        own = list(module.parameters())
        if len(own) < len(replica.trained):
            return
        originals = list(replica.model.parameters())
        if len(own) != len(originals):
            originals = replica.trained
        if _shapes(own) != _shapes(originals):
            return
        parameters = [p for p, original in zip(own, originals) if replica.has(original)]
        is_copy = len(parameters) == len(replica.trained) and not replica.has(parameters[0])
        if is_copy and all(map(can_hash, parameters)) and id(parameters[0]) not in self._copies:
            has_statistics = _shapes(_statistics(module)) == _shapes(replica.statistics())
            self._copies[id(parameters[0])] = Copy(module, parameters, has_statistics)

    def note_load(self, module: Module) -> None:
        for copy in self.within(module.parameters()):
            copy.follows = False
            copy.note_values()

    def within(self, parameters: Iterable[Tensor]) -> list[Copy]:
        return [self._copies[id(p)] for p in parameters if id(p) in self._copies]

    def followers(self, steps: int) -> list[Copy]:
        """Call this after each step. The order is that in which the copies were added."""
        for key, copy in list(self._copies.items()):
            is_due = steps < _STEPS_PER_LOOK or steps % _STEPS_PER_LOOK == 0
            if copy.module() is None:
                del self._copies[key]
            elif not copy.follows and (is_due or not copy.parameters[0].is_cuda):
                copy.follows = copy.has_changed()
                if copy.follows and key in self._trained_ids():
                    del self._copies[key]
            if copy.follows and not copy.is_judged:
                copy.note_values()
        return [copy for copy in self._copies.values() if copy.follows]


def _sample(tensors: Sequence[Tensor]) -> Tensor:
    return flatten(sample(tensors), torch.float64)


def mean_after_update(
    now: list[Tensor], own: Sequence[list[Tensor]], means: Sequence[list[Tensor]]
) -> list[Tensor]:
    """Return the workers' mean of an EMA that may have had an update since the step's snapshot.

    `own` and `means` have the model and the EMA of that snapshot. The update has moved the EMA some
    share of the way to either model, which is repeated on the means. Any other change stays.
    """
    if not now:
        return []
    start = _sample(own[1])
    change = _sample(now) - start
    fits = [(float(change.norm()), 0.0)]
    for way in _sample(own[0]) - start, _sample(means[0]) - start:
        if way.any():
            share = float(change @ way / (way @ way))
            fits.append((float((change - share * way).norm()), share))
    unexplained, share = min(fits)
    rounding = 2 * torch.finfo(now[0].dtype).eps * start.norm()
    if not unexplained <= _UNEXPLAINED_SHARE * change.norm() + rounding:
        return now
    return [average.lerp(model, share) for model, average in zip(*means)]
