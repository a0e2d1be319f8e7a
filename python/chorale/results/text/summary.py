"""The end of a sweep's output: a short table for each network, the caveats, and the conclusion.

ranking.py has the full tables.
"""

from __future__ import annotations

import math
from typing import Sequence

from chorale.results import bandwidths, networks
from chorale.results.cells import Cell
from chorale.results.networks import USUAL, Network
from chorale.results.places import Place
from chorale.results.text import caveats, conclusion, ranking

ALL_LINES = 24  # The tables share this many lines for their algorithms,
LEAST_LINES = 6  # but each may have this many.
MOST_COUNTS = 7  # A table has columns for its largest worker counts.


def _shown_specs(network: Network, room: int) -> list[str]:
    """Choose the winners, the usual five, and then the fastest. Keep the ranking's order."""
    every = list(network.labels)
    usual = [spec for spec in every if spec in USUAL]
    chosen = list(dict.fromkeys([*conclusion.leaders(network), *usual, *every]))[:room]
    return [spec for spec in every if spec in chosen]


def _efficiency_text(cell: Cell | None) -> str:
    if cell is None:
        return "-"
    return cell.percent(0).replace(" ", "") if cell.ok else cell.row["status"]


def _column(heading: str, places: Sequence[Place], specs: Sequence[str]) -> list[str]:
    """Return the heading and the efficiencies. The signs are padded, so that digits line up."""
    by_spec = {place.cell.spec: place.cell for place in places}
    cells = [by_spec.get(spec) for spec in specs]
    figures = [heading, *map(_efficiency_text, cells)]
    signs = ["", *(cell.signs if cell else "" for cell in cells)]
    width = max(map(len, signs))
    return [figure + sign.ljust(width) for figure, sign in zip(figures, signs)]


def _last_columns(places: Sequence[Place], specs: Sequence[str]) -> list[list[str]]:
    """Return the step times and the places at the largest worker count."""
    steps = {place.cell.spec: place.cell.step for place in places}
    texts = {place.cell.spec: place.text for place in places}
    return [
        ["step ms", *(ranking.time_text(steps.get(spec, math.nan)) for spec in specs)],
        ["place", *(texts.get(spec, "") for spec in specs)],
    ]


def _table(network: Network, room: int) -> list[str]:
    """Return the lines of a table. The smallest worker counts give way if it is too wide."""
    labels = network.labels
    specs = _shown_specs(network, room)
    corner = "efficiency %"
    if len(specs) < len(labels):
        corner += f" ({len(specs)} of {len(labels)} rows)"
    counts = list(network.rankings)[-MOST_COUNTS:]
    while True:
        columns = [[corner, *(labels[spec] for spec in specs)]]
        columns += [_column(f"n={count}", network.rankings[count], specs) for count in counts]
        columns += _last_columns(network.rankings[counts[-1]], specs)
        head, *rows = (list(row) for row in zip(*columns))
        lines = ranking.aligned(ranking.Table("", head, rows, text_columns=(0,)))
        if len(counts) == 1 or max(map(len, lines)) <= ranking.WIDTH:
            return lines
        counts = counts[1:]


def _tables_by_bandwidth(series: bandwidths.Series) -> list[str]:
    """Return the lines of a table with a column for each bandwidth."""
    specs = list(series.labels)
    columns = [
        _column(point.name, point.network.rankings[series.workers], specs)
        for point in series.points
    ]
    tables = ranking.side_by_side("", ["efficiency %", *series.labels.values()], columns)
    return [line for table in tables for line in ranking.aligned(table)]


def text(found: list[Network], pending: Sequence[Network] = ()) -> str:
    """Return the summary. `pending` is from pending.of_table()."""
    room = max(LEAST_LINES, ALL_LINES // max(1, len(found)))
    lines = []
    alone = found
    for series in bandwidths.series_of(found):
        if len(series.points) >= networks.CURVES_FROM:
            lines += ranking.wrapped(f"{series.heading}: {series.network.short_workload}")
            lines += _tables_by_bandwidth(series)
            joined = [point.network for point in series.points]
            alone = [network for network in alone if network not in joined]
    for network in alone:
        lines += ranking.wrapped(f"{network.heading}: {network.short_workload}")
        lines += _table(network, room)
    for sentence in caveats.sentences(networks.cells_of(found)):
        lines += ranking.wrapped(sentence)
    lines += ranking.wrapped(networks.error_note(found))
    lines += ranking.conclusion_lines(found, pending, explains=len(found) == 1)
    return ranking.printable("\n".join(lines)) + "\n"
