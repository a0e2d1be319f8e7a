"""The cells that a sweep has planned, but for which it has no row yet.

A sweep lists them under `pending` in provenance.json before it runs them. Each entry has those
columns of its future row that say to which network it belongs. Releases up to 0.5.0 list none.
"""

from __future__ import annotations

from typing import Any, Mapping

from chorale.results import networks, released, runs
from chorale.results.cells import Row

COLUMNS = (
    *("key", "allreduce", "kind", "wire", "workers"),
    *("mode", "link", "platform", "device", "batch", "scaling"),
)
UNKNOWN = "unknown"  # In a key from a login node, this stands for a fact that only the nodes know.


def entry_of(row: Mapping[str, Any]) -> Row:
    """Return the entry for a cell, from the fields that are known before it runs."""
    return {name: runs.stored_text(row.get(name, "")) for name in (*COLUMNS, "entry_options")}


def _is_valid(entry: Any) -> bool:
    has_columns = isinstance(entry, dict) and all(
        isinstance(entry.get(column), str) for column in COLUMNS
    )
    return has_columns and entry["mode"] in runs.MODES and entry["workers"].isdecimal()


def _is_result(row: Row, entry: Row) -> bool:
    if (row["allreduce"], row["workers"]) != (entry["allreduce"], entry["workers"]):
        return False
    found = released.settings_of(row["key"])
    wanted = released.settings_of(entry["key"])
    agree = all(value in (UNKNOWN, found.get(name)) for name, value in wanted.items())
    return agree and found.keys() == wanted.keys()


def of_table(table: str, rows: list[Row]) -> list[networks.Network]:
    """Return the networks of the pending cells of a runs.csv that has these rows.

    A sweep that was killed has added rows since it wrote its list.
    """
    entries = runs.provenance(table).get("pending")
    if not isinstance(entries, list):
        return []
    empty_row = dict.fromkeys(runs.COLUMNS, "")
    return networks.group(
        {**empty_row, **entry_of(entry)}
        for entry in filter(_is_valid, entries)
        if not any(_is_result(row, entry) for row in rows)
    )
