"""Rows of measurements: their CSV files, their selection, and Markdown tables. A row is a dictionary."""

from __future__ import annotations

import os
from typing import Any, Iterable, Sequence

from chorale.results import runs
from chorale.results.rows import Row as Row
from chorale.results.rows import Rows as Rows
from chorale.results.rows import from_csv as from_csv
from chorale.results.rows import to_csv as to_csv
from chorale.results.rows import value_of as value_of


def write(path: str | os.PathLike[str], text: str) -> None:
    """Replace a file in one step, so that an interruption leaves no partial one."""
    runs.write(path, text.encode())


def where(rows: Rows, **wanted: Any) -> Rows:
    return [row for row in rows if all(row.get(key) == value for key, value in wanted.items())]


def column(rows: Rows, key: str, **wanted: Any) -> list[Any]:
    return [row[key] for row in where(rows, **wanted)]


def groups(rows: Rows, *keys: str) -> dict[Any, Rows]:
    """Split rows by a column's value, or by the tuple of several, in the order of their first appearance."""
    found: dict[Any, Rows] = {}
    for row in rows:
        found.setdefault(tuple(row[key] for key in keys) if keys[1:] else row[keys[0]], []).append(
            row
        )
    return found


def size_name(size: int) -> str:
    """Spell bytes as options do, as in 8, 64K or 16M."""
    return next(
        (
            f"{size >> shift}{unit}"
            for shift, unit in ((20, "M"), (10, "K"))
            if size % (1 << shift) == 0
        ),
        str(size),
    )


def markdown(
    head: Sequence[Any], rows: Iterable[Sequence[Any]], texts: int = 1, padded: bool = False
) -> str:
    """Format a table. Its first `texts` columns are aligned left, and the others right. A padded one suits a terminal."""
    sides = ["---" if index < texts else "---:" for index in range(len(head))]
    lines = [
        [" ".join(str(cell).replace("|", r"\|").splitlines()) for cell in row]
        for row in [head, sides, *rows]
    ]
    if padded:
        widths = [max(map(len, cells)) for cells in zip(*lines)]
        lines = [
            [
                f"{cell:{'-' * (line is lines[1])}{'<>'[index >= texts]}{widths[index]}}"
                for index, cell in enumerate(line)
            ]
            for line in lines
        ]
    return "".join("| " + " | ".join(line) + " |\n" for line in lines)
