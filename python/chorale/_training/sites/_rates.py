"""Keeps a site that lags from training the common model at the rate of an earlier step.

A restarted script begins its learning-rate schedule again, or resumes it from an older checkpoint.
A slow site is behind in its schedule too. Two rules apply:

- When a site joins, its scheduler of torch.optim.lr_scheduler is advanced to the job's step, if the
  script steps it after each update. One that is stepped once per epoch would stay out of phase.
- Any site that still lags uses the rate of the furthest point that any site has reached. Until it
  has heard of such a point, it uses the rate 0.
"""

from __future__ import annotations

import contextlib
import gc
import warnings
from typing import Any, Callable, Iterator, NamedTuple

from torch.optim import Optimizer, lr_scheduler

from ... import _patches

NO_SCHEDULER = -2  # A scheduler's count begins at -1.
_LEAST_COUNTS_PER_STEP = 0.9  # A script may omit the scheduler's step after an overflow.


class Point(NamedTuple):
    """A point in the schedule, as one site has seen it within a call of step()."""

    position: int = 0  # the steps of the schedule, including that one
    rate: float = 0  # the highest rate of any parameter group in that step
    last_epoch: int = NO_SCHEDULER  # the scheduler's count


def _groups_of(scheduler: Any) -> Any:
    return getattr(getattr(scheduler, "optimizer", None), "param_groups", None)


def _scheduler_of(optimizer: Optimizer) -> Any:
    """Return the scheduler that the script steps, if there is one that can step without a score.

    An optimizer does not refer to its schedulers. A scheduler's own optimizer can be a wrapper with
    the same parameter groups, as under Accelerate.
    """
    kinds = (lr_scheduler.StepLR.__base__, lr_scheduler.ReduceLROnPlateau)
    # isinstance() would run the code of proxy objects.
    found = [each for each in gc.get_objects() if issubclass(type(each), kinds)]
    schedulers = [each for each in found if _groups_of(each) is optimizer.param_groups]
    parts = {id(part) for each in schedulers for part in getattr(each, "_schedulers", ())}
    outermost = [each for each in schedulers if id(each) not in parts]
    if len(outermost) != 1 or isinstance(outermost[0], lr_scheduler.ReduceLROnPlateau):
        return None
    return outermost[0] if hasattr(outermost[0], "last_epoch") else None


class Rates:
    """One optimizer's schedule. It is at `position`, which can be ahead of the script's loop."""

    def __init__(self, optimizer: Optimizer, position: int, is_ahead: bool) -> None:
        self.furthest = Point()
        self.position = position
        self._optimizer = optimizer
        self._scheduler = _scheduler_of(optimizer)
        self._has_advanced = is_ahead and self._scheduler is not None
        self.is_lost = False  # It has joined a job that is further, and knows no rate of that job.

    def _own_rate(self) -> float:
        return max(float(group.get("lr") or 0) for group in self._optimizer.param_groups)

    def lags(self) -> bool:
        return self.position < self.furthest.position

    def borrowed(self) -> tuple:
        return tuple(self.furthest) if self.lags() else ()

    def _point(self, position: int) -> Point:
        count = self._scheduler.last_epoch if self._scheduler else NO_SCHEDULER
        return Point(position, self._own_rate(), count)

    def resumed_point(self) -> Point:
        """Return the furthest point that the script's checkpoint knows."""
        if self.lags():
            return self.furthest
        return self._point(self.position + 1) if self.position > 0 else Point()

    def note_step(self) -> None:
        self.position += 1
        if not self.lags():
            self.furthest = self._point(self.position)

    def begin_round(self, step: int, steps: int, furthest: Point, has_joined: bool) -> None:
        """No point is known if all other sites have just joined too, and have reported none."""
        must_advance = has_joined or self.is_lost
        self.furthest = furthest
        self.is_lost = has_joined and furthest.position == 0 and self.position < step
        if must_advance:
            self._advance_to(step)
        # A faster site may already have reported the end of this very round.
        is_level = step <= self.position < furthest.position <= step + steps
        if is_level:
            self.furthest = Point()

    def _advance_to(self, step: int) -> None:
        """Let the present call of step() be the job's step with this number, if possible."""
        known = self.furthest
        if self._scheduler is None or known.position == 0 or step <= self.position:
            return
        scheduler_steps = known.last_epoch + 1
        follows_each_update = scheduler_steps >= _LEAST_COUNTS_PER_STEP * known.position
        if not follows_each_update:
            return
        # The ratio need not be 1, because Accelerate steps a scheduler once for each rank.
        count = scheduler_steps * step // known.position - 1
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # torch expects an update before the first of these.
            for _ in range(count - self._scheduler.last_epoch):
                self._scheduler.step()
        self.position = step
        self._has_advanced = True

    def end(self) -> None:
        """The script's loop can go on, and some schedulers refuse a step beyond their last one."""
        if self._has_advanced:  # An attribute of the object would enter its state_dict().
            _patches.around("LRScheduler.step", self._step_others, type(self._scheduler))

    def _step_others(
        self, original: Callable, scheduler: Any, *arguments: Any, **named: Any
    ) -> None:
        if scheduler is not self._scheduler:
            original(scheduler, *arguments, **named)

    @contextlib.contextmanager
    def of_the_job(self) -> Iterator[None]:
        """Surround an update. The groups' rates keep their ratios, and are restored afterwards."""
        own_rate = self._own_rate() if self.lags() or self.is_lost else 0
        if own_rate == 0:
            yield
            return
        groups = [group for group in self._optimizer.param_groups if group.get("lr")]
        own_rates = [group["lr"] for group in groups]
        factor = 0 if self.is_lost else self.furthest.rate / own_rate
        for group in groups:
            group["lr"] = group["lr"] * factor
        try:
            yield
        finally:
            for group, rate in zip(groups, own_rates):
                group["lr"] = rate
