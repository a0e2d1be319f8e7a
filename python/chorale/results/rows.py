"""Rows of measurements as CSV text. A row is a dictionary from column names to values.

A leading line `# column: value` gives that value to all rows.
"""

from __future__ import annotations

import csv
import io
from typing import Any, Dict, List

from . import spreadsheet

Row = Dict[str, Any]
Rows = List[Row]


def value_of(text: str) -> Any:
    """Return a cell's number, or else its text.

    A number must print as the same text, so that a hash such as 12e4567 stays text.
    """
    for kind in int, float:
        try:
            number = kind(text)
        except ValueError:
            continue
        if str(number) == text:
            return number
    return spreadsheet.unprotect(text)


def from_csv(text: str) -> Rows:
    """Parse rows. Cells beyond the last column are dropped, and missing cells are empty."""
    lines = text.splitlines(keepends=True)
    shared = {}
    while lines and lines[0].startswith("#"):
        key, _, value = lines.pop(0)[1:].partition(":")
        shared[key.strip()] = value.strip()
    rows = []
    for cells in csv.DictReader(lines, restval=""):
        row = {**shared, **cells}
        rows.append({key: value_of(value) for key, value in row.items() if key is not None})
    return rows


def _protected(value: Any) -> Any:
    """Keep a spreadsheet from running a text as a formula. The text of a number stays as it is."""
    if isinstance(value, str) and isinstance(value_of(value), str):
        return spreadsheet.protect(value)
    return value


def _constant_columns(rows: Rows, names: list[str]) -> dict[str, str]:
    """Return the columns that can become leading lines, each with its only value."""
    constant = {}
    for name in names:
        text, *other_texts = {str(row.get(name, "")) for row in rows}
        survives_parsing = text == " ".join(text.split())
        if not other_texts and survives_parsing:
            constant[name] = text
    return constant


def to_csv(rows: Rows, compact: bool = False) -> str:
    """Format rows. In the compact form, a column that never changes becomes a leading line."""
    rows = [{key: _protected(value) for key, value in row.items()} for row in rows]
    names = list(dict.fromkeys(key for row in rows for key in row))
    # The last column always stays, so that each row keeps a line.
    shared = _constant_columns(rows, names[:-1]) if compact else {}
    text = io.StringIO()
    for name, value in shared.items():
        text.write(f"# {name}: {value}".rstrip() + "\n")
    columns = [name for name in names if name not in shared]
    writer = csv.DictWriter(text, columns, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()
