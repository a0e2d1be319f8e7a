"""Runs a training method on an optimization problem that is written in NumPy.

All workers are simulated in the calling process, so you need neither PyTorch nor a launcher.
libchorale performs the method's averaging and compression exactly as it does in real training.
"""

import ctypes
from typing import Any, Callable, Iterator, Optional

import numpy

from . import Error
from ._bindings import _turns

__all__ = ["iterates"]


def _check_partners(method: str, workers: int, length: int, wire: Optional[str]) -> None:
    """Refuse an asynchronous method, because this module has no clock."""
    with _turns.Loop(None, [length], method=method, workers=workers, wire=wire) as loop:
        if loop.facts.asynchronous:
            raise Error(
                f"{loop.facts.method}: the method is asynchronous, so its workers meet by time: "
                "use chorale.simulate, or choose another method"
            )


def iterates(
    method: str,
    workers: int,
    start: Any,
    gradient: Callable[[int, Any], Any],
    rate: float,
    *,
    momentum: float = 0,
    wire: Optional[str] = None,
    seed: int = 1,
) -> Iterator[Any]:
    """Train with SGD, and yield all workers' models after each step.

    Each result is a new float32 array with one row per worker. The iterator never ends, so limit it
    with itertools.islice(), for example. It raises chorale.Error if a model is no longer finite.

    method    the training method, such as "gossip:graph=ring"; it must not be asynchronous
    workers   the number of simulated workers
    start     the initial model of all workers, as a vector
    gradient  a function `gradient(rank, x)` that returns that worker's gradient at the model x; in
              each step it is called for the ranks in ascending order
    rate      the learning rate
    momentum  the momentum of SGD
    wire      the compression, such as "top-k:ratio=0.1"; the default is the method's own
    seed      the seed for random graphs and random compression

    >>> import chorale.convex
    >>> steps = chorale.convex.iterates("synchronous", 2, [0], lambda rank, x: x - rank, rate=1)
    >>> next(steps).tolist()
    [[0.5], [0.5]]
    """
    initial = numpy.ascontiguousarray(start, dtype=numpy.float32)
    if initial.ndim != 1:
        raise Error(f"iterates: start has the shape {initial.shape}: pass a vector")
    length = len(initial)
    _check_partners(method, workers, length, wire)
    c_vector = ctypes.c_float * length

    def vector_at(address: int) -> Any:
        """Return one of the library's vectors as an array that shares its memory."""
        return numpy.frombuffer(c_vector.from_address(address), numpy.float32)

    with _turns.Loop(
        group=None,  # All workers are in this process.
        sizes=[length],
        seed=seed,
        method=method,
        workers=workers,
        wire=wire,
        start=initial.ctypes.data,
    ) as loop:
        velocities = numpy.zeros((workers, length), numpy.float32)
        while True:
            turn = loop.next(rate)
            if turn.kind == _turns.PASS:
                parameters = vector_at(turn.parameters).copy()
                vector_at(turn.gradient)[:] = gradient(turn.rank, parameters)
            elif turn.kind == _turns.UPDATE:
                # The library holds the momentum only if the method reads or writes it.
                velocity = vector_at(turn.momentum) if turn.momentum else velocities[turn.rank]
                velocity[:] = momentum * velocity + vector_at(turn.gradient)
                vector_at(turn.parameters)[:] -= turn.rate * velocity
            else:
                # All workers have ended the step.
                models = numpy.array([vector_at(loop.parameters(rank)) for rank in range(workers)])
                if not numpy.isfinite(models).all():
                    raise Error(
                        f"{loop.facts.method}: step {turn.step}: a model is not finite: "
                        "lower the learning rate",
                        "format",
                    )
                yield models
