"""The tables of a sweep, with a row for each algorithm and a column for each worker count."""

from __future__ import annotations

import itertools
import math
from typing import Hashable, NamedTuple, Sequence

from chorale.results.cells import Cell, error_text, rounded_up
from chorale.results.networks import Network

WIDTH = 100  # of the terminal, in characters
GAP = "  "  # before each column
CORNER = ("parallel efficiency, %", "workers")  # the two headings of the algorithms' column
ERROR_HEAD = "error, %"
MODE_TITLES = {"emulated": "Emulated hosts with real sockets", "peers": "Among emulated peers"}


class Column(NamedTuple):
    group: str  # the heading that the columns of one network share
    head: str
    fields: list[str]


class Table(NamedTuple):
    caption: str
    networks: list[Network]
    columns: list[Column]  # The first has the algorithms.

    @property
    def groups(self) -> list[tuple[str, list[Column]]]:
        labels, *others = self.columns
        runs = itertools.groupby(others, key=lambda column: column.group)
        return [(labels.group, [labels]), *((group, list(columns)) for group, columns in runs)]

    @property
    def lines(self) -> list[tuple[str, ...]]:
        return list(zip(*(column.fields for column in self.columns)))


def time_text(milliseconds: float, error: float = math.nan) -> str:
    """Give a time about three digits."""
    if math.isnan(milliseconds):
        return "-"
    decimals = 0 if milliseconds >= 100 else 1 if milliseconds >= 10 else 2
    interval = f" ± {rounded_up(error, decimals)}" if error > 0 else ""
    return f"{milliseconds:.{decimals}f}{interval}"


def _efficiency_text(cell: Cell | None, decimals: int) -> str:
    if cell is None:
        return "-"
    return cell.percent(decimals) + cell.mark if cell.ok else cell.row["status"]


def cells_at(network: Network, workers: int, specs: Sequence[str]) -> list[Cell | None]:
    cells = {place.cell.spec: place.cell for place in network.rankings.get(workers, ())}
    return [cells.get(spec) for spec in specs]


def _step_columns(group: str, cells: list[Cell | None]) -> list[Column]:
    steps = [time_text(cell.step, cell.step_error) if cell else "-" for cell in cells]
    columns = [Column(group, "step, ms", steps)]
    if any(cell and cell.predicted > 0 for cell in cells):
        predictions = [time_text(cell.predicted) if cell else "-" for cell in cells]
        columns.append(Column(group, "simulated, ms", predictions))
    return columns


def _error_columns(group: str, cells: list[Cell | None]) -> list[Column]:
    errors = [cell.sum_error if cell else 0.0 for cell in cells]
    fields = [error_text(error) if error > 0 else "-" for error in errors]
    return [Column(group, ERROR_HEAD, fields)] if any(error > 0 for error in errors) else []


def table_of(
    alike: list[Network],
    caption: str = "",
    decimals: int = 0,
    only_largest: bool = False,
    workloads: Sequence[str] = (),
) -> Table:
    """The last network orders the rows, and gets its largest count's rounding errors.

    A single network also gets that count's step times. `workloads` has a heading for each network.
    """
    labels: dict[str, str] = {}
    for network in reversed(alike):
        for spec, label in network.labels.items():
            labels.setdefault(spec, label)
    specs = list(labels)
    columns = [Column(*CORNER, list(labels.values()))]
    for network, workload in itertools.zip_longest(alike, workloads):
        group = ", ".join(filter(None, [workload, network.where, network.layout]))
        counts = [max(network.rankings)] if only_largest else list(network.rankings)
        for count in counts:
            fields = [_efficiency_text(cell, decimals) for cell in cells_at(network, count, specs)]
            columns.append(Column(network.where if only_largest else group, str(count), fields))
        if len(alike) == 1:
            columns += _step_columns(group, cells_at(network, counts[-1], specs))
    last = alike[-1]
    columns += _error_columns(columns[-1].group, cells_at(last, max(last.rankings), specs))
    return Table(caption, alike, columns)


def tables_of(found: Sequence[Network], decimals: int = 0) -> list[Table]:
    """Networks that differ only in their links and nodes share a table."""
    groups: dict[Hashable, list[Network]] = {}
    for network in found:
        groups.setdefault((network.name, network.conditions_but_link), []).append(network)
    briefs = [(alike[0].heading, alike[0].short_workload) for alike in groups.values()]
    tables = []
    for alike, brief in zip(groups.values(), briefs):
        first = alike[0]
        needs_details = briefs.count(brief) > 1
        workload = first.setup if needs_details else first.short_workload
        caption = f"{MODE_TITLES.get(first.mode, first.mode.capitalize())}: {workload}"
        tables.append(table_of(alike, caption, decimals))
    return tables


def _joined(tables: list[Table], decimals: int) -> Table:
    """The caption keeps what all workloads share, and each network's heading gets the rest."""
    phrases = [table.caption.partition(": ")[2].split(", ") for table in tables]
    shared = [phrase for phrase in phrases[0] if all(phrase in other for other in phrases)]
    workloads = [
        ", ".join(phrase for phrase in own if phrase not in shared)
        for table, own in zip(tables, phrases)
        for _ in table.networks
    ]
    title = tables[0].caption.partition(": ")[0]
    caption = f"{title}: {', '.join(shared)}" if shared else title
    alike = [network for table in tables for network in table.networks]
    return table_of(alike, caption, decimals, workloads=workloads)


def by_mode(found: Sequence[Network], decimals: int = 0) -> list[Table]:
    """Like tables_of(), but all workloads of a mode share a table."""
    groups: dict[Hashable, list[Table]] = {}
    for table in tables_of(found, decimals):
        groups.setdefault((table.networks[0].name, table.networks[0].mode), []).append(table)
    return [own[0] if len(own) == 1 else _joined(own, decimals) for own in groups.values()]


# ---- the terminal ----


def _block(columns: list[Column]) -> list[str]:
    """Return the lines of one group's columns, all of one length."""
    padded = []
    for column in columns:
        texts = [column.head, *column.fields]
        padded.append([text.rjust(max(map(len, texts))) for text in texts])
    lines = [columns[0].group, *(GAP.join(fields) for fields in zip(*padded))]
    return [line.rjust(max(map(len, lines))) for line in lines]


def _side_by_side(table: Table) -> list[str]:
    (title, (labels, *_)), *groups = table.groups
    names = [title, labels.head, *labels.fields]
    first = [name.ljust(max(map(len, names))) for name in names]
    blocks = [_block(columns) for _, columns in groups]
    return [(GAP + GAP.join(parts)).rstrip() for parts in zip(first, *blocks)]


def fits(table: Table, characters: float = WIDTH) -> bool:
    return max(map(len, _side_by_side(table))) <= characters


def parts_of(table: Table, characters: float = WIDTH) -> list[Table]:
    """Split the columns among tables of this width."""
    labels, *columns = table.columns
    parts: list[list[Column]] = []
    for column in columns:
        if parts and fits(table._replace(columns=[*parts[-1], column]), characters):
            parts[-1].append(column)
        else:
            parts.append([labels, column])
    return [table._replace(columns=part) for part in parts]


def _with_one_heading(table: Table) -> Table:
    """If several networks have one and the same worker count, name it once, in the corner."""
    labels, *columns = table.columns
    counts = {column.head for column in columns} - {ERROR_HEAD}
    if len(table.networks) == 1 or len(counts) > 1:
        return table
    renamed = [Column("", f"efficiency of {counts.pop()} workers, %", labels.fields)]
    for column in columns:
        head = column.head if column.head == ERROR_HEAD else column.group
        renamed.append(Column("", head, column.fields))
    return table._replace(columns=renamed)


def aligned(table: Table) -> list[str]:
    """Return the lines without the caption. Columns that do not fit continue below."""
    parts = parts_of(_with_one_heading(table))
    return [line for part in parts for line in _side_by_side(part) if line]
