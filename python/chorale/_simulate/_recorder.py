"""The recorder of a simulated worker, which sends its steps, calls and passes to the launcher.

_training/context/_record.py defines the interface and its words. This recorder appends events to a
file. An event is a tuple of its kind and its values. The class Run in _run.py reads the events, and
has one method for each kind. It gets the values by position, so change both ends together.
"""

import contextlib
import enum
import functools
import os
import pickle
import re
import time
from pathlib import Path
from typing import Any, ContextManager, Dict, Iterator, List, NamedTuple, Optional, Set

from .._training.context._record import (
    ELSEWHERE,
    Awaited,
    Bucket,
    Call,
    Computed,
    Event,
    Opening,
    Recorder,
    Route,
    Started,
)

# A worker's wait state is NOT_WAITING, or else a count of its waits with the place in the low bits.
# The count lets the launcher distinguish one long wait from many short ones.
NOT_WAITING = 0
_PLACE_BITS = 2  # ELSEWHERE, IN_METHOD and IN_SCRIPT must fit.

TIMED_STEPS = 50  # Only the first passes are measured.
TRIAL_STEPS = 14  # A trial ends after these steps, if it knows the length of the loop.
WARM_STEPS = 3  # After these steps, the optimizers have allocated their state.
_CLOCK_TRIES = 8  # A reading of the clock is repeated at most this often.


def place_of(wait_state: int) -> int:
    """Return IN_METHOD, IN_SCRIPT or ELSEWHERE."""
    return wait_state % (1 << _PLACE_BITS)


class Purpose(enum.Enum):
    """Why the script runs. All runs but a training end as soon as they have measured enough."""

    TRAINING = "training"
    MEMORY = "memory"  # One worker makes one step, which shows its need for memory.
    TRIAL = "trial"  # A run without exchanges measures the pass and the length of the loop.


def _memory_field(file: str, name: str) -> int:
    """Return the bytes of a line such as "VmRSS: 1234 kB" in /proc/self/FILE, or 0 without it."""
    text = Path("/proc/self", file).read_text()
    found = re.search(rf"^{name}:[ \t]*(\d+)", text, re.MULTILINE)
    return 1024 * int(found[1]) if found else 0


def private_bytes() -> int:
    """Return the peak of the memory that this process shares with no other, or 0 without /proc."""
    try:
        private = _memory_field("smaps_rollup", "Private_Dirty")
        freed_since_peak = _memory_field("status", "VmHWM") - _memory_field("status", "VmRSS")
    except OSError:
        return 0
    return private + freed_since_peak


class _PassClock:
    """Measures passes. It stands still while the process waits for a free core."""

    def __init__(self, runs: bool) -> None:
        self.runs = runs  # Otherwise it shows 0, and needs no system call.
        self._excluded = 0.0
        self._latest = float("-inf")
        self._schedstat: Optional[int] = None
        with contextlib.suppress(OSError):
            self._schedstat = os.open("/proc/self/schedstat", os.O_RDONLY)

    def now(self) -> float:
        if not self.runs:
            return 0.0
        # The scheduler has a clock of its own, so the difference can fall slightly.
        self._latest = max(self._latest, self._seconds_outside_run_queue())
        return self._latest - self._excluded

    def exclude(self, seconds: float) -> None:
        """Set the clock back by a time that was no part of a pass."""
        self._excluded += seconds

    def _seconds_outside_run_queue(self) -> float:
        """Read both clocks, and read them again if the process has lost its core in between."""
        queued = self._seconds_in_run_queue()
        for _ in range(_CLOCK_TRIES):
            queued_before = queued
            wall = time.perf_counter()
            queued = self._seconds_in_run_queue()
            if queued == queued_before:
                break
        return wall - queued

    def _seconds_in_run_queue(self) -> float:
        """The file's second number is that time in nanoseconds. Not all kernels provide it."""
        if self._schedstat is None:
            return 0.0
        try:
            numbers = os.pread(self._schedstat, 80, 0).split()
            return int(numbers[1]) / 1e9
        except (OSError, IndexError, ValueError):
            return 0.0


def _as_number(name: str, value: Any) -> float:
    """Convert one keyword of chorale.log()."""
    try:
        return float(value.detach() if hasattr(value, "detach") else value)
    except (TypeError, ValueError, RuntimeError):
        raise TypeError(
            f"chorale.log: {name} is a {type(value).__name__}: pass one number"
        ) from None


class _ReadyBucket(NamedTuple):
    bucket: Bucket
    ready_at: float  # on the pass's clock


class Record(Recorder):
    """Appends events to a file, which never blocks the worker.

    All workers report their losses, logs and failures. Only rank 0 reports calls and times.
    Several optimizers can share a step: the next step begins when one of them steps again.

    The launcher shares the array `wait_states`, which has one element per worker. With
    `times_gradients`, each pass also reports when each gradient was ready, which a profile needs.
    """

    simulates = True

    def __init__(
        self, path: Path, rank: int, purpose: Purpose, wait_states: Any, times_gradients: bool
    ) -> None:
        super().__init__()
        self.rank = rank
        self.purpose = purpose
        self.steps = 0  # of the run, including those before a resume
        self.declared: Optional[int] = None  # the length of the script's loop
        self._times_gradients = times_gradients
        self._own_steps = 0  # of this process

        self._file = open(path, "ab", buffering=0)
        self._pid = os.getpid()
        self._events: List[tuple] = []

        self._wait_states = wait_states
        self._wait_count = 0
        self._starts = 0  # the calls that have run in the background

        # The rest describes the current step and pass.
        self._stepped_lanes: Set[int] = set()  # This is empty only before the first step.
        self._calls: List[Event] = []
        self._buckets: List[_ReadyBucket] = []
        self._calls_of_bucket: List[Call] = []
        self._backward_ended = False
        self._gradients: Dict[int, float] = {}  # the seconds into backward, by the parameter's id()
        self._clock = _PassClock(runs=rank == 0)
        self._pass_began = self._clock.now()
        self._backward_began = self._pass_began
        self._stepping_began = self._pass_began
        self._update_seconds = 0.0  # the time within stepping() that belongs to the pass

    # ---- events ----

    def write(self, kind: str, *values: Any) -> None:
        """The event reaches the launcher with the next flush(), which each step makes."""
        self._events.append((kind, *values))

    def flush(self) -> None:
        events = self._events
        self._events = []
        if os.getpid() == self._pid:  # A data loader's forked process has a copy of the record.
            self._file.write(pickle.dumps(events))

    def opened(self, training: int, opening: Opening, trained: List[Any], model: Any) -> None:
        if not self.declared:
            self.declared = opening.declared
        if self.rank != 0:
            return
        names = {id(parameter): name for name, parameter in model.named_parameters()}
        tensors = {}
        for parameter in trained:
            key = id(parameter)
            tensors[key] = (names.get(key, "unnamed"), parameter.numel())
            if self._times_gradients and parameter.requires_grad:
                parameter.register_hook(functools.partial(self._gradient_is_ready, key))
        device = trained[0].device.type if trained else ""
        self.write("opened", training, opening, tensors, device)

    def routed(self, training: int, routes: List[Route]) -> None:
        if self.rank == 0:
            self.write("routed", training, routes)

    def call(self, call: Call) -> None:
        if not self.is_in_bucket:
            self._add(call)
        elif self.rank == 0:
            self._calls_of_bucket.append(call._replace(is_in_bucket=True))

    def start(self, call: Call) -> int:
        self._starts += 1
        self._add(Started(self._starts, call))
        return self._starts

    def wait_for(self, number: int) -> None:
        self._add(Awaited(number))

    def compute(self, seconds: float) -> None:
        self._add(Computed(seconds))

    def _add(self, event: Event) -> None:
        if self.rank != 0:
            return
        follows_backward = bool(self.losses)
        precedes_first_step = not self._stepped_lanes
        belongs_to_next_step = follows_backward or precedes_first_step
        if belongs_to_next_step:
            self._calls.append(event)
        else:
            self.write("call", self.steps, event)

    def averaged(self, steps: int, call: Call) -> None:
        self.write("call", steps, call)

    def evaluated(self, steps: int, value: float) -> None:
        self.write("evaluation", steps, value)

    def summarized(self, summary: Dict[str, Any]) -> None:
        self.write("summary", summary)

    def log(self, values: Dict[str, Any], model: str) -> None:
        # A value that follows backward() belongs to the step that is about to be made.
        step = self.steps + 1 if self.losses else self.steps
        for name, value in values.items():
            self.write("log", step, name, _as_number(name, value), model)

    # ---- the time of a pass ----

    def waiting(self, place: int = ELSEWHERE) -> ContextManager[None]:
        if self.waits:  # The outermost context counts the time.
            return contextlib.nullcontext()
        return self._waiting(place)

    @contextlib.contextmanager
    def _waiting(self, place: int) -> Iterator[None]:
        began = self._clock.now()
        self.waits += 1
        self._wait_count += 1
        self._wait_states[self.rank] = (self._wait_count << _PLACE_BITS) | place
        try:
            yield
        finally:
            self._wait_states[self.rank] = NOT_WAITING
            self.waits -= 1
            self._clock.exclude(self._clock.now() - began)

    @contextlib.contextmanager
    def stepping(self) -> Iterator[None]:
        self._stepping_began = self._clock.now()
        self._update_seconds = 0.0
        yield
        self._clock.exclude(self._clock.now() - self._time_without_method())

    def _time_without_method(self) -> float:
        """Within stepping(), return the clock's time without the work that is no part of a pass."""
        return self._stepping_began + self._update_seconds

    @contextlib.contextmanager
    def updating(self) -> Iterator[None]:
        began = self._clock.now()
        yield
        self._update_seconds += self._clock.now() - began

    @contextlib.contextmanager
    def bucket(self, elements: int, last: bool) -> Iterator[None]:
        if self._backward_ended:
            # Only the buckets of a step's last backward overlap with it. Earlier ones are calls.
            for ready in self._buckets:
                self._calls += ready.bucket.calls
            self._buckets = []
        ready_at = self._clock.now()
        self._calls_of_bucket = []
        self.is_in_bucket = True
        try:
            yield
        finally:
            self.is_in_bucket = False
            self._backward_ended = last
        if self._calls_of_bucket:
            self._buckets.append(_ReadyBucket(Bucket(elements, self._calls_of_bucket), ready_at))

    def begin_backward(self) -> None:
        self._gradients = {}
        self._backward_began = self._clock.now()

    def _gradient_is_ready(self, key: int, gradient: Any) -> None:
        self._gradients[key] = self._clock.now() - self._backward_began

    def _end_pass(self) -> None:
        """This reads the buckets, so it must precede _write_calls()."""
        now = self._time_without_method()
        if self._clock.runs:
            leads = [self._buckets[-1].ready_at - bucket.ready_at for bucket in self._buckets]
            self.write("pass", now - self._pass_began, leads, self._gradients)
        self._gradients = {}
        self._pass_began = now
        self._own_steps += 1
        if self._own_steps > TIMED_STEPS:
            self._clock.runs = False

    # ---- steps ----

    def begin_step(self, training: int, lane: int, steps: int, asynchronous: bool) -> None:
        with self.updating():  # Reading the losses waits until a GPU has finished the pass.
            loss = sum(map(float, self.losses))

        is_first_step = not self._stepped_lanes
        if is_first_step:
            self.steps = steps  # The training may have resumed.
        if is_first_step or lane in self._stepped_lanes:
            self._end_pass()
            self._stepped_lanes = set()
            if not asynchronous:  # An asynchronous run passes its count to end_step().
                self.steps += 1
        self._stepped_lanes.add(lane)

        if self.losses:
            step_of_loss = self.steps + 1 if asynchronous else self.steps
            self.write("loss", step_of_loss, loss, len(self.losses))
            self.losses = []
        self._write_calls()
        if self.rank == 0 and not asynchronous:
            self.write("stepped", training, self.steps)

    def _write_calls(self) -> None:
        """Assign the calls of the pass to the step that has just begun."""
        if self._buckets:
            self.write("buckets", self.steps, [ready.bucket for ready in self._buckets])
        for call in self._calls:
            self.write("call", self.steps, call)
        self._buckets = []
        self._calls = []

    def end_step(self, steps: Optional[int] = None) -> None:
        if steps:
            self.steps = steps
        has_enough = self._has_measured_enough()
        with self.waiting():
            if self.rank == 0:
                self.write("step", self.steps)
                if self._own_steps <= WARM_STEPS:
                    self.write("memory", private_bytes())
            if has_enough:
                self.write("enough")
            self.flush()
        if has_enough and self.rank == 0:
            os._exit(0)  # The launcher then stops the other workers.

    def _has_measured_enough(self) -> bool:
        if self.purpose is Purpose.TRIAL:
            # If the script declares no length, the trial must run to the end to count its steps.
            return bool(self.declared) and self._own_steps >= TRIAL_STEPS
        return self.purpose is Purpose.MEMORY
