"""Watches the collectives that a script makes itself. They take simulated time, and asynchronous runs refuse them.

The simulator has no schedule for some, and times the nearest one: reduce as a broadcast, send as a broadcast to one
worker, gather and all-to-all as an allgather, and scatter as a reduce-scatter.
"""

import contextlib
import contextvars
import functools
import sys
from typing import Any, Callable, Iterator, List, Optional, Tuple

import torch.distributed as dist
from torch import Tensor
from torch._C import _distributed_c10d as c10d
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale

from .. import Error
from .._bindings import _library
from ..results import _record
from ..results._record import ALLGATHER, ALLREDUCE, BROADCAST, MIX, REDUCE_SCATTER
from . import _job
from ._patch import around

refused_by: Optional[str] = None  # the asynchronous method that is running
_listed: "contextvars.ContextVar[Optional[list]]" = contextvars.ContextVar("listed", default=None)

# name: the collective that times it, the argument that has its size, and whether that argument has all blocks
_CALLS = {
    **dict.fromkeys(["allreduce", "allreduce_coalesced"], (ALLREDUCE, 0, False)),
    **dict.fromkeys(["broadcast", "reduce", "send"], (BROADCAST, 0, False)),
    **dict.fromkeys(
        [
            "allgather",
            "allgather_coalesced",
            "_allgather_base",
            "all_gather_single",
            "gather",
            "allgather_into_tensor_coalesced",
            "all_gather_single_coalesced",
            "gather_single",
        ],
        (ALLGATHER, 1, False),
    ),
    **dict.fromkeys(["alltoall", "alltoall_base", "all_to_all_single"], (ALLGATHER, 1, True)),
    **dict.fromkeys(
        [
            "reduce_scatter",
            "_reduce_scatter_base",
            "reduce_scatter_single",
            "scatter",
            "reduce_scatter_tensor_coalesced",
            "reduce_scatter_single_coalesced",
        ],
        (REDUCE_SCATTER, 0, False),
    ),
    "barrier": (ALLREDUCE, None, False),
}


def _bytes(value: Any) -> int:
    if isinstance(value, Tensor):
        return value.numel() * value.element_size()
    return sum(map(_bytes, value)) if isinstance(value, (list, tuple)) else 0


@contextlib.contextmanager
def listed() -> Iterator[List[Tuple[str, _job.Ranks]]]:
    """Yield a list that receives the name and the ranks of this thread's collectives."""
    calls: List[Tuple[str, _job.Ranks]] = []
    token = _listed.set(calls)
    try:
        yield calls
    finally:
        _listed.reset(token)


def _check(name: str) -> None:
    if refused_by:
        trainer = " (Trainer: average_tokens_across_devices=False, logging_strategy='no')" * (
            "transformers" in sys.modules
        )
        raise Error(
            f"{refused_by}: the script calls {name} in its loop, but asynchronous workers make different numbers "
            f"of steps: remove the call{trainer}, or use fixed partners"
        )


def _note(name: str, group: Any, arguments: tuple) -> None:
    _check(name)
    (collective, index, whole), calls = _CALLS[name], _listed.get()
    if calls is not None:
        with contextlib.suppress(
            RuntimeError, ValueError
        ):  # A group's backend has no ranks of its own.
            calls.append((name, _job.ranks_of(group)))
    if not _record.current.simulates or group.size() == 1:
        return
    size = _bytes(arguments[index : index + 1]) if index is not None else 4
    size //= group.size() if whole else 1
    try:
        ranks = _job.ranks_of(group)
    except (RuntimeError, ValueError):  # torch does not know a group that the script built itself.
        ranks = tuple(range(group.size()))
    if name == "send" and len(arguments) > 1:
        ranks = ranks[group.rank()], ranks[arguments[1]]
    length = size if collective in (BROADCAST, ALLGATHER) else (size + 3) // 4
    _record.current.call(
        _record.Call(
            collective, None, _library.I32, length, len(ranks), max(1, _job.spacing(ranks))
        )
    )


def _note_library(name: str, size: int, arguments: tuple) -> None:
    """The arguments are those of chorale.h, after the group."""
    _check(name)
    spec = arguments[0].decode() if arguments and arguments[0] else None
    if name in ("allreduce", "reduce_scatter"):
        call = _record.Call(
            ALLREDUCE if name == "allreduce" else REDUCE_SCATTER,
            spec,
            arguments[4],
            arguments[3],
            size,
        )
    elif name in ("broadcast", "allgather"):
        call = _record.Call(
            BROADCAST if name == "broadcast" else ALLGATHER,
            spec,
            0,
            arguments[2 + (name == "allgather")],
            size,
        )
    elif name == "mix":
        call = _record.Call(MIX, spec, arguments[5], arguments[4], size, turn=arguments[1])
    else:
        call = _record.Call(ALLREDUCE, None, _library.I32, 1, size)
    _record.current.call(call)


def _watch(owner: type, name: str) -> None:
    original = getattr(owner, name)

    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        if name in _CALLS and not _record.current.waits:  # One call of a group may make another.
            _note(name, self, arguments)
        with _record.current.waiting(_record.IN_SCRIPT):
            return original(self, *arguments, **named)

    # pybind11 recognises a call of the base class by the frame's name. Without it, subclasses would recurse.
    call.__code__ = call.__code__.replace(co_name=name)
    setattr(owner, name, functools.wraps(original)(call))


@functools.lru_cache(maxsize=None)
def watch() -> None:
    from .. import torch as backend

    for owner in dist.ProcessGroup, backend.ProcessGroup, c10d.Work, backend.Work:
        for name in {*_CALLS, "wait"} & set(vars(owner)):
            _watch(owner, name)

    @around(chorale.Group, "_call")
    def library(
        original: Callable,
        group: chorale.Group,
        name: str,
        arguments: tuple,
        *rest: Any,
        **named: Any,
    ) -> Any:
        if not _record.current.waits and not _job.is_ours(group):
            _note_library(name, group.size, arguments)
        with _record.current.waiting(_record.IN_SCRIPT):
            return original(group, name, arguments, *rest, **named)

    @around(DDP, "_distributed_broadcast_coalesced")
    def buffers(
        original: Callable, model: DDP, tensors: list, *arguments: Any, **named: Any
    ) -> None:
        _note("broadcast", model.process_group, (tensors,))
        with _record.current.waiting(_record.IN_SCRIPT):
            original(model, tensors, *arguments, **named)
