"""The interface by which a training reports its steps, losses and collectives to the simulator.

A pass is a worker's own time per step: forward, backward and the optimizer's update.
A training is one optimizer with its method, and a run is all trainings of one script.

A real worker has the Recorder of this module, which only lists its waits. A simulated worker has
the subclass in _simulate/_recorder.py, and a sweep's worker that in _timed.py.
"""

from __future__ import annotations

import contextlib
from typing import Any, ContextManager, NamedTuple, Union

ALLREDUCE, BROADCAST, ALLGATHER, REDUCE_SCATTER, MIX = range(5)  # chorale_collective

# A worker can wait for its peers in these places.
ELSEWHERE = 0
IN_METHOD = 1
IN_SCRIPT = 2


class Call(NamedTuple):
    """The fields of a chorale_call that do not depend on its time.

    _simulate/_events.py copies each field into a chorale_call by hand.
    """

    collective: int
    spec: str | None
    dtype: int
    length: int  # in elements for a collective that reduces, and otherwise in bytes
    workers: int
    spacing: int = 1
    turn: int = 0
    compressed: bool = False
    is_scripts_allreduce: bool = False  # It is a call of torch, whose algorithm is unknown.
    is_in_bucket: bool = False  # It sends gradients. A simulated worker's recorder sets this.


class Started(NamedTuple):
    """A call begins, and runs in the background."""

    number: int  # unique in the run
    call: Call


class Awaited(NamedTuple):
    """The worker waits for the end of the call that has started with this number."""

    number: int


class Computed(NamedTuple):
    """A method in Python has stated this time for its own computation."""

    seconds: float


Event = Union[Call, Started, Awaited, Computed]


class Bucket(NamedTuple):
    """One of DDP's buckets, and the calls by which its hook sends it."""

    elements: int
    calls: list[Call]


BY_LIBRARY = "chorale"  # These two are the carriers, as the user names them.
BY_TORCH = "torch"
BACKENDS_ALLREDUCE = "the backend's own allreduce"  # a value of Route.schedule


class Route(NamedTuple):
    """One way in which a training's exchanges travel, in the words that the user reads."""

    carrier: str
    wire: str | None  # the wire format or the elements' type; None if chorale cannot see it
    schedule: str | None = None  # None if the method's name tells it


class Opening(NamedTuple):
    """What the simulator must know of a training when it begins.

    The class Part in _simulate/_run.py must have each of these fields.
    """

    name: str  # the canonical spec
    wire: str | None  # the format in which the simulator sends the clock's exchanges and the calls
    clock: str  # the method of the catalogue whose exchanges it makes
    allreduce: str  # its algorithm, by which the script's allreduces among its workers are timed
    sizes: list[int]  # of the tensors that this worker exchanges
    replicas: int
    spacing: int  # between the ranks of the replicas
    start: int  # the checksum of the initial parameters
    meetings: str | None  # of an asynchronous run
    declared: int | None  # the length of the script's loop
    first_step: int  # more than 0 after a resume


class Wait:
    """A context that is in the list `open_waits` while it lasts."""

    def __init__(self, open_waits: list[Wait], place: int) -> None:
        self._open_waits = open_waits
        self.place = place

    def __enter__(self) -> None:
        self._open_waits.append(self)

    def __exit__(self, *_: object) -> None:
        self._open_waits.remove(self)


class Recorder:
    """The recorder of a real worker. Only the script's thread may use a recorder."""

    simulates = False
    steps = 0  # those of a simulated run

    def __init__(self) -> None:
        # The nesting depth of waiting(). On a real worker it is always 0, so it cannot show there
        # that one call is part of another.
        self.waits = 0
        # The tensors on which the current pass has called backward(). A real worker has none.
        self.losses: list[Any] = []
        self.is_in_bucket = False  # within bucket(); always False on a real worker
        self.open_waits: list[Wait] = []  # for _waits.py, the outermost first

    def opened(self, training: int, opening: Opening, trained: list[Any], model: Any) -> None:
        """The training with this number begins. `trained` are its parameters in the `model`."""

    def routed(self, training: int, routes: list[Route]) -> None:
        """The training, which has been opened, uses these routes for the first time."""

    def begin_step(self, training: int, lane: int, steps: int, asynchronous: bool) -> None:
        """The training has made `steps` steps, and its next pass is over.

        `lane` identifies its optimizer among those that can share a step.
        """

    def end_step(self, steps: int | None = None) -> None:
        """The method's work is done. An asynchronous run passes its own count of `steps`."""

    def stepped(self, optimizer: object) -> None:
        """Under a launcher, the step() of a training's optimizer is about to return."""

    def call(self, call: Call) -> None:
        """The worker makes a collective call, besides the exchanges of the catalogue's method."""

    def start(self, call: Call) -> int:
        """Like call(), but the call runs in the background. Return its number for wait_for()."""
        return 0

    def wait_for(self, number: int) -> None:
        """The worker needs the result of a call that runs in the background."""

    def compute(self, seconds: float) -> None:
        """The method's own computation takes so long on the simulated device."""

    def bucket(self, elements: int, last: bool) -> ContextManager[None]:
        """The calls in this context send one of DDP's buckets, which backward has just computed."""
        return contextlib.nullcontext()

    def averaged(self, steps: int, call: Call) -> None:
        """The workers have averaged their models by this call, for a read after so many steps."""

    def evaluated(self, steps: int, value: float) -> None:
        """The average model has this score after so many steps."""

    def log(self, values: dict[str, Any], model: str) -> None:
        """The script has called chorale.log() with these keywords.

        They belong to the `model`, which is a constant of results/scored_models.py.
        """

    def summarized(self, summary: dict[str, Any]) -> None:
        """The script has ended, and these are the facts of its run."""

    def stepping(self) -> ContextManager[None]:
        """The method works in this context. Only the optimizer's time in it belongs to the pass."""
        return contextlib.nullcontext()

    def updating(self) -> ContextManager[None]:
        """The time in this context belongs to the pass, although it is within stepping()."""
        return contextlib.nullcontext()

    def waiting(self, place: int = ELSEWHERE) -> ContextManager[None]:
        """The time in this context is no part of a pass."""
        return contextlib.nullcontext() if place == ELSEWHERE else Wait(self.open_waits, place)
