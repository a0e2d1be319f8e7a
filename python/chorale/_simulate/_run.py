"""The record of one training on simulated workers, and its times on a platform. _record.py writes the events."""

import collections
import dataclasses
import itertools
import statistics
from typing import Any, DefaultDict, Dict, List, Optional, Sequence, Tuple

from .._bindings import _turns
from ..results._record import ALLREDUCE, MIX, Call
from ._profile import BACKWARD_SHARE, Pass


@dataclasses.dataclass
class Part:
    """One optimizer's share of the training."""

    name: str  # the canonical spec
    wire: str
    clock: str  # the method of the catalogue whose exchanges it made
    sizes: List[int]
    replicas: int
    spacing: int  # between their ranks
    start: int  # the checksum of the initial parameters
    meetings: Optional[str]
    declared: Optional[int]  # the length of the loop
    first_step: int  # more than 0 after a resume
    tensors: Dict[
        int, Tuple[str, int]
    ]  # the name and the elements of each whole parameter, by a key that all parts share
    device: str  # its type, such as "cpu"
    steps: List[int] = dataclasses.field(
        default_factory=list
    )  # the steps of the run in which it stepped


@dataclasses.dataclass
class Timing:
    """What turns a run into times."""

    pass_seconds: Optional[float] = None
    ready: Optional[List[float]] = (
        None  # the share of a pass after which each of DDP's buckets is computed
    )
    inject: Optional[str] = None
    wire: Optional[str] = None
    seed: int = 1


def _means(values: Dict[int, List[Tuple[int, float]]], steps: int) -> Dict[int, float]:
    return {
        step: sum(value for _, value in sorted(own)) / len(own)
        for step, own in sorted(values.items())
        if step <= steps
    }


class Run:
    """A step of an asynchronous run is `workers` passes, whichever workers made them."""

    def __init__(self, workers: int) -> None:
        self.workers, self.steps, self.private_bytes, self.has_enough = workers, 0, 0, False
        self.backwards = 0  # the most calls of backward() in one pass
        self.parts: Dict[int, Part] = {}
        self.evaluations: Dict[int, float] = {}
        self.failures: List[
            Tuple[bool, float, Optional[str], str]
        ] = []  # is a symptom, time, status, text
        self.ended: List[int] = []
        self._losses: DefaultDict[int, list] = collections.defaultdict(list)
        self._logs: DefaultDict[str, DefaultDict[int, list]] = collections.defaultdict(
            lambda: collections.defaultdict(list)
        )
        self._calls: DefaultDict[int, List[Call]] = collections.defaultdict(list)
        self._buckets: DefaultDict[int, List[Call]] = collections.defaultdict(list)
        self._passes: List[Pass] = []

    def add(self, rank: int, kind: str, *values: Any) -> None:
        if kind == "opened":
            self.parts[values[0]] = Part(**values[1])
        elif kind == "stepped":
            self.parts[values[0]].steps.append(values[1])
        elif kind == "step":
            (self.steps,) = values
        elif kind == "loss":
            self._losses[values[0]].append((rank, values[1]))
            self.backwards = max(self.backwards, values[2])
        elif kind == "log":
            self._logs[values[1]][values[0]].append((rank, values[2]))
        elif kind == "evaluation":
            self.evaluations[values[0]] = values[1]
        elif kind == "call":
            self._calls[values[0]].append(values[1])
        elif kind == "buckets":
            self._calls[values[0]] += self._buckets[
                values[0]
            ]  # Only one backward of a step overlaps.
            self._buckets[values[0]] = values[1]
        elif kind == "pass":
            self._passes.append(Pass(*values))
        elif kind == "memory":
            self.private_bytes = max(self.private_bytes, values[0])
        elif kind == "failure":
            self.failures.append((values[0], values[1], values[2], values[3]))
        elif kind == "ended":
            self.ended.append(rank)
        self.has_enough |= kind == "enough" and rank == 0

    @property
    def first(self) -> Part:
        return next(iter(self.parts.values()))

    @property
    def tensors(self) -> Dict[int, Tuple[str, int]]:
        return {key: tensor for part in self.parts.values() for key, tensor in part.tensors.items()}

    @property
    def parameters(self) -> int:
        return sum(count for _, count in self.tensors.values())

    @property
    def declared(self) -> Optional[int]:
        return self.first.declared if self.parts else None

    def losses(self) -> Dict[int, float]:
        """A step's loss is the mean over its passes. A pass's is the sum of the values that backward() was called on."""
        return _means(self._losses, self.steps)

    def logs(self) -> Dict[str, Dict[int, float]]:
        return {name: _means(values, self.steps) for name, values in self._logs.items()}

    # ---- the pass ----

    def warm_passes(self) -> List[Pass]:
        """The first pass includes the start of the script."""
        return self._passes[2:] or self._passes[-1:]

    def pass_seconds(self) -> Optional[float]:
        return (
            statistics.median_low(each.seconds for each in self.warm_passes())
            if self._passes
            else None
        )

    def ready(self) -> Optional[List[float]]:
        """The work after the last bucket cannot hide an exchange, so it counts as the start of the next pass."""
        count = len(self._passes[-1].leads) if self._passes else 0
        shares = [
            [max(0.0, 1 - lead / seconds) for lead in leads]
            for seconds, leads, _ in self.warm_passes()
            if len(leads) == count and seconds > 0
        ]
        return (
            [round(statistics.median_low(column), 3) for column in zip(*shares)]
            if count > 1 and shares
            else None
        )

    # ---- times ----

    def _loop(self, part: Part, platform: str, timing: Timing, **options: Any) -> _turns.Loop:
        defaults = dict(
            method=part.clock,
            workers=part.replicas,
            platform=platform,
            pass_seconds=timing.pass_seconds,
            inject=timing.inject,
            wire=timing.wire,
            seed=timing.seed,
            meetings=part.meetings,
        )
        return _turns.Loop(None, options.pop("sizes", part.sizes), **{**defaults, **options})

    def schedules(self, platform: str, timing: Timing) -> list:
        """Return a value that is equal for platforms on which a training would compute the same bits."""
        own = {
            (call.spec, call.length, call.collective)
            for calls in (*self._calls.values(), *self._buckets.values())
            for call in calls
            if call.spec
        }
        loops = [self._loop(part, platform, timing) for part in self.parts.values()]
        loops += [
            self._loop(self.first, platform, timing, method=spec, sizes=[length])
            for spec, length, collective in sorted(own)
            if collective == ALLREDUCE and length
        ]
        found = [loop.facts.schedules for loop in loops]
        if self.first.spacing > 1 or any(collective == MIX for _, _, collective in own):
            found.append(min(loops[0].facts.node_workers, self.workers))
            with self._loop(
                self.first, platform, timing, method="gossip:graph=[ring:over=sites]", wire="f32"
            ) as sites:
                found.append(sites.facts.schedules)
        for loop in loops:
            loop.close()
        return found

    def _timed_calls(self, ready: Optional[Sequence[float]]) -> List[_turns.Call]:
        timed = []
        for step in sorted({*self._calls, *self._buckets}):
            buckets, shares = self._buckets[step], ready
            if shares is None or len(shares) != len(buckets):
                done = list(itertools.accumulate(call.length for call in buckets))
                shares = [1 - BACKWARD_SHARE * (1 - length / max(1, done[-1])) for length in done]
            for at, call in [*zip(shares, buckets), *((1, call) for call in self._calls[step])]:
                timed.append(
                    _turns.Call(
                        min(max(step - 1, 0), self.steps),
                        at,
                        call.collective,
                        call.spec.encode() if call.spec else None,
                        call.dtype,
                        call.length,
                        call.turn,
                        call.compressed,
                        call.workers,
                        call.spacing,
                    )
                )
        return timed

    def times(self, platform: str, timing: Timing) -> Tuple[List[float], List[float]]:
        """Return the simulated seconds, and the mean bytes that a worker sent, after 0 to `steps` steps.

        The last values include the final acts. The exchanges of further optimizers add the time that they expose.
        """
        if self.first.meetings:
            with self._loop(self.first, platform, timing) as loop:
                seconds, sent = loop.times()
            rows = self.steps + 1
            return [0.0, *seconds[:-2], seconds[-1]][:rows], [0.0, *sent[:-2], sent[-1]][:rows]
        main = next(
            (
                part
                for part in self.parts.values()
                if part.first_step + len(part.steps) >= self.steps
            ),
            None,
        )
        base = main or dataclasses.replace(self.first, clock="none")
        with self._loop(base, platform, timing, steps=self.steps) as loop:
            seconds, sent = loop.times(self._timed_calls(timing.ready), self._shards(base))
        for part in self.parts.values():
            if part is not main and part.clock != "none" and part.steps:
                self._add(part, platform, timing, seconds, sent)
        return [0.0, *seconds[:-2], seconds[-1]], [0.0, *sent[:-2], sent[-1]]

    def _shards(self, part: Part) -> int:
        return self.workers // part.replicas

    def _add(
        self, part: Part, platform: str, timing: Timing, seconds: List[float], sent: List[float]
    ) -> None:
        count = part.first_step + len(part.steps)
        with self._loop(part, platform, timing, steps=count, inject=None) as loop:
            own_seconds, own_sent = loop.times((), self._shards(part))
        stepped, made = collections.Counter(part.steps), part.first_step
        for row in range(len(seconds)):
            made += stepped[row + 1]
            own_row = count if row == self.steps else made - 1
            if own_row >= 0:
                seconds[row] += own_seconds[own_row] - min(own_row + 1, count) * (
                    timing.pass_seconds or 0
                )
                sent[row] += own_sent[own_row]
