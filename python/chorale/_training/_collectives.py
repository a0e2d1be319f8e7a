"""Watches the collectives that a script makes itself.

They take simulated time, and asynchronous runs refuse them. The simulator has no schedule for some,
and times the nearest one: reduce as a broadcast, send as a broadcast to one worker, gather and
all-to-all as an allgather, and scatter as a reduce-scatter.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import sys
from typing import Any, Callable, Iterator, NamedTuple

import torch.distributed as dist
from torch import Tensor
from torch._C import _distributed_c10d as c10d
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale

from .. import Error
from .._backend._process_group import ProcessGroup
from .._backend._work import Work
from .._bindings import _library
from ..results import _record
from ..results._record import ALLGATHER, ALLREDUCE, BROADCAST, MIX, REDUCE_SCATTER
from . import _job
from ._patch import around

_ELEMENT_BYTES = 4  # The simulator times every reduction as one of int32.


class _Timing(NamedTuple):
    """How the simulator times one method of torch's ProcessGroup."""

    collective: int
    sized_by: int | None  # the index of the argument with the data; None stands for one element
    has_all_blocks: bool = False  # That argument has a block for each worker.


_ALLREDUCE = _Timing(ALLREDUCE, sized_by=0)
_BARRIER = _Timing(ALLREDUCE, sized_by=None)
_BROADCAST = _Timing(BROADCAST, sized_by=0)
_ALLGATHER = _Timing(ALLGATHER, sized_by=1)
_ALL_TO_ALL = _Timing(ALLGATHER, sized_by=1, has_all_blocks=True)
_REDUCE_SCATTER = _Timing(REDUCE_SCATTER, sized_by=0)

# No version of torch has all of these methods.
_TIMINGS = {
    "allreduce": _ALLREDUCE,
    "allreduce_coalesced": _ALLREDUCE,
    "barrier": _BARRIER,
    "broadcast": _BROADCAST,
    "reduce": _BROADCAST,
    "send": _BROADCAST,
    "allgather": _ALLGATHER,
    "allgather_coalesced": _ALLGATHER,
    "allgather_into_tensor_coalesced": _ALLGATHER,
    "_allgather_base": _ALLGATHER,
    "all_gather_single": _ALLGATHER,
    "all_gather_single_coalesced": _ALLGATHER,
    "gather": _ALLGATHER,
    "gather_single": _ALLGATHER,
    "alltoall": _ALL_TO_ALL,
    "alltoall_base": _ALL_TO_ALL,
    "all_to_all_single": _ALL_TO_ALL,
    "reduce_scatter": _REDUCE_SCATTER,
    "reduce_scatter_tensor_coalesced": _REDUCE_SCATTER,
    "_reduce_scatter_base": _REDUCE_SCATTER,
    "reduce_scatter_single": _REDUCE_SCATTER,
    "reduce_scatter_single_coalesced": _REDUCE_SCATTER,
    "scatter": _REDUCE_SCATTER,
}


class ListedCall(NamedTuple):
    """One call of a method of ProcessGroup."""

    name: str
    ranks: _job.Ranks

    @property
    def is_allreduce(self) -> bool:
        return _TIMINGS[self.name] == _ALLREDUCE


refused_by: str | None = None  # the asynchronous method that is running
_listed: contextvars.ContextVar[list[ListedCall] | None]
_listed = contextvars.ContextVar("listed", default=None)


@contextlib.contextmanager
def listed() -> Iterator[list[ListedCall]]:
    """Yield a list that receives this thread's collectives. An outer list does not get them."""
    calls: list[ListedCall] = []
    token = _listed.set(calls)
    try:
        yield calls
    finally:
        _listed.reset(token)


def _refuse_if_asynchronous(name: str) -> None:
    if not refused_by:
        return
    cure = "remove the call"
    if "transformers" in sys.modules:
        cure += " (Trainer: average_tokens_across_devices=False, logging_strategy='no')"
    raise Error(
        f"{refused_by}: the script calls {name} in its loop, but asynchronous workers make "
        f"different numbers of steps: {cure}, or use fixed partners"
    )


# ---- torch's collectives ----


def _bytes_in(value: Any) -> int:
    if isinstance(value, Tensor):
        return value.numel() * value.element_size()
    if isinstance(value, (list, tuple)):
        return sum(_bytes_in(part) for part in value)
    return 0


def _known_ranks(group: Any) -> _job.Ranks | None:
    """Return None for a group's backend, and for a group that the script built itself."""
    try:
        return _job.ranks_of(group)
    except (RuntimeError, ValueError):
        return None


def _simulated_length(timing: _Timing, group: Any, arguments: tuple) -> int:
    """Return the bytes of a call that only moves data, or the elements of a reduction."""
    if timing.sized_by is None:
        return 1
    # The slice is empty if the script has passed the data by keyword.
    size = _bytes_in(arguments[timing.sized_by : timing.sized_by + 1])
    if timing.has_all_blocks:
        size //= group.size()
    if timing.collective in (BROADCAST, ALLGATHER):
        return size
    return (size + _ELEMENT_BYTES - 1) // _ELEMENT_BYTES


def _simulate_torch_call(name: str, group: Any, arguments: tuple) -> None:
    timing = _TIMINGS[name]
    ranks = _known_ranks(group)
    if ranks is None:
        ranks = tuple(range(group.size()))
    if name == "send" and len(arguments) > 1:
        receiver = arguments[1]
        ranks = (ranks[group.rank()], ranks[receiver])
    call = _record.Call(
        collective=timing.collective,
        spec=None,
        dtype=_library.I32,
        length=_simulated_length(timing, group, arguments),
        workers=len(ranks),
        spacing=max(1, _job.spacing(ranks)),
    )
    _record.current.call(call)


def _note_torch_call(name: str, group: Any, arguments: tuple) -> None:
    _refuse_if_asynchronous(name)
    calls = _listed.get()
    if calls is not None:
        ranks = _known_ranks(group)
        if ranks is not None:
            calls.append(ListedCall(name, ranks))
    if _record.current.simulates and group.size() > 1:
        _simulate_torch_call(name, group, arguments)


def _watch_method(owner: type, name: str) -> None:
    """Patch a collective of a process group, or the wait() of a work."""
    original = getattr(owner, name)
    is_collective = name in _TIMINGS

    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        # One call of a group may make another, which then runs within waiting().
        if is_collective and not _record.current.waits:
            _note_torch_call(name, self, arguments)
        with _record.current.waiting(_record.IN_SCRIPT):
            return original(self, *arguments, **named)

    # pybind11 recognises a call of the base class by the frame's name. Without that name,
    # subclasses would recurse.
    call.__code__ = call.__code__.replace(co_name=name)
    setattr(owner, name, functools.wraps(original)(call))


def _broadcast_buffers(
    original: Callable, model: DDP, tensors: list, *arguments: Any, **named: Any
) -> None:
    """DDP broadcasts its buffers from C++, past the patches of ProcessGroup."""
    _note_torch_call("broadcast", model.process_group, (tensors,))
    with _record.current.waiting(_record.IN_SCRIPT):
        original(model, tensors, *arguments, **named)


# ---- the collectives of a chorale.Group ----


def _describe_library_call(name: str, workers: int, arguments: tuple) -> _record.Call:
    """The arguments are those of chorale.h, after the group."""
    spec = arguments[0].decode() if arguments and arguments[0] else None
    if name in ("allreduce", "reduce_scatter"):
        count, dtype = arguments[3:5]
        collective = ALLREDUCE if name == "allreduce" else REDUCE_SCATTER
        return _record.Call(collective, spec, dtype, count, workers)
    if name == "broadcast":
        return _record.Call(BROADCAST, spec, dtype=0, length=arguments[2], workers=workers)
    if name == "allgather":
        return _record.Call(ALLGATHER, spec, dtype=0, length=arguments[3], workers=workers)
    if name == "mix":
        count, dtype = arguments[4:6]
        return _record.Call(MIX, spec, dtype, count, workers, turn=arguments[1])
    # Any other call is timed as a barrier.
    return _record.Call(ALLREDUCE, None, _library.I32, length=1, workers=workers)


def _call_library(
    original: Callable, group: chorale.Group, name: str, arguments: tuple, *rest: Any, **named: Any
) -> Any:
    if not _record.current.waits and not _job.is_ours(group):
        _refuse_if_asynchronous(name)
        _record.current.call(_describe_library_call(name, group.size, arguments))
    with _record.current.waiting(_record.IN_SCRIPT):
        return original(group, name, arguments, *rest, **named)


@functools.lru_cache(maxsize=None)
def watch() -> None:
    """Install the patches. Further calls do nothing."""
    for owner in (dist.ProcessGroup, ProcessGroup, c10d.Work, Work):
        for name in (*_TIMINGS, "wait"):
            if name in vars(owner):
                _watch_method(owner, name)
    around(chorale.Group, "_call")(_call_library)
    around(DDP, "_distributed_broadcast_coalesced")(_broadcast_buffers)
