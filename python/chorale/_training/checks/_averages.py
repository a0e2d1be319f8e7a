"""Recognises a script's moving average of its model, or any other copy that follows the model.

Such a copy has parameters of the same shapes as the model, and so has a frozen teacher. Only a
module that the script saves, loads or puts into eval mode is read, and only a sample of the
parameters that are shaped like one of the model's, which is called the probe.

- torch's AveragedModel follows the worker's own weights if one of its updates has read them.
- A module whose sample equals weights that all workers have had in common is a copy of those.
- If the module was read before, it follows the model if its sample has changed since.
- Otherwise it does if its sample is nearer to the model than the model's own start is.
"""

from __future__ import annotations

import weakref
from collections import Counter, deque
from typing import Iterable, Sequence

import torch
from torch import Tensor
from torch.nn import Module
from torch.nn.parameter import is_lazy

from ..model._replica import Replica
from ..model._sharded import local
from ..model._tensors import SAMPLE_SIZE, has_memory, sample_one

_COMMON_SAMPLES = 4096  # Older ones are forgotten.


def _distance(one: Tensor, other: Tensor) -> float:
    return float((one.double() - other.double()).norm())


class AverageFinder:
    """Finds the changing copies of one replica's model."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._start: Tensor | None = None  # the probe's sample before the first update
        # The samples of each module when it was first read.
        self._first_samples: weakref.WeakKeyDictionary[Module, list[Tensor]]
        self._first_samples = weakref.WeakKeyDictionary()
        self._common: deque[Tensor] = deque(maxlen=_COMMON_SAMPLES)
        # For torch's averages and their inner modules: whether they have read differing weights.
        self.has_read_own: weakref.WeakKeyDictionary[Module, bool] = weakref.WeakKeyDictionary()
        # The probe is the last tensor that fills a sample. A short one could match by chance.
        filled = [(min(size, SAMPLE_SIZE), index) for index, size in enumerate(replica.sizes)]
        _, self._position = max(filled, default=(0, 0))

    def _probe(self) -> Tensor:
        return local(self._replica.trained[self._position])

    def note_common(self, weights: Sequence[Tensor]) -> None:
        """All workers have these weights. This does not wait for a GPU."""
        self._common.append(sample_one(local(weights[self._position])))

    def _is_common(self, sample: Tensor) -> bool:
        dtype = self._probe().dtype
        rounded = (each.to(dtype) for each in reversed(self._common))
        return any(torch.equal(sample, each.to(sample)) for each in rounded)

    def begin_once(self, used_modules: Iterable[Module]) -> None:
        """Note where the model and the used modules start. Call this before the first update.

        A module is used if the script has saved it, loaded it or put it into eval mode.
        """
        if self._start is not None:
            return
        self._start = sample_one(self._probe())
        trained = {id(parameter) for parameter in self._replica.trained}
        for module in list(used_modules):
            if self.has_all_shapes(module):
                self._first_samples[module] = self._samples(module, trained)

    def has_all_shapes(self, module: Module) -> bool:
        """Return whether the module has a parameter of the same shape for each trained one."""
        needed = Counter(parameter.shape for parameter in self._replica.trained)
        present = Counter(p.shape for p in module.parameters() if not is_lazy(p))
        missing = needed - present
        return not missing

    def _samples(self, module: Module, trained: set[int]) -> list[Tensor]:
        shape = self._probe().shape
        others = [local(p) for p in module.parameters() if id(p) not in trained and not is_lazy(p)]
        return [
            sample_one(each).cpu() for each in others if each.shape == shape and has_memory(each)
        ]

    def follows_model(self, module: Module, trained: set[int]) -> bool:
        """Return whether the module follows the model, apart from its `trained` parameters.

        That set has the id() of the parameters of all trainings.
        """
        samples = self._samples(module, trained)
        first_samples = self._first_samples.get(module, [])
        was_read = len(first_samples) == len(samples)
        pairs = zip(samples, first_samples)
        # This comes first, because a script may call its teacher's eval() in every step.
        if was_read and all(torch.equal(now, first.to(now.dtype)) for now, first in pairs):
            return False
        if any(map(self._is_common, samples)):
            return False
        if was_read:
            return True
        self._first_samples[module] = samples
        return any(map(self._has_left_start_towards_model, samples))

    def _has_left_start_towards_model(self, sample: Tensor) -> bool:
        if self._start is None:
            return False
        start = self._start.cpu().to(sample.dtype)
        model = sample_one(self._probe()).cpu()
        return _distance(sample, model) < _distance(start, model)
