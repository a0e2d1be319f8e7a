#!/usr/bin/env python3
"""Prints the ranking of a sweep's algorithms for each network and worker count.

usage: ranking.py RUNS.csv
"""

from __future__ import annotations

import math
import os
import re
import sys
import textwrap
from typing import NamedTuple

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results import networks
from chorale.results.networks import Cell, Network, Place

WIDTH = 100  # characters
LISTED_COUNTS = 2  # A network with more worker counts gets one table with a column for each.


class Table(NamedTuple):
    """A ranking as text, for the terminal and for the report."""

    caption: str
    head: list[str]
    lines: list[list[str]]
    text_columns: tuple[int, ...]  # These are aligned left, the others right.


def names(cells: list[Cell], most: int = 2) -> str:
    """List the specs of the first cells, and count the others."""
    specs = [cell.spec for cell in cells]
    if len(specs) > most + 1:
        specs[most:] = [f"{len(specs) - most} more"]
    return " and ".join(filter(None, (", ".join(specs[:-1]), specs[-1])))


def winner(places: list[Place]) -> str:
    """Name the first of these places, and those that it does not beat."""
    first, among = places[0], {place.cell for place in places}
    ties = [cell for cell in first.ties if cell in among]
    return first.cell.label + (f" (no difference from {names(ties)})" if ties else "")


def verdict(network: Network) -> str:
    """Sum up the largest worker count that has two algorithms to compare."""
    for count, ranking in reversed(list(network.rankings.items())):
        places = [place for place in ranking if place.best]
        if len(places) < 2:
            continue
        exact, marked = (
            [place for place in places if not place.cell.inexact],
            sum(bool(p.cell.mark) for p in places),
        )
        text = f"Fastest on {plural(count, 'worker')}: {winner(places)}."
        if all(len(place.ties) == len(places) - 1 for place in places):
            text = (
                f"On {plural(count, 'worker')}: no difference between the {len(places)} algorithms."
            )
        elif exact and exact[0] is not places[0]:
            text += f" Fastest exact: {winner(exact)}."
        return text + (f" Uncertain: {marked} of {len(places)} cells are marked." if marked else "")
    return ""


def milliseconds(value: float, error: float = math.nan) -> str:
    if math.isnan(value):
        return "-"
    decimals = 0 if value >= 100 else 1 if value >= 10 else 2
    if not error > 0:
        return f"{value:.{decimals}f}"
    return f"{value:.{decimals}f} ± {math.ceil(round(error * 10**decimals, 6)) / 10**decimals:.{decimals}f}"


def remark(place: Place, above: list[Cell]) -> str:
    """Name the best cell above this one that it cannot be told from."""
    cell = place.cell
    if not cell.ok:
        return cell.row["status"]
    same = [other for other in above if other.run == cell.run]
    ties = [other for other in place.ties if other in above]
    if same:
        return f"no difference: same run as {same[0].spec}"
    return f"no difference from {ties[0].spec}" if ties else ""


def listing(network: Network, count: int) -> Table:
    """One line for each algorithm at this worker count."""
    places = network.rankings[count]
    predicts = any(place.cell.predicted > 0 for place in places)
    lines = []
    for index, place in enumerate(places):
        cell = place.cell
        figures = [
            cell.percent(),
            milliseconds(cell.step, cell.step_error),
            *[milliseconds(cell.predicted)] * predicts,
        ]
        note = remark(place, [other.cell for other in places[:index]])
        lines.append([place.text, cell.label, *figures, f"{cell.mark} {note}".strip()])
    head = ["place", "algorithm", "efficiency %", "step ms", *["predicted"] * predicts, ""]
    return Table(network.team(count), head, lines, (1, len(head) - 1))


def column_of(count: int, places: list[Place | None]) -> list[str]:
    """Return a heading and an entry for each place. They are padded, so that the efficiencies line up."""
    pairs = [(str(count), "")]
    for place in places:
        if place and place.cell.ok:
            pairs.append(
                (
                    place.cell.percent().replace(" ", ""),
                    place.cell.mark + f"({place.text})" * bool(place.best),
                )
            )
        else:
            pairs.append((place.cell.row["status"] if place else "-", ""))
    room = max(len(rest) for _, rest in pairs)
    return [figure + rest.ljust(room) for figure, rest in pairs]


def matrices(network: Network) -> list[Table]:
    """One line for each algorithm, and one column for each worker count. Wide tables are split."""
    labels = network.labels
    columns = []
    for count, ranking in network.rankings.items():
        places = {place.cell.spec: place for place in ranking}
        columns.append(column_of(count, [places.get(spec) for spec in labels]))
    first = ["workers", *labels.values()]
    parts, room = [[first]], WIDTH - 2 - max(map(len, first))
    for column in columns:
        if (
            len(parts[-1]) > 1
            and sum(2 + max(map(len, one)) for one in [*parts[-1][1:], column]) > room
        ):
            parts.append([first])
        parts[-1].append(column)
    tables: list[Table] = []
    for part in parts:
        head, *lines = map(list, zip(*part))
        tables.append(Table("" if tables else "efficiency % (place)", head, lines, (0,)))
    return tables


def tables_of(network: Network) -> list[Table]:
    if len(network.rankings) <= LISTED_COUNTS or any(cell.predicted > 0 for cell in network.cells):
        return [listing(network, count) for count in network.rankings]
    return matrices(network)


def notes(found: list[Network]) -> list[str]:
    """Explain the figures and marks that occur."""
    cells = [cell for network in found for cell in network.cells]
    causes = ["95 % intervals (±) overlap"] * any(not cell.simulated for cell in cells)
    if any(cell.simulated for cell in cells):
        causes.append(f"simulations are within their error or {100 * networks.RESOLUTION:g} point")
    lines = [f"Places such as 2-4: no difference, as {' or '.join(causes)}."]
    lines += filter(None, [networks.error_note(found)])
    lines += [f"{mark} {meaning}." for mark, meaning in networks.marks_of(found).items()]
    if any(cell.control for cell in cells):
        lines.append("The control exchanges nothing and has no place.")
    return lines


def aligned(table: Table) -> list[str]:
    lines = [table.head, *table.lines]
    widths = [max(map(len, column)) for column in zip(*lines)]
    pads = [str.ljust if index in table.text_columns else str.rjust for index in range(len(widths))]
    body = [
        "".join("  " + pad(*pair) for pad, pair in zip(pads, zip(line, widths))).rstrip()
        for line in lines
    ]
    body = [
        re.sub(r"(no difference)( from|: same run as) \S+$", r"\1\2 above", line)
        if len(line) > WIDTH
        else line
        for line in body
    ]
    return [f"  {table.caption}:"] * bool(table.caption) + body


def text(found: list[Network]) -> str:
    def wrap(words: str, indent: str = "") -> list[str]:
        return textwrap.wrap(
            words, WIDTH, initial_indent=indent, subsequent_indent="  ", break_on_hyphens=False
        )

    lines = []
    for network in found:
        lines += wrap(f"{network.title}: {network.setup}")
        lines += [line for table in tables_of(network) for line in aligned(table)]
        lines += [line for sentence in network.forms for line in wrap(sentence, "  ")]
        lines += [*wrap(verdict(network), "  "), ""]
    lines += [line for note in notes(found) for line in wrap(note)]
    return "".join(c if c.isprintable() or c == "\n" else " " for c in "\n".join(lines)) + "\n"


def main(arguments: list[str]) -> int:
    if len(arguments) != 1 or arguments[0].startswith("-"):
        asked = "--help" in arguments or "-h" in arguments
        print((__doc__ or "").strip(), file=sys.stdout if asked else sys.stderr)
        return 0 if asked else 2
    table = os.path.join(arguments[0], "runs.csv") if os.path.isdir(arguments[0]) else arguments[0]
    try:
        result = text(networks.group(networks.rows_of(table)))
    except Failure as error:
        print(f"ranking.py: {error}", file=sys.stderr)
        return 1
    encoding = sys.stdout.encoding or "utf-8"
    if "±".encode(encoding, "ignore") == b"":
        result = result.replace(" ± ", " +-").replace("±", "+-")
    sys.stdout.write(result.encode(encoding, "backslashreplace").decode(encoding))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
