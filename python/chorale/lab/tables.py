"""Selects rows of measurements, and formats Markdown tables. A row is a dictionary."""

from __future__ import annotations

import os
from typing import Any, Iterable, Sequence

from chorale._common import outputs
from chorale.results.rows import Row as Row
from chorale.results.rows import Rows as Rows
from chorale.results.rows import from_csv as from_csv
from chorale.results.rows import to_csv as to_csv
from chorale.results.rows import value_of as value_of


def write(path: str | os.PathLike[str], text: str) -> None:
    """Replace a file in one step, so that an interruption leaves no partial one."""
    outputs.replace(path, text.encode())


def where(rows: Rows, **wanted: Any) -> Rows:
    """Return the rows whose columns have the values of the keyword arguments."""

    def matches(row: Row) -> bool:
        return all(row.get(key) == value for key, value in wanted.items())

    return [row for row in rows if matches(row)]


def column(rows: Rows, key: str, **wanted: Any) -> list[Any]:
    """Return the column `key` of the rows that match the keyword arguments."""
    return [row[key] for row in where(rows, **wanted)]


def groups(rows: Rows, *keys: str) -> dict[Any, Rows]:
    """Split rows by a column's value, or by the tuple of several columns' values.

    The groups have the order of their first rows.
    """
    found: dict[Any, Rows] = {}
    for row in rows:
        values = tuple(row[key] for key in keys)
        label = values if len(keys) > 1 else values[0]
        found.setdefault(label, []).append(row)
    return found


def size_name(size: int) -> str:
    """Format a number of bytes as chorale's options accept it, such as 8, 64K or 16M."""
    for unit, unit_bytes in (("M", 1 << 20), ("K", 1 << 10)):
        if size % unit_bytes == 0:
            return f"{size // unit_bytes}{unit}"
    return str(size)


def markdown(
    head: Sequence[Any], rows: Iterable[Sequence[Any]], texts: int = 1, padded: bool = False
) -> str:
    """Format a table. Its first `texts` columns are aligned left, and the others right.

    A padded table has columns of equal width in every line, which suits a terminal.
    """
    titles = [_escaped(cell) for cell in head]
    rule = ["---" if index < texts else "---:" for index in range(len(head))]
    body = [[_escaped(cell) for cell in row] for row in rows]
    if padded:
        widths = [max(map(len, cells)) for cells in zip(titles, rule, *body)]
        titles = _padded(titles, widths, texts)
        rule = _padded(rule, widths, texts, fill="-")
        body = [_padded(cells, widths, texts) for cells in body]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [titles, rule, *body])


def _escaped(cell: Any) -> str:
    """Return a cell's text without the bars and line breaks that would end the cell."""
    return " ".join(str(cell).replace("|", r"\|").splitlines())


def _padded(cells: Sequence[str], widths: Sequence[int], texts: int, fill: str = " ") -> list[str]:
    padded = []
    for index, cell in enumerate(cells):
        if index < texts:
            padded.append(cell.ljust(widths[index], fill))
        else:
            padded.append(cell.rjust(widths[index], fill))
    return padded
