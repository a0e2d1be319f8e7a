"""Compares the memory that simulated workers need with the memory of this machine."""

from typing import Sequence

from .. import Error
from .._bindings import _turns
from .._common.memory import free_bytes
from ._options import Options
from ._run import Run
from ._tasks import STAND_IN_TENSORS, Task

_GIB = 2**30
_FLOAT_BYTES = 4
_WORKING_VECTORS = 3  # A worker needs about so many copies of the model besides the method's state.


def _state_vectors(options: Options, task: Task) -> float:
    """Return the size of a worker's state, as a multiple of the model's size."""
    try:
        with _turns.Loop(
            None,
            STAND_IN_TENSORS,
            method=task.method,
            wire=options.wire,
            workers=options.workers,
            platform=task.platforms[0],  # The links of gossip depend on its nodes.
        ) as loop:
            return loop.facts.state_bytes / _FLOAT_BYTES / loop.facts.count
    except Error:  # The library does not know a method that is written in Python.
        return 0.0


def check_need(options: Options, tasks: Sequence[Task], measured: Run) -> None:
    """Print the need of the largest training, or raise Error. `measured` is one worker's run."""
    vectors = max(_state_vectors(options, task) for task in tasks) + _WORKING_VECTORS
    worker_bytes = measured.private_bytes + _FLOAT_BYTES * measured.parameters * vectors
    total_bytes = options.workers * worker_bytes
    need = f"{options.workers} workers need about {total_bytes / _GIB:.3g} GiB"

    limit = options.memory or free_bytes()
    if total_bytes > limit:
        kind_of_limit = "allowed" if options.memory else "free"
        raise Error(
            f"{need}, but {limit / _GIB:.3g} GiB are {kind_of_limit}: "
            f"use -n {int(limit // worker_bytes)} or fewer, a smaller batch, or a larger --memory"
        )
    print(f"{need} of memory.")
