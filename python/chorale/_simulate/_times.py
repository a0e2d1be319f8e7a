"""Turns the record of a training into simulated times and bytes on one platform.

The library simulates the main optimizer's exchanges together with the script's own collectives.
Each further optimizer is simulated alone, and adds the time that its exchanges expose.
"""

import collections
import dataclasses
import itertools
from typing import Any, List, NamedTuple, Optional, Sequence

from .._bindings import _turns
from ..results._record import ALLREDUCE, MIX, Call
from ._profile import BACKWARD_SHARE
from ._run import Part, Run
from ._tasks import NO_EXCHANGES, platform_facts

_AFTER_THE_PASS = 1  # a value of chorale_call.at
_METHOD_OVER_SITES = "gossip:graph=[ring:over=sites]"  # Its schedules depend on the sites.


@dataclasses.dataclass(frozen=True)
class Timing:
    """The settings that turn a run into times."""

    pass_seconds: Optional[float]  # None until it is measured
    ready: Optional[List[float]]  # the share of a pass after which each of DDP's buckets is ready
    inject: Optional[str]
    wire: Optional[str]
    seed: int
    reduce_on: Optional[str] = None  # "platform", "gpu", or None for a GPU's default

    def reduces_on_gpu(self, platform: str) -> bool:
        """As in chorale sim train, sums that calibrate has measured stay by default."""
        if self.reduce_on:
            return self.reduce_on == "gpu"
        return not platform_facts(platform).measured_sums


class Totals(NamedTuple):
    """Running totals over the steps of a run."""

    seconds: List[float]
    sent: List[float]  # the mean bytes per worker


def _by_completed_steps(rows: List[float]) -> List[float]:
    """The library has a row for the end of each step, and one after the final acts.

    Start with 0 for no steps, and let the last step include the final acts.
    """
    return [0.0, *rows[:-2], rows[-1]]


def _ready_by_size(buckets: Sequence[Call]) -> List[float]:
    """Assume that backward ends the pass, and takes the same time for each element."""
    total = max(1, sum(bucket.length for bucket in buckets))
    computed = itertools.accumulate(bucket.length for bucket in buckets)
    return [1 - BACKWARD_SHARE * (1 - elements / total) for elements in computed]


class Replay:
    """A recorded run on one platform. The run must have made a step."""

    def __init__(self, run: Run, platform: str, timing: Timing) -> None:
        self._run = run
        self._platform = platform
        self._timing = timing

    def _open(self, part: Part, **changes: Any) -> _turns.Loop:
        """Open the part's method in the library. `changes` replace arguments of Loop."""
        arguments: dict = {
            "sizes": part.sizes,
            "method": part.clock,
            "workers": part.replicas,
            "meetings": part.meetings,
            "platform": self._platform,
            "pass_seconds": self._timing.pass_seconds,
            "inject": self._timing.inject,
            "wire": self._timing.wire,
            "seed": self._timing.seed,
            "reduces_on_gpu": self._timing.reduces_on_gpu(self._platform),
        }
        arguments.update(changes)
        return _turns.Loop(None, **arguments)

    def _facts(self, part: Part, **changes: Any) -> Any:
        with self._open(part, **changes) as loop:
            return loop.facts

    def _shards(self, part: Part) -> int:
        return self._run.workers // part.replicas

    # ---- schedules ----

    def _calls_with_a_spec(self) -> List[Call]:
        run = self._run
        calls = itertools.chain(*run.calls.values(), *run.buckets.values())
        return [call for call in calls if call.spec]

    def schedules(self) -> List[int]:
        """Return a value that is equal for platforms on which the run computes the same bits.

        Add anything by which a platform can change a call's result. Otherwise that platform would
        silently get the losses of another.
        """
        first = self._run.first
        fingerprint = [self._facts(part).schedules for part in self._run.parts.values()]

        calls = self._calls_with_a_spec()
        allreduces = {(call.spec, call.length) for call in calls if call.collective == ALLREDUCE}
        for spec, length in sorted(allreduces):
            if length:
                fingerprint.append(self._facts(first, method=spec, sizes=[length]).schedules)

        # No hash covers a mix, or a group of spaced ranks. Compare the nodes and sites for those.
        if first.spacing > 1 or any(call.collective == MIX for call in calls):
            fingerprint.append(min(self._facts(first).node_workers, self._run.workers))
            fingerprint.append(self._facts(first, method=_METHOD_OVER_SITES, wire="f32").schedules)
        return fingerprint

    # ---- times ----

    def totals(self) -> Totals:
        """Return the totals after 0 to run.steps steps. The last ones include the final acts."""
        asynchronous = bool(self._run.first.meetings)
        rows = self._rows_of_meetings() if asynchronous else self._rows_of_fixed_partners()
        length = self._run.steps + 1  # A run that failed has made only a part of its meetings.
        return Totals(
            _by_completed_steps(rows.seconds)[:length], _by_completed_steps(rows.sent)[:length]
        )

    def _rows_of_meetings(self) -> Totals:
        with self._open(self._run.first) as loop:
            return Totals(*loop.times())

    def _main_part(self) -> Optional[Part]:
        """Return the first optimizer that stepped in every step of the run."""
        for part in self._run.parts.values():
            if part.step_count >= self._run.steps:
                return part
        return None

    def _rows_of_fixed_partners(self) -> Totals:
        main = self._main_part()
        base = main or dataclasses.replace(self._run.first, clock=NO_EXCHANGES)
        with self._open(base, steps=self._run.steps) as loop:
            rows = Totals(*loop.times(self._timed_calls(), self._shards(base)))
        for part in self._run.parts.values():
            has_exchanged = part.clock != NO_EXCHANGES and bool(part.steps)
            if part is not main and has_exchanged:
                self._add_exchanges(part, rows)
        return rows

    def _add_exchanges(self, part: Part, rows: Totals) -> None:
        """Add a further optimizer's bytes, and its time beyond the passes, to the run's rows."""
        with self._open(part, steps=part.step_count, inject=None) as loop:
            own = Totals(*loop.times((), self._shards(part)))
        pass_seconds = self._timing.pass_seconds or 0

        def add(row: int, own_row: int, passes: int) -> None:
            rows.seconds[row] += own.seconds[own_row] - passes * pass_seconds
            rows.sent[row] += own.sent[own_row]

        own_steps_in = collections.Counter(part.steps)
        own_steps = part.first_step
        for row in range(self._run.steps):
            own_steps += own_steps_in[row + 1]
            if own_steps > 0:
                add(row, own_row=own_steps - 1, passes=own_steps)
        # Both last rows follow the final acts.
        add(self._run.steps, own_row=part.step_count, passes=part.step_count)

    def _timed_calls(self) -> List[_turns.Call]:
        """Return the recorded calls in the order of their steps, with the start of each."""
        run = self._run
        timed = []
        for step in sorted({*run.calls, *run.buckets}):
            buckets = run.buckets[step]
            ready = self._timing.ready
            if ready is None or len(ready) != len(buckets):
                ready = _ready_by_size(buckets)
            for index, bucket in enumerate(buckets):
                timed.append(self._timed(bucket, step, ready[index]))
            for call in run.calls[step]:
                timed.append(self._timed(call, step, _AFTER_THE_PASS))
        return timed

    def _timed(self, call: Call, step: int, share_of_pass: float) -> _turns.Call:
        index_of_step = max(step - 1, 0)  # The record counts steps from 1, and the library from 0.
        return _turns.Call(
            step=min(index_of_step, self._run.steps),
            at=share_of_pass,
            collective=call.collective,
            spec=call.spec.encode() if call.spec else None,
            dtype=call.dtype,
            count=call.length,
            turn=call.turn,
            compressed=call.compressed,
            workers=call.workers,
            spacing=call.spacing,
        )
