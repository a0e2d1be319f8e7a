"""Counts what one worker's run has really done. stepping/_summary.py reports it."""

from __future__ import annotations

import array
import collections
import contextlib
from typing import Iterator, NamedTuple

import chorale

from ..._bindings import _traffic
from ._record import Call


class Average(NamedTuple):
    """An allreduce of the workers' models, for a read by any of them."""

    step: int  # of the simulated run
    call: Call
    bytes_sent: int


class ReadTotals:
    """What the script's saves and evaluations have got."""

    def __init__(self) -> None:
        self.averages: list[Average] = []
        self.own_passes: set[str] = set()  # the lines of those that recur without a gradient
        self.model: str | None = None  # what saves get, if the workers have no common step


class Comparisons:
    """How the replicas have differed. None stands for something not measured."""

    def __init__(self) -> None:
        self.are_several = False
        self.differed: bool | None = None
        self.equal_at_end: bool | None = None
        self.differing_buffers: list[str] | None = None
        self.uneven_steps: int | None = None  # those in which their counts of passes differed

    def note_comparison(self, differ: bool) -> None:
        self.differed = bool(self.differed) or differ

    def note_last_comparison(self, differ: bool) -> None:
        self.equal_at_end = self.equal_at_end is not False and not differ

    def note_buffers(self, differing: list[str]) -> None:
        self.differing_buffers = list(dict.fromkeys([*(self.differing_buffers or []), *differing]))


class Tally:
    """The totals of all trainings of one session."""

    def __init__(self) -> None:
        self.methods: list[str] = []
        self.steps = 0  # those of all optimizers in this process
        self.position = 0  # the number of the latest step, which includes those before a resume
        self.exchanges = 0
        self.has_unseen_exchanges = False  # DDP, its hook or FSDP2 averages without chorale.
        self.message_bytes = 0  # sent by torch's isend(), or between sites
        self.backend_bytes = 0  # passed to torch's collectives, which do not tell what they send
        self.replicas = Comparisons()
        self.passes = 0  # the script's calls of backward()
        self.passes_before_steps = array.array("q")  # that count in each of the steps
        self.reads = ReadTotals()
        self.effects: collections.Counter[str] = collections.Counter()  # by the option's flag
        self._library_bytes: dict[chorale.Group, int] = {}  # each group's latest reading
        self._left_out_bytes = 0

    def add_group(self, group: chorale.Group) -> None:
        """Count what the group sends from now on, which includes the small messages of checks."""
        if group not in self._library_bytes:
            self._left_out_bytes += self._read(group)

    def bytes_sent(self) -> int:
        by_library = sum(map(self._read, list(self._library_bytes)))
        return by_library - self._left_out_bytes + self.message_bytes

    def _read(self, group: chorale.Group) -> int:
        with contextlib.suppress(chorale.Error):  # A closed group keeps its last reading.
            self._library_bytes[group] = _traffic.totals(group).bytes_sent
        return self._library_bytes.get(group, 0)

    @contextlib.contextmanager
    def left_out(self, group: chorale.Group) -> Iterator[None]:
        """Surround a transfer of the model that is no exchange of the method. It is collective."""
        self.add_group(group)
        group.barrier()  # The exchanges that are still running must count.
        before = self._read(group)
        backend_bytes = self.backend_bytes
        yield
        self._left_out_bytes += self._read(group) - before
        self.backend_bytes = backend_bytes
