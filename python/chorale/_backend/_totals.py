"""Prints what the backend has done when the process ends, unless a training has a summary.

The backend sees neither steps nor models, so its summary has only one line.
"""

from __future__ import annotations

import contextlib
import functools
import multiprocessing.util
import os
import sys
from typing import Any, Callable, Mapping

import chorale

from .._bindings import _exit, _traffic
from .._common.text import plural

_BEFORE_GROUPS_CLOSE = 110
_LAST = 0


class _Totals:
    def __init__(self) -> None:
        self.counts: Mapping[Any, int] = {}
        self.bytes_sent = 0
        self.at_exit = multiprocessing.util.Finalize(None, self._print, exitpriority=_LAST)

    def _print(self) -> None:
        collectives = sum(self.counts.values())
        if collectives == 0 or _exit.closer()._cause():
            return
        with contextlib.suppress(OSError, ValueError):  # The script may have closed the stream.
            sys.stderr.write(
                f"chorale: summary: the backend ran {plural(collectives, 'collective')}; "
                f"rank 0 sent {plural(self.bytes_sent, 'byte')} through libchorale\n"
            )


@functools.lru_cache(maxsize=None)
def _of_process(pid: int) -> _Totals:
    return _Totals()


def add_group(group: chorale.Group, counts: Mapping[Any, int]) -> Callable[[], object]:
    """Include a group of rank 0. Call the result if the group closes before the process ends."""
    totals = _of_process(os.getpid())
    totals.counts = counts  # the calls of all groups
    before = _traffic.totals(group).bytes_sent

    def add() -> None:
        with contextlib.suppress(chorale.Error):
            totals.bytes_sent += _traffic.totals(group).bytes_sent - before

    return multiprocessing.util.Finalize(None, add, exitpriority=_BEFORE_GROUPS_CLOSE)


def silence() -> None:
    _of_process(os.getpid()).at_exit.cancel()
