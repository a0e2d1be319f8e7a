"""What a simulated worker tells its launcher: steps, losses, collectives and the time of its passes.

The training reports to `current`, which ignores everything on a real worker. _run.py reads the events.
"""

import contextlib
import functools
import os
import pickle
import re
import time
from pathlib import Path
from typing import Any, ContextManager, Dict, Iterator, List, NamedTuple, Optional, Set, Tuple

ALLREDUCE, BROADCAST, ALLGATHER, REDUCE_SCATTER, MIX = range(5)
IN_METHOD, IN_SCRIPT = 1, 2  # where a worker waits for its peers
TIMED_STEPS = 50
TRIAL_STEPS = 14
WARM_STEPS = 3  # After these steps, the optimizers have allocated their state.


class Call(NamedTuple):
    """The fields of a chorale_call that do not depend on its time."""

    collective: int
    spec: Optional[str]
    dtype: int
    length: int
    workers: int
    spacing: int = 1
    turn: int = 0
    compressed: bool = False


class Silence:
    """The record of a real worker."""

    simulates = False
    waits = 0  # the depth of waiting()
    losses: List[Any] = []  # the tensors of the current pass

    def write(self, kind: str, *values: Any) -> None:
        pass

    def opened(self, training: int, trained: List[Any], model: Any, **facts: Any) -> None:
        """A training of these parameters begins, with the other fields of _run.Part."""

    def begin_step(self, training: int, lane: int, steps: int, asynchronous: bool) -> None:
        """The training has made `steps` steps, and its next pass is over."""

    def end_step(self, steps: Optional[int] = None) -> None:
        """An asynchronous run counts its own `steps`."""

    def call(self, call: Call) -> None:
        pass

    def bucket(self, last: bool) -> ContextManager[None]:
        """The calls in this context send one of DDP's buckets, which backward has just computed."""
        return contextlib.nullcontext()

    def log(self, name: str, value: float) -> None:
        pass

    def stepping(self) -> ContextManager[None]:
        """The time in this context depends on the method, so only the optimizer's counts as part of a pass."""
        return contextlib.nullcontext()

    def waiting(self, place: int = 0) -> ContextManager[None]:
        """The time in this context is no part of a pass."""
        return contextlib.nullcontext()


def private_bytes() -> int:
    """Return the peak of the memory that this process shares with no other."""

    def field(file: str, name: str) -> int:
        found = re.search(rf"^{name}: *\t? *(\d+)", Path("/proc/self", file).read_text(), re.M)
        return 1024 * int(found[1]) if found else 0

    try:
        return (
            field("smaps_rollup", "Private_Dirty")
            + field("status", "VmHWM")
            - field("status", "VmRSS")
        )
    except OSError:
        return 0


class Record(Silence):
    """Appends events to a file, which never blocks the worker. Rank 0 speaks for all about calls and times.

    A step ends when an optimizer steps for the second time, so several optimizers share one step.
    `purpose` is "training", or else "memory" or "trial", which end the process as soon as they know enough.
    The launcher shares the array `places`. While a worker waits, its element has the place, and 4 times a count.
    """

    simulates = True
    times_gradients = False  # Only a profile needs their order.

    def __init__(self, path: Path, rank: int, purpose: str, places: Any) -> None:
        self.rank, self.purpose, self._places, self._entered = rank, purpose, places, 0
        self.steps = 0
        self.losses = []
        self.declared: Optional[int] = None
        self._file, self._pid = open(path, "ab", buffering=0), os.getpid()
        self._events: List[tuple] = []
        self._stepped: Set[int] = set()
        self._calls: List[Call] = []
        self._buckets: List[Tuple[Call, float]] = []
        self._in_bucket = self._backward_ended = False
        self._own_steps, self._waited = 0, 0.0
        self._gradients: Dict[int, float] = {}
        self._schedstat: Optional[int] = None
        with contextlib.suppress(OSError):
            self._schedstat = os.open("/proc/self/schedstat", os.O_RDONLY)
        self._began = self._backward_began = self._busy()
        self._updated = 0.0  # the part of the current step that belongs to the pass

    def write(self, kind: str, *values: Any) -> None:
        self._events.append((kind, *values))

    def flush(self) -> None:
        events, self._events = self._events, []
        if os.getpid() == self._pid:  # A loader's process has a copy.
            self._file.write(pickle.dumps(events))

    def _busy(self) -> float:
        """Return a clock that stands while the worker waits for its peers or for a free core, and while a method works."""
        if self.rank or self._own_steps > TIMED_STEPS:
            return 0.0
        queued = 0
        with contextlib.suppress(OSError, IndexError, ValueError):
            queued = (
                int(os.pread(self._schedstat, 80, 0).split()[1])
                if self._schedstat is not None
                else 0
            )
        return time.perf_counter() - queued / 1e9 - self._waited

    @contextlib.contextmanager
    def _waiting(self, place: int) -> Iterator[None]:
        began = self._busy()
        self.waits += 1
        self._entered += 1
        self._places[self.rank] = self._entered << 2 | place
        try:
            yield
        finally:
            self._places[self.rank] = 0
            self.waits -= 1
            self._waited += self._busy() - began

    def waiting(self, place: int = 0) -> ContextManager[None]:
        return contextlib.nullcontext() if self.waits else self._waiting(place)

    def opened(self, training: int, trained: List[Any], model: Any, **facts: Any) -> None:
        self.declared = self.declared or facts["declared"]
        if self.rank == 0:
            names = {id(p): name for name, p in model.named_parameters()}
            tensors = {id(p): (names.get(id(p), "unnamed"), p.numel()) for p in trained}
            self.write(
                "opened",
                training,
                {**facts, "tensors": tensors, "device": trained[0].device.type if trained else ""},
            )
            for p in (p for p in trained if self.times_gradients and p.requires_grad):
                p.register_hook(functools.partial(self._gradient, id(p)))

    def call(self, call: Call) -> None:
        if self.rank:
            return
        if self._in_bucket:
            self._buckets.append((call, self._busy()))
        elif self.losses or not self._stepped:
            self._calls.append(call)
        else:
            self.write("call", self.steps, call)

    @contextlib.contextmanager
    def bucket(self, last: bool) -> Iterator[None]:
        if self._backward_ended:  # Only the buckets of a step's last backward overlap.
            self._calls += [earlier for earlier, _ in self._buckets]
            self._buckets = []
        self._in_bucket = True
        try:
            yield
        finally:
            self._in_bucket, self._backward_ended = False, last

    def begin_backward(self) -> None:
        self._gradients, self._backward_began = {}, self._busy()

    def _gradient(self, key: int, _: Any) -> None:
        """Backward has computed the gradient of the parameter with this id()."""
        self._gradients[key] = self._busy() - self._backward_began

    @contextlib.contextmanager
    def stepping(self) -> Iterator[None]:
        began, self._updated = self._busy(), 0.0
        yield
        self._waited += self._busy() - began - self._updated

    @contextlib.contextmanager
    def updating(self) -> Iterator[None]:
        """The time in this context belongs to the pass, although it is within stepping()."""
        began = self._busy()
        yield
        self._updated += self._busy() - began

    def log(self, name: str, value: float) -> None:
        self.write("log", self.steps + bool(self.losses), name, value)

    def begin_step(self, training: int, lane: int, steps: int, asynchronous: bool) -> None:
        with self.updating():  # Reading the losses waits until a GPU has finished the pass.
            loss = sum(map(float, self.losses))
        if lane in self._stepped or not self._stepped:
            now = self._busy()
            if self.rank == 0 and self._own_steps <= TIMED_STEPS:
                self.write(
                    "pass",
                    now - self._began,
                    [self._buckets[-1][1] - at for _, at in self._buckets],
                    self._gradients,
                )
            self._gradients = {}
            self.steps = (self.steps if self._stepped else steps) + (not asynchronous)
            self._began, self._stepped, self._own_steps = now, set(), self._own_steps + 1
        self._stepped.add(lane)
        if self.losses:
            self.write("loss", self.steps + asynchronous, loss, len(self.losses))
        if self._buckets:
            self.write("buckets", self.steps, [call for call, _ in self._buckets])
        self._events += [("call", self.steps, call) for call in self._calls]
        self.losses, self._buckets, self._calls = [], [], []
        if self.rank == 0 and not asynchronous:
            self.write("stepped", training, self.steps)

    def end_step(self, steps: Optional[int] = None) -> None:
        self.steps = steps or self.steps
        enough = self.purpose == "memory" or (
            self.purpose == "trial" and self.declared and self._own_steps >= TRIAL_STEPS
        )
        with self.waiting():
            if self.rank == 0:
                self.write("step", self.steps)
                if self._own_steps <= WARM_STEPS:
                    self.write("memory", private_bytes())
            if enough:
                self.write("enough")
            self.flush()
        if enough and self.rank == 0:
            os._exit(0)


current = Silence()


def log(**values: Any) -> None:
    """Add numbers to the CSV file and the figure of chorale.simulate. Elsewhere this does nothing.

    Each name gets a curve of the mean over the workers that log it in a step.

    >>> chorale.log(accuracy=0.9)
    """
    for name, value in values.items() if current.simulates else ():
        try:
            current.log(name, float(value.detach() if hasattr(value, "detach") else value))
        except (TypeError, ValueError, RuntimeError):
            raise TypeError(
                f"chorale.log: {name} is a {type(value).__name__}: pass one number"
            ) from None
