"""Watches the collectives that a script makes itself, by torch or by a chorale.Group of its own.

Three things can happen to such a call, in this order:

1. It is refused while an asynchronous method runs (context/_collectives.py).
2. It is listed while an optimizer updates (the same module).
3. On a simulated worker it takes simulated time, which _call_timings.py describes.

The call is then counted, and runs as usual. Calls of a chorale.Group are never listed.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

import torch.distributed as dist
from torch._C import _distributed_c10d as c10d
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale

from ... import _patches
from ..._backend._process_group import ProcessGroup
from ..._backend._work import Work
from .. import _session
from ..context import _background, _record
from ..context._collectives import ListedCall, uncounted
from ..context._context import Context
from ..context._ranks import Ranks, ranks_of
from . import _call_timings


def _is_accounted_for(context: Context) -> bool:
    """Return whether a simulated worker is within a call whose time is handled elsewhere.

    That is a watched call that makes another, or an exchange of chorale's own. A real worker does
    not track this, and always gets False. There such inner calls are checked and listed too, so
    the users of listed() must not count calls, and must not exchange within it.
    """
    return context.record.waits > 0


def _known_ranks(group: Any) -> Ranks | None:
    """Return None for a group's backend, and for a group that the script built itself."""
    try:
        return ranks_of(group)
    except (RuntimeError, ValueError):
        return None


def _list_call(context: Context, name: str, group: Any) -> None:
    calls = context.collectives.open_list()
    if calls is None:
        return
    ranks = _known_ranks(group)
    if ranks is not None:
        calls.append(ListedCall(name, ranks))


def _note_torch_call(
    context: Context, name: str, group: Any, arguments: tuple, named: dict[str, Any]
) -> None:
    context.collectives.check_allowed(name)
    _list_call(context, name, group)
    if not context.record.simulates or group.size() == 1:
        return
    ranks = _known_ranks(group)
    if ranks is None:
        ranks = tuple(range(group.size()))
    context.record.call(_call_timings.of_torch(name, group, ranks, arguments, named))


def _complete_in_hook(name: str, work: Any) -> None:
    """Let a simulated worker run the callbacks of a communication hook in the script's thread.

    A hook such as PowerSGD's makes further calls in the callbacks of a work's future. In the
    backend's thread, those would race with the record. A send may need a later receive of its peer.
    """
    if work is not None and name != "send":
        work.wait()


def _watch_method(owner: type, name: str, is_collective: bool) -> None:
    """Keep a method's time out of the pass, and note its calls if it is a collective.

    The wrapper adds a frame between the method and its caller. Before torch 2.14, the backend's
    ProcessGroup examines its caller's frame, so _backend/_callers.py skips this module by its name.
    """
    original = getattr(owner, name)

    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        if _background.is_inside():  # The record belongs to the script's thread.
            return original(self, *arguments, **named)
        context = _session.current().context
        if is_collective and not _is_accounted_for(context):
            _note_torch_call(context, name, self, arguments, named)
        if is_collective:
            context.collectives.count(_call_timings.input_bytes(name, arguments, named))
        with context.record.waiting(_record.IN_SCRIPT), uncounted:
            work = original(self, *arguments, **named)
            if is_collective and context.record.is_in_bucket:
                _complete_in_hook(name, work)
            return work

    # pybind11 recognises a call of the base class by the frame's name. Without that name,
    # subclasses would recurse.
    call.__code__ = call.__code__.replace(co_name=name)
    label = f"ProcessGroup.{name}" if is_collective else f"Work.{name}"
    _patches.replace(label, functools.wraps(original)(call), owner)


def _broadcast_buffers(
    original: Callable, model: DDP, tensors: list, *arguments: Any, **named: Any
) -> None:
    """DDP broadcasts its buffers from C++, past the patches of ProcessGroup."""
    context = _session.current().context
    _note_torch_call(context, "broadcast", model.process_group, (tensors,), named={})
    with context.record.waiting(_record.IN_SCRIPT), uncounted:
        original(model, tensors, *arguments, **named)


def _call_library(
    original: Callable, group: chorale.Group, name: str, arguments: tuple, *rest: Any, **named: Any
) -> Any:
    """All collectives of a chorale.Group pass through its _call()."""
    if _background.is_inside():
        return original(group, name, arguments, *rest, **named)
    context = _session.current().context
    is_scripts = not context.groups.has(group)
    if is_scripts and not _is_accounted_for(context):
        context.collectives.check_allowed(name)
        call = _call_timings.of_library(name, group.size, arguments)
        context.record.call(call)
        context.collectives.count(_call_timings.library_input_bytes(name, call))
    with context.record.waiting(_record.IN_SCRIPT if is_scripts else _record.IN_METHOD):
        return original(group, name, arguments, *rest, **named)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches. Further calls do nothing."""
    # Only a class's own methods are patched, so that an inherited one is not wrapped twice.
    for group_class in (dist.ProcessGroup, ProcessGroup):
        for name in _call_timings.TORCH_METHODS:
            if name in vars(group_class):
                _watch_method(group_class, name, is_collective=True)
    for work_class in (c10d.Work, Work):
        if "wait" in vars(work_class):
            _watch_method(work_class, "wait", is_collective=False)
    watched_call = _patches.wrapped(chorale.Group._call, _call_library)
    chorale.Group._call = watched_call  # type: ignore[method-assign]
    _patches.around_if_present(
        "DistributedDataParallel._distributed_broadcast_coalesced", _broadcast_buffers
    )
