"""Runs a method of the catalogue on a problem that is written in NumPy. All workers share this process.

Convex problems need neither PyTorch nor a launcher. The library does the exchanges, as it does in real training.
"""

import ctypes
from typing import Any, Callable, Iterator, Optional

import numpy

from . import Error
from ._bindings import _turns

__all__ = ["iterates"]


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
    """Yield the workers' models after each step of SGD, without end, as a new array with one row per worker.

    method    such as "gossip:graph=ring"; its partners must not depend on time
    start     the initial model of all workers, a vector; models and messages are float32
    gradient  gradient(rank, x) returns that worker's gradient at x; in each step the ranks come in ascending order
    wire      compression, such as "top-k:ratio=0.1"; default: the method's own
    seed      for random graphs and random compression

    A model that is no longer finite raises chorale.Error.

    >>> import chorale.convex
    >>> next(chorale.convex.iterates("synchronous", 2, [0], lambda rank, x: x - rank, rate=1)).tolist()
    [[0.5], [0.5]]
    """
    first = numpy.ascontiguousarray(start, dtype=numpy.float32)
    if first.ndim != 1:
        raise Error(f"iterates: start has the shape {first.shape}: pass a vector")
    kind = ctypes.c_float * len(first)

    def vector(address: int) -> Any:
        return numpy.frombuffer(kind.from_address(address), numpy.float32)

    with _turns.Loop(None, [len(first)], method=method, workers=workers, wire=wire) as loop:
        if loop.facts.asynchronous:
            raise Error(
                f"{loop.facts.method}: its partners meet by time: use chorale.simulate, or fixed partners"
            )
    with _turns.Loop(
        None, [len(first)], seed, method=method, workers=workers, wire=wire, start=first.ctypes.data
    ) as loop:
        velocities = numpy.zeros((workers, len(first)), numpy.float32)
        while True:
            turn = loop.next(rate)
            if turn.kind == _turns.PASS:
                vector(turn.gradient)[:] = gradient(turn.rank, vector(turn.parameters).copy())
            elif turn.kind == _turns.UPDATE:
                velocity = vector(turn.momentum) if turn.momentum else velocities[turn.rank]
                velocity[:] = momentum * velocity + vector(turn.gradient)
                vector(turn.parameters)[:] -= turn.rate * velocity
            else:
                models = numpy.array([vector(loop.parameters(rank)) for rank in range(workers)])
                if not numpy.isfinite(models).all():
                    raise Error(
                        f"{loop.facts.method}: step {turn.step}: a model is not finite: lower the rate",
                        "format",
                    )
                yield models
