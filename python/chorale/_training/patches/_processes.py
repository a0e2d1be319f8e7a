"""The patches that concern the start and the end of a script's workers."""

from __future__ import annotations

import functools
import sys
from typing import Any, Callable

import torch.distributed as dist

from ... import Error, _patches
from .. import _session
from ..context._background import EXIT_WAIT_S
from ..context._record import IN_METHOD


def _destroy_process_group(original: Callable, *arguments: Any, **named: Any) -> Any:
    # A script that fails must not wait long for workers that may be waiting for it.
    handles_exception = sys.exc_info()[1] is not None
    session = _session.current()
    with session.context.record.waiting(IN_METHOD):
        session.context.backgrounds.drain(EXIT_WAIT_S if handles_exception else None)
    group = arguments[0] if arguments else named.get("group")
    ends_store = group is None or group is dist.group.WORLD
    if ends_store and not handles_exception:
        session.compare_last_weights()
    return original(*arguments, **named)


@functools.lru_cache(maxsize=None)
def install_draining() -> None:
    """Let destroy_process_group() wait for the running exchanges, which still need their groups."""
    _patches.around("distributed.destroy_process_group", _destroy_process_group)


def _spawn(original: Callable, *arguments: Any, **named: Any) -> Any:
    takeover = _session.current().takeover
    if takeover is None:
        return original(*arguments, **named)
    raise Error(
        f"{takeover.spec}: the script starts its own workers by mp.spawn, so the method "
        "would never take effect: let it read RANK and WORLD_SIZE instead",
        "script",
    )


@functools.lru_cache(maxsize=None)
def install_spawn_refusal() -> None:
    """A spawned process has none of the launcher's patches."""
    _patches.around("multiprocessing.spawn", _spawn)
