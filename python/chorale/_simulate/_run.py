"""Collects the events of one training on simulated workers. _recorder.py writes them."""

import collections
import dataclasses
import itertools
import statistics
from typing import Any, Callable, DefaultDict, Dict, Iterator, List, NamedTuple, Optional, Set

from .._training.context._record import Bucket, Call, Computed, Event, Opening, Route, Started
from ..results.training import scored_models
from ._failures import WorkerError

_COLD_PASSES = 2  # The first passes include the start of the script.
_SHARE_DIGITS = 3
_SCRIPTS_OWN_WIRE = "script"  # The script's hook or FSDP2 has chosen the format.
_NOTHING_COMPRESSED = "f32"  # A run without exchanges has this format.


class Parameter(NamedTuple):
    """One whole tensor of the model."""

    name: str
    elements: int


class Pass(NamedTuple):
    """The times of one measured pass, in seconds."""

    seconds: float
    leads: List[float]  # how long before the last of DDP's buckets each one was ready
    gradients: Dict[int, float]  # the time into backward when each was ready, by parameter key


class _Sample(NamedTuple):
    rank: int
    value: float
    model: str = scored_models.OWN


_Series = DefaultDict[int, List[_Sample]]  # by step


@dataclasses.dataclass
class Part:
    """One optimizer's share of the training. Its first fields are those of an Opening."""

    name: str  # the canonical spec
    wire: Optional[str]  # the format of the clock's exchanges, and of the compressed calls
    clock: str  # the method of the catalogue whose exchanges it made
    allreduce: str
    sizes: List[int]
    replicas: int
    spacing: int  # between the ranks of the replicas
    start: int  # the checksum of the initial parameters
    meetings: Optional[str]  # of an asynchronous run
    declared: Optional[int]  # the length of the script's loop
    first_step: int  # more than 0 after a resume
    tensors: Dict[int, Parameter]  # by a key that all parts share
    device: str  # torch's type of device, such as "cpu"
    # The optimizer stepped in these steps of the run.
    steps: List[int] = dataclasses.field(default_factory=list)
    routes: List[Route] = dataclasses.field(default_factory=list)  # how its exchanges travelled

    @property
    def step_count(self) -> int:
        """The optimizer's own steps, including those before a resume."""
        return self.first_step + len(self.steps)


def _new_series() -> _Series:
    return collections.defaultdict(list)


def _means(series: _Series, last_step: int) -> Dict[int, float]:
    """Return each step's mean. The sum goes by rank, so that it is repeatable."""
    means = {}
    for step, samples in sorted(series.items()):
        if step <= last_step:
            means[step] = sum(sample.value for sample in sorted(samples)) / len(samples)
    return means


def _models(series: _Series, last_step: int) -> Dict[int, str]:
    models = {}
    for step, samples in sorted(series.items()):
        if step <= last_step:
            models[step] = scored_models.of_mean({each.rank: each.model for each in samples})
    return models


class Run:
    """All that the workers have reported so far.

    A step of an asynchronous run is `workers` passes, whichever workers made them.
    """

    def __init__(self, workers: int) -> None:
        self.workers = workers
        self.steps = 0
        self.private_bytes = 0  # the peak of rank 0
        self.has_enough = False  # The run was only a measurement, and that is complete.
        self.backwards = 0  # the most calls of backward() in one pass
        self.parts: Dict[int, Part] = {}  # by the number of their training
        self.evaluations: Dict[int, float] = {}  # by step
        self.summary: Optional[Dict[str, Any]] = None  # rank 0's, once its script has ended
        self.errors: List[WorkerError] = []
        self.left_at: Dict[int, float] = {}  # when a rank last left its peers amid an exception
        self.finished_ranks: Set[int] = set()  # These reached the end of the script.
        # Both are by step. The buckets overlap with backward, and the other calls follow the pass.
        self.buckets: DefaultDict[int, List[Bucket]] = collections.defaultdict(list)
        self.calls: DefaultDict[int, List[Event]] = collections.defaultdict(list)
        self._losses = _new_series()
        self._logs: DefaultDict[str, _Series] = collections.defaultdict(_new_series)
        self._passes: List[Pass] = []

    # ---- events ----

    def add(self, rank: int, kind: str, *values: Any) -> None:
        """Pass an event's values to the method _on_KIND."""
        handler: Callable[..., None] = getattr(self, f"_on_{kind}")
        handler(rank, *values)

    def _on_opened(
        self, rank: int, training: int, opening: Opening, tensors: Dict[int, tuple], device: str
    ) -> None:
        parameters = {key: Parameter(*pair) for key, pair in tensors.items()}
        self.parts[training] = Part(**opening._asdict(), tensors=parameters, device=device)

    def _on_routed(self, rank: int, training: int, routes: List[Route]) -> None:
        self.parts[training].routes += routes

    def _on_stepped(self, rank: int, training: int, step: int) -> None:
        self.parts[training].steps.append(step)

    def _on_step(self, rank: int, steps: int) -> None:
        self.steps = steps

    def _on_loss(self, rank: int, step: int, loss: float, backwards: int) -> None:
        self._losses[step].append(_Sample(rank, loss))
        self.backwards = max(self.backwards, backwards)

    def _on_log(self, rank: int, step: int, name: str, value: float, model: str) -> None:
        self._logs[name][step].append(_Sample(rank, value, model))

    def _on_evaluation(self, rank: int, step: int, value: float) -> None:
        self.evaluations[step] = value

    def _on_summary(self, rank: int, summary: Dict[str, Any]) -> None:
        self.summary = summary

    def _on_call(self, rank: int, step: int, event: Event) -> None:
        self.calls[step].append(event)

    def _on_buckets(self, rank: int, step: int, buckets: List[Bucket]) -> None:
        for earlier in self.buckets[step]:  # Only the last backward of a step overlaps.
            self.calls[step] += earlier.calls
        self.buckets[step] = buckets

    def _on_pass(
        self, rank: int, seconds: float, leads: List[float], gradients: Dict[int, float]
    ) -> None:
        self._passes.append(Pass(seconds, leads, gradients))

    def _on_memory(self, rank: int, private_bytes: int) -> None:
        self.private_bytes = max(self.private_bytes, private_bytes)

    def _on_failure(self, rank: int, error: WorkerError) -> None:
        self.errors.append(error)

    def _on_leaving(self, rank: int, time: float) -> None:
        self.left_at[rank] = time

    def _on_ended(self, rank: int) -> None:
        self.finished_ranks.add(rank)

    def _on_enough(self, rank: int) -> None:
        if rank == 0:
            self.has_enough = True

    # ---- the calls ----

    def _events(self) -> Iterator[Event]:
        return itertools.chain.from_iterable(self.calls.values())

    def collectives(self) -> Iterator[Call]:
        """Yield all recorded collectives, however they overlap."""
        for bucket in itertools.chain.from_iterable(self.buckets.values()):
            yield from bucket.calls
        for event in self._events():
            if isinstance(event, Started):
                yield event.call
            elif isinstance(event, Call):
                yield event

    def has_stated_time(self) -> bool:
        """Return whether a method in Python has stated a time for its own computation."""
        return any(isinstance(event, Computed) for event in self._events())

    # ---- the model and its curves ----

    @property
    def first(self) -> Part:
        """The part of the first optimizer. It exists if the run has made a step."""
        return next(iter(self.parts.values()))

    @property
    def tensors(self) -> Dict[int, Parameter]:
        tensors = {}
        for part in self.parts.values():
            tensors.update(part.tensors)
        return tensors

    @property
    def parameters(self) -> int:
        return sum(tensor.elements for tensor in self.tensors.values())

    @property
    def declared(self) -> Optional[int]:
        """The length of the script's loop, if the script or --steps gives it."""
        return self.first.declared if self.parts else None

    def wires(self) -> List[str]:
        """Return the formats in which the exchanges travelled, as the CSV file names them."""
        routes = [route for part in self.parts.values() for route in part.routes]
        return sorted({route.wire or _SCRIPTS_OWN_WIRE for route in routes}) or [
            _NOTHING_COMPRESSED
        ]

    def losses(self) -> Dict[int, float]:
        """Return each step's loss, which is the mean over its passes.

        The loss of a pass is the sum of the values on which it called backward().
        """
        return _means(self._losses, self.steps)

    def logs(self) -> Dict[str, Dict[int, float]]:
        return {name: _means(series, self.steps) for name, series in self._logs.items()}

    def scored_models(self) -> Dict[str, Dict[int, str]]:
        """Return the model of each value of logs()."""
        return {name: _models(series, self.steps) for name, series in self._logs.items()}

    # ---- the pass ----

    def warm_passes(self) -> List[Pass]:
        """Return the passes after the cold ones. A shorter run offers its last pass."""
        if len(self._passes) > _COLD_PASSES:
            return self._passes[_COLD_PASSES:]
        return self._passes[-1:]

    def pass_seconds(self) -> Optional[float]:
        if not self._passes:
            return None
        return statistics.median_low(each.seconds for each in self.warm_passes())

    def ready(self) -> Optional[List[float]]:
        """Return the share of the pass after which each bucket is ready, if there are several.

        The work after the last bucket cannot hide an exchange, so it counts as the start of the
        next pass. The last bucket's share is therefore 1.
        """
        if not self._passes:
            return None
        buckets = len(self._passes[-1].leads)
        passes = [
            each for each in self.warm_passes() if len(each.leads) == buckets and each.seconds > 0
        ]
        if buckets < 2 or not passes:
            return None
        ready = []
        for bucket in range(buckets):
            shares = [max(0.0, 1 - each.leads[bucket] / each.seconds) for each in passes]
            ready.append(round(statistics.median_low(shares), _SHARE_DIGITS))
        return ready
