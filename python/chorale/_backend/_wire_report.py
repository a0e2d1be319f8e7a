"""Stops a run whose vectors leave a wire format's range, and counts the lost values.

Each worker reports its own counts, so a report needs no communication and never waits.
"""

from __future__ import annotations

import collections
import gc
import math
import multiprocessing.util
import sys
import threading

import torch
from torch import Tensor

import chorale

from .._bindings import _traffic
from .._bindings._traffic import Traffic
from .._common import spec
from .._common.faults import Rule
from ._memory import print_once

# Finalizers with a higher priority run first, and _bindings/_exit.py closes the groups at 100.
_BEFORE_GROUPS_CLOSE = 110
LEAST_F16 = 2.0**-20  # f16 has at most 4 bits for smaller values.
_NARROWED_TYPES = (torch.float32, torch.bfloat16)
_LOST_IN_A_ROW = 4
_MOST_INSPECTIONS = 16  # of a vector that has only zeros


def _has_loss_scaler() -> bool:
    kind = getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler
    # isinstance() would run the code of proxy objects.
    return any(issubclass(type(each), kind) and each.is_enabled() for each in gc.get_objects())


class WireReport:
    """Checks a group's vectors, and prints the totals at its end. It is thread-safe.

    `wire` is the format's name for the messages, and `rank` is this worker's rank in the job.
    `is_groups` is false for a method's own format, such as CHOCO's, which the group does not have.
    Call finish() before the group closes. The end of the process does that for an open group.
    """

    def __init__(self, group: chorale.Group, wire: str, rank: int, is_groups: bool = True) -> None:
        self.wire = wire
        self._group = group
        self._before = _traffic.totals(group)  # Another format may have lost these.
        self._subject = f"rank {rank}: the wire format {wire}"
        self._lock = threading.Lock()
        self._by_library = Traffic()  # the latest reading
        self._by_torch = Traffic()
        self._has_overflowed = False
        self._has_lost_vector = False
        self._is_f16 = spec.parse(wire)[0] == "f16" and group.size > 1
        self.sent_wire = "f32" if is_groups and _traffic.stays_within_node(group, wire) else wire
        if group.rank == 0 and self.sent_wire != wire:
            cause = f"{wire} encodes only between nodes, so the workers of this one send f32"
            print_once(f"{cause}: to try it here, give them different values of CHORALE_NODE")
        # Both count for each length of a vector.
        self._inspections: collections.Counter[int] = collections.Counter()
        self._losses: collections.Counter[int] = collections.Counter()
        # Unlike atexit, this also runs at the end of a process of multiprocessing. It runs once.
        self._finalizer = multiprocessing.util.Finalize(
            None, self._print_totals, exitpriority=_BEFORE_GROUPS_CLOSE
        )

    def add(self, counts: Traffic) -> None:
        """Add the counts of messages that torch has sent, which the library does not see."""
        with self._lock:
            self._by_torch = _sum(self._by_torch, counts)

    def totals(self) -> Traffic:
        """Return the library's counts plus the added ones. A closed group keeps its last counts."""
        with self._lock:
            try:
                self._by_library = _difference(_traffic.totals(self._group), self._before)
            except chorale.Error as error:
                is_closed = error.status == "usage"
                if not is_closed:
                    raise
            return _sum(self._by_library, self._by_torch)

    def inspect(self, vector: Tensor) -> None:
        """Let check() fail if f16 loses this vector from the start. Call this before it is sent.

        A vector that shrinks only later may have converged. So only the first calls read it.
        """
        length = vector.numel()
        if not self._is_f16 or length == 0 or self._inspections[length] >= _MOST_INSPECTIONS:
            return
        self._inspections[length] += 1
        largest = float(vector.abs().max()) if vector.dtype in _NARROWED_TYPES else math.inf
        if not largest < LEAST_F16:
            self._inspections[length] = _MOST_INSPECTIONS
        elif largest > 0:
            self._losses[length] += 1
            self._has_lost_vector |= self._losses[length] == _LOST_IN_A_ROW

    def check(self, may_be_scaled: bool = False) -> None:
        """Raise Error for a lost vector or the first overflow. Call this after a collective.

        If the vectors `may_be_scaled` by a GradScaler, that skips the step and lowers its scale.
        """
        if self._has_lost_vector:
            self._has_lost_vector = False
            self._stop(
                f"flushes whole vectors to zero, with values below {LEAST_F16:.0e}: "
                "scale the loss up, or use bf16"
            )
        overflows = self.totals().infinite
        with self._lock:
            if overflows == 0 or self._has_overflowed:
                return
            self._has_overflowed = True
        if not (may_be_scaled and _has_loss_scaler()):
            self._stop(
                f"overflowed: {overflows} finite values became infinite: "
                "scale the loss down, or use a type and format of a wider range, such as bf16"
            )

    def _stop(self, text: str) -> None:
        if not Rule.IN_RANGE.is_allowed():
            raise chorale.Error(Rule.IN_RANGE.explained(f"{self._subject} {text}"), "format")
        sys.stderr.write(f"chorale: {self._subject} {text}\n")

    def finish(self) -> None:
        """Print the totals, unless there is nothing to tell. Further calls do nothing."""
        self._finalizer()

    def _print_totals(self) -> None:
        totals = self.totals()
        # Some formats flush values on every worker, and one worker's line is enough to show that.
        speaks_for_group = self._group.rank == 0 and (totals.nan or totals.flushed)
        if totals.infinite or speaks_for_group:
            sys.stderr.write(
                f"chorale: {self._subject} in total: {totals.infinite} values overflowed, "
                f"{totals.nan} were NaN, and {totals.flushed} were flushed to zero\n"
            )


def _difference(later: Traffic, earlier: Traffic) -> Traffic:
    return Traffic(*(now - before for now, before in zip(later, earlier)))


def _sum(one: Traffic, other: Traffic) -> Traffic:
    return Traffic(
        bytes_sent=one.bytes_sent + other.bytes_sent,
        infinite=one.infinite + other.infinite,
        nan=one.nan + other.nan,
        flushed=one.flushed + other.flushed,
    )
