"""Rows of measurements: their CSV files, their selection, and Markdown tables. A row is a dictionary."""

from __future__ import annotations

import csv
import io
import os
from typing import Any, Dict, Iterable, List, Sequence

from chorale.results import runs, spreadsheet

Row = Dict[str, Any]
Rows = List[Row]


def write(path: str | os.PathLike[str], text: str) -> None:
    """Replace a file in one step, so that an interruption leaves no partial one."""
    runs.write(path, text.encode())


def value_of(text: str) -> Any:
    """Return a number only if it prints as the same text, so that a hash such as 12e4567 stays text."""
    for kind in int, float:
        try:
            if str(kind(text)) == text:
                return kind(text)
        except ValueError:
            pass
    return spreadsheet.unprotect(text)


def from_csv(text: str) -> Rows:
    """Parse rows. A leading line `# column: value` gives that value to all of them."""
    lines, shared = text.splitlines(keepends=True), {}
    while lines and lines[0].startswith("#"):
        key, _, value = lines.pop(0)[1:].partition(":")
        shared[key.strip()] = value.strip()
    rows = csv.DictReader(lines, restval="")
    return [
        {key: value_of(value) for key, value in {**shared, **row}.items() if key is not None}
        for row in rows
    ]


def to_csv(rows: Rows, compact: bool = False) -> str:
    """Format rows. In the compact form, a column that never changes becomes a leading line."""
    rows = [
        {
            key: spreadsheet.protect(value)
            if isinstance(value, str) and value_of(value) == spreadsheet.unprotect(value)
            else value
            for key, value in row.items()
        }
        for row in rows
    ]
    names = list(dict.fromkeys(key for row in rows for key in row))
    texts = {
        key: {str(row.get(key, "")) for row in rows} for key in names[:-1] if compact
    }  # The last column always stays.
    shared = {
        key: text
        for key, (text, *others) in texts.items()
        if not others and text == " ".join(text.split())
    }
    text = io.StringIO(
        "".join(f"# {key}: {value}".rstrip() + "\n" for key, value in shared.items())
    )
    text.seek(0, io.SEEK_END)
    writer = csv.DictWriter(
        text,
        [key for key in names if key not in shared],
        extrasaction="ignore",
        lineterminator="\n",
    )
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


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
