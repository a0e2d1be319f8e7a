"""The interface through which this package's modules use the class Sweep of __main__.py.

They cannot import that class, because __main__.py imports them.
"""

from __future__ import annotations

from typing import Any, Dict, Protocol, Sequence

from .cells import Cell

Row = Dict[str, str]  # a row of runs.csv, by column


class Work(Protocol):
    """A sweep's settings and table, with the methods that fill the table.

    Of several cells that would send the same messages, one runs and the others get copies of its
    row (see twins.py). missing() and run() decide which one runs. So one of these two must have
    seen a cell before rows(), shared() or share() can tell that it is a copy.
    """

    settings: Any  # cells.Settings, which has no type annotations
    table: Any  # rows.Rows, or in a dry run only its attribute `by_key`
    # The kinds of node whose rows count, or None for all. The answers of row() and missing() depend
    # on it, so a login node first sets it to Batch.kinds().
    kinds: set[str] | None

    def row(self, cell: Cell) -> Row | None:
        """Return the cell's row, if it has one."""

    def rows(self, planned: Sequence[Cell]) -> list[Row]:
        """Return the existing rows of these cells, without the copied ones."""

    def missing(self, planned: Sequence[Cell]) -> list[Cell]:
        """Decide which of these cells get copies, and return those that have to run."""

    def run(self, planned: Sequence[Cell]) -> None:
        """Run the missing cells. A failed cell gets a row, but lost nodes raise Failure."""

    def shared(self, cell: Cell) -> bool:
        """True if the cell's result is copied from another cell."""

    def share(self, source: Cell) -> None:
        """Copy a cell's result into the rows of the cells that it runs for."""
