"""Advances the scheduler of an optimizer at the pace at which the script steps it."""

from __future__ import annotations

import warnings
from typing import Any, Callable

from torch.optim import Optimizer

from ... import _patches
from ..model._schedulers import follow_only_a_score, schedulers_of

NO_SCHEDULER = -2  # A scheduler's count begins at -1.


class Schedule:
    """One optimizer, and its scheduler if it has exactly one, which steps without a score."""

    def __init__(self, optimizer: Optimizer) -> None:
        self.optimizer = optimizer
        found = schedulers_of(optimizer)
        self.follows_score = follow_only_a_score(found)
        counts = len(found) == 1 and not self.follows_score and hasattr(found[0], "last_epoch")
        self.scheduler: Any = found[0] if counts else None
        self.pace = 0  # the scheduler's counts in the last step; Accelerate counts once per rank
        self._last_count = self.count()

    def count(self) -> int:
        return int(self.scheduler.last_epoch) if self.scheduler else NO_SCHEDULER

    def measure_pace(self) -> None:
        """Call this once in each step."""
        self.pace = self.count() - self._last_count
        self._last_count = self.count()

    def skip_step(self) -> None:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # torch expects an update before each step.
            for _ in range(self.pace):
                self.scheduler.step()
        self._last_count = self.count()

    def stop(self) -> None:
        """Ignore further steps, because some schedulers refuse one beyond their last."""
        if self.scheduler:  # An attribute of the object would enter its state_dict().
            _patches.around("LRScheduler.step", self._step_others, type(self.scheduler))

    def _step_others(
        self, original: Callable, scheduler: Any, *arguments: Any, **named: Any
    ) -> None:
        if scheduler is not self.scheduler:
            original(scheduler, *arguments, **named)
