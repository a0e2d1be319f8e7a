"""Finds the rows that a sweep's cells already have, and the cells that still have to run."""

from __future__ import annotations

import dataclasses
import re
from typing import Any, Hashable, Mapping, Sequence

from chorale.results import released
from chorale.results.cells import has_copied_times

from ..grid import twins
from ..grid.cells import Cell, Row
from ..grid.describe import key_of
from ..grid.settings import Settings
from ..machines.cluster import UNKNOWN
from . import cell_rows

UNKNOWN_PART = re.compile(rf"(?<= )(?P<name>\w+)={UNKNOWN}(?= |$)")


def _without_build(key: str) -> dict[str, str]:
    parts = released.settings_of(key)
    parts.pop("program", None)
    return parts


class Work:
    """A sweep's settings and its table.

    Of several cells that would send the same messages, one runs and the others get copies of its
    row (see twins.py). missing() decides which one runs. So it must have seen a cell before rows(),
    shared() or share() can tell that it is a copy.
    """

    def __init__(self, settings: Settings, table: Any) -> None:
        self.settings = settings
        self.table = table  # rows.Rows, or in a dry run only its attribute `by_key`
        # The kinds of node whose rows count, or None for all. The answers of row() and missing()
        # depend on it, so a login node first sets it to Batch.kinds().
        self.kinds: set[str] | None = None
        self._sources: dict[Cell, Cell] = {}  # the cell that runs for each, which is mostly itself

    def row(self, cell: Cell) -> Row | None:
        """Return the cell's row. With --keep, a row from another build also counts."""
        key = key_of(self.settings, cell)
        may_differ = self.settings.options["keep"] or UNKNOWN_PART.search(key)
        if key in self.table.by_key or not may_differ:
            return self.table.by_key.get(key)
        name = (cell.spec, str(cell.workers))
        stored = self.table.by_key.values()
        near = [row for row in stored if (row["allreduce"], row["workers"]) == name]
        if UNKNOWN_PART.search(key) and self.kinds is not None:
            near = [row for row in near if row["processor"] in self.kinds]
        found = [row for row in near if self._is_result(row, cell)]
        return max(found, key=lambda row: (row["status"] != "failed", row["started"]), default=None)

    def _has_key(self, row: Mapping[str, str], key: str) -> bool:
        if self.settings.options["keep"]:
            return released.has_whole_key(row) and _without_build(row["key"]) == _without_build(key)
        return row["key"] == key

    def _is_result(self, row: Row, cell: Cell) -> bool:
        """A fact that only a cluster's nodes know matches any value."""
        facts = released.settings_of(row["key"])

        def fact(part: re.Match[str]) -> str:
            return f"{part['name']}={facts.get(part['name'])}"

        return self._has_key(row, UNKNOWN_PART.sub(fact, key_of(self.settings, cell)))

    def is_queued_as(self, queued: Mapping[str, str], cell: Cell) -> bool:
        """True if a batch job's future row is the cell's. With --keep, any build's row counts."""
        return self._has_key(queued, key_of(self.settings, cell))

    def rows(self, planned: Sequence[Cell]) -> list[Row]:
        """Return the existing rows of these cells, without the copied ones."""
        found = (self.row(cell) for cell in planned if not self.shared(cell))
        return [row for row in found if row is not None]

    def is_done(self, cell: Cell) -> bool:
        row = self.row(cell)
        if row is None or row["status"] == "failed":
            return False
        return not (row["doubt"] and self.settings.options["retry"])

    def missing(self, planned: Sequence[Cell]) -> list[Cell]:
        """Decide which of these cells get copies, and return those that have to run."""
        first: dict[Hashable, Cell] = {}
        for cell in planned:
            source = first.setdefault(self._messages(cell), cell)
            self._sources[cell] = cell if self._has_own_times(cell) else source
        return [cell for cell in planned if not self.shared(cell) and not self.is_done(cell)]

    def _has_own_times(self, cell: Cell) -> bool:
        row = self.row(cell)
        if row is None or cell.workers == 1:
            return False
        return self.is_done(cell) and not has_copied_times(row)

    def _messages(self, cell: Cell) -> Hashable:
        """Return something that is equal for cells that need only one run between them."""
        settings = self.settings
        if cell.workers == 1:
            return cell.baseline
        is_plain_schedule = settings.kind(cell) == "schedule" and not settings.options["wire"]
        if not cell.mode.trains or cell.mode.has_peers or not is_plain_schedule or cell.own:
            return cell
        if settings.forms.fault(cell.spec, settings.nodes(cell)):
            return cell
        sent = twins.messages(settings.program.path, cell.spec, settings.node_sizes(cell))
        all_but_algorithm = dataclasses.replace(cell, spec="")
        return (all_but_algorithm, sent) if sent else cell

    def shared(self, cell: Cell) -> bool:
        """True if the cell's result is copied from another cell."""
        return self._sources.get(cell, cell) != cell

    def share(self, source: Cell) -> None:
        """Copy a cell's result into the rows of the cells that it runs for."""
        result = self.row(source)
        if result is None:
            return
        for cell, its_source in self._sources.items():
            if its_source == source and cell != source:
                self.table.put(cell_rows.copied_row(self.settings, cell, result))
