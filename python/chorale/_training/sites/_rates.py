"""Keeps a site that lags from training the common model at the rate of an earlier step.

A restarted script begins its learning-rate schedule again, or resumes it from an older checkpoint.
A slow site is behind in its schedule too. Three rules apply:

- When a site joins, its scheduler of torch.optim.lr_scheduler is advanced to the job's step, if the
  script steps it after each update. One that is stepped once per epoch would stay out of phase.
- Any site that still lags uses the rate of the furthest point that any site has reached. Until it
  has heard of such a point, it uses the rate 0.
- In every round, a site compares the rates that it has applied with those of a reference site. A
  difference is reported. If the site's scheduler was advanced, the site then borrows its rate too.
  The ranks of a site, and sites whose schedules follow a score, compare a checksum of the rates.

Except in that checksum, the first optimizer's rate stands for the site. Further optimizers borrow
by the same factor.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import math
from typing import AbstractSet, Any, Callable, Iterator, NamedTuple

from torch.optim import Optimizer

from ..model._replica import digest, optimized
from ._schedulers import NO_SCHEDULER, Schedule

_LEAST_COUNTS_PER_STEP = 0.9  # A script may omit the scheduler's step after an overflow.
NO_CHECKSUM = 0
_CHECKSUMS = 0xFFFF
_KEPT_RATES = 1 << 14  # steps
# Such omissions also shift the sites' schedules against each other, so a comparison is rough.
_COMPARED_STEPS = 2  # on either side
_TOLERANCE = 0.05  # relative to the rate
_TOLERANCE_NEAR_ZERO = 0.01  # relative to the initial rate


class Point(NamedTuple):
    """A point in the schedule, as one site has seen it within a call of step()."""

    position: int = 0  # the steps of the schedule, including that one
    rate: float = 0.0  # the highest rate of any parameter group in that step
    last_epoch: int = NO_SCHEDULER  # the scheduler's count


class Reference(NamedTuple):
    """The latest point of the site that defines the job's rate. The position 0 stands for none."""

    site: int = 0
    position: int = 0
    rate: float = 0.0
    initial_rate: float = 0.0


class _Step(NamedTuple):
    """Like a Point, but with each group's rate, which stays on its device until it is needed."""

    position: int
    rates: list[Any]
    last_epoch: int

    def point(self) -> Point:
        return Point(self.position, max(float(rate or 0) for rate in self.rates), self.last_epoch)


class _History:
    """The script's own rates in its latest steps, whose positions are consecutive.

    Each query reduces the new steps to plain numbers. A growing number of tuples or tensors would
    trigger Python's full garbage collection, and all sites would wait for it.
    """

    def __init__(self) -> None:
        self._unread: collections.deque[_Step] = collections.deque(maxlen=_KEPT_RATES)
        self._rates: collections.deque[float] = collections.deque(maxlen=_KEPT_RATES)
        self._latest = Point()

    def append(self, step: _Step) -> None:
        self._unread.append(step)

    def latest(self) -> Point:
        """The position is 0 before the first step. This can wait for a GPU."""
        while self._unread:
            self._latest = self._unread.popleft().point()
            self._rates.append(self._latest.rate)
        return self._latest

    def rates_near(self, position: int) -> dict[int, float]:
        last = self.latest().position
        first = last - len(self._rates) + 1
        near = range(position - _COMPARED_STEPS, position + _COMPARED_STEPS + 1)
        return {each: self._rates[each - first] for each in near if first <= each <= last}


class _Update(NamedTuple):
    """The script's own rates in one optimizer's step(), for the groups that the sites exchange."""

    rates: list[Any]
    follows_score: bool


def _checksum(updates: list[_Update]) -> int:
    """The result is never NO_CHECKSUM."""
    rates = [float(rate or 0) for each in updates for rate in each.rates]
    return 1 + digest(rates) % _CHECKSUMS


class Rates:
    """The site's schedule. It is at `position`, which can be ahead of the script's loop.

    report(text) tells the user that the site's rate differs from the job's.
    """

    def __init__(
        self, optimizer: Optimizer, position: int, is_ahead: bool, report: Callable[[str], None]
    ) -> None:
        self.furthest = Point()  # of the job, as of the last round
        self.position = position
        self.is_lost = False  # It has joined a job that is further, and knows no rate of that job.
        groups = optimizer.param_groups
        self.initial_rate = max(float(group.get("initial_lr", 0)) for group in groups)
        self._schedules = [Schedule(optimizer)]
        self._report = report
        self._has_advanced = is_ahead and self._schedules[0].scheduler is not None
        self._must_advance = False
        self._present = self._step_at(position + 1)  # as at the beginning of the step
        self._history = _History()
        self._round = range(0)  # the positions from its beginning to its end
        self._updates: list[_Update] = []  # of that round
        self._reference = Reference()
        self._is_corrected = False  # The site's own schedule has turned out to be wrong.

    def add(self, optimizer: Optimizer) -> None:
        """A new optimizer takes the place of one that has no other parameters."""
        if any(each.optimizer is optimizer for each in self._schedules):
            return
        ids = set(map(id, optimized(optimizer)))
        for index, each in enumerate(self._schedules):
            if ids.issuperset(map(id, optimized(each.optimizer))):
                self._schedules[index] = Schedule(optimizer)
                return
        self._schedules.append(Schedule(optimizer))

    def _step_at(self, position: int) -> _Step:
        first = self._schedules[0]
        rates = [copy.deepcopy(group.get("lr")) for group in first.optimizer.param_groups]
        return _Step(position, rates, first.count())

    def borrows(self) -> bool:
        return self._is_corrected or self.position < self.furthest.position

    def borrowed(self) -> tuple:
        return tuple(self.furthest) if self.borrows() else ()

    def resumed_point(self) -> Point:
        """Return the furthest point that the script's checkpoint knows."""
        if self.borrows():
            return self.furthest
        return self._step_at(self.position + 1).point() if self.position > 0 else Point()

    def latest_point(self) -> Point:
        own = self._history.latest()
        return self.furthest if self.borrows() or own.position == 0 else own

    def checksum(self) -> int:
        """Return 16 bits for the rates of all optimizers in the present round."""
        return _checksum(self._updates)

    def checksum_for_sites(self) -> int:
        comparable = [each for each in self._updates if each.follows_score]
        return _checksum(comparable) if comparable and not self.borrows() else NO_CHECKSUM

    # ---- steps ----

    def begin_step(self, job_steps: int) -> None:
        """The model has made so many steps before this call of step()."""
        for schedule in self._schedules:
            schedule.measure_pace()
        if self._must_advance and self._schedules[0].pace > 0 and not self.is_lost:
            self._must_advance = False
            self._advance_to(job_steps)
        self._present = self._step_at(self.position + 1)

    def note_update(self, optimizer: Optimizer, shared: AbstractSet[int]) -> None:
        """`shared` has the id() of each exchanged parameter. A skipped update counts too."""
        groups = [g for g in optimizer.param_groups if not shared.isdisjoint(map(id, g["params"]))]
        rates = [copy.deepcopy(group.get("lr")) for group in groups]
        follows_score = any(s.follows_score for s in self._schedules if s.optimizer is optimizer)
        self._updates.append(_Update(rates, follows_score))

    def note_step(self) -> None:
        self.position += 1
        self._history.append(self._present)

    def _advance_to(self, step: int) -> None:
        known = self.furthest
        follows_each_update = known.last_epoch + 1 >= _LEAST_COUNTS_PER_STEP * known.position
        if step <= self.position or not follows_each_update:
            return
        while self.position < step:
            self.position += 1
            self._history.append(self._step_at(self.position))
            for schedule in self._schedules:
                schedule.skip_step()
        self._has_advanced = True
        self._compare()
        self._forget_if_level()

    # ---- rounds ----

    def begin_round(
        self, step: int, steps: int, furthest: Point, reference: Reference, has_joined: bool
    ) -> None:
        """No point is known if all other sites have just joined too, and have reported none."""
        self._round = range(step, step + steps + 1)
        self._updates = []
        self.furthest = furthest
        self._reference = reference
        self._must_advance |= has_joined and self.position < step
        self.is_lost = has_joined and furthest.position == 0 and self.position < step
        self._compare()
        self._forget_if_level()

    def _forget_if_level(self) -> None:
        """A faster site may already have reported the end of this very round."""
        are_in_round = self.position in self._round and self.furthest.position in self._round
        if are_in_round and self.borrows() and not self._is_corrected:
            self.furthest = Point()

    def _is_among(self, rate: float, own_rates: dict[int, float]) -> bool:
        nearest = min(max(rate, min(own_rates.values())), max(own_rates.values()))
        least = _TOLERANCE_NEAR_ZERO * self.initial_rate
        return math.isclose(rate, nearest, rel_tol=_TOLERANCE, abs_tol=least)

    def _compare(self) -> None:
        site, position, rate, initial_rate = self._reference
        own = self._history.rates_near(position) if position > 0 else {}
        if self._is_corrected or position not in own or self._is_among(rate, own):
            return
        # A user may scale the whole schedule, for example by the site's batch size.
        is_scaled = initial_rate > 0 and self._is_among(
            rate * self.initial_rate / initial_rate, own
        )
        self._is_corrected = self._has_advanced and not is_scaled
        cure = "unless that is intended, give all sites the same schedule"
        if self._is_corrected:
            self.furthest = Point(position, rate, self.furthest.last_epoch)
            cure = "this site uses the job's rate from now on"
        self._report(
            f"the learning rate of step {position} is {own[position]:.3g} here, "
            f"but {rate:.3g} on site {site}: {cure}"
        )

    # ---- updates and the end ----

    def end(self) -> None:
        """The job is over, but the script's loop can go on."""
        self._must_advance = False
        for schedule in self._schedules if self._has_advanced else ():
            schedule.stop()

    @contextlib.contextmanager
    def of_the_job(self, optimizer: Optimizer) -> Iterator[None]:
        """Surround an update. The groups' rates keep their ratios, and are restored afterwards."""
        if not (self.borrows() or self.is_lost):
            yield
            return
        groups = [group for group in optimizer.param_groups if group.get("lr") is not None]
        own_rates = [group["lr"] for group in groups]
        shares = own_rates
        highest = self._present.point().rate
        if highest == 0 and self._is_corrected:  # The schedule has run out too early.
            shares = [group.get("initial_lr", group["lr"]) for group in groups]
            highest = self.initial_rate
        factor = 0 if self.is_lost or highest == 0 else self.furthest.rate / highest
        for group, share in zip(groups, shares):
            group["lr"] = share * factor
        try:
            yield
        finally:
            for group, rate in zip(groups, own_rates):
                group["lr"] = rate
