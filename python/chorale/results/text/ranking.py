"""Presents the rankings of a sweep as tables and sentences, for the terminal and the report."""

from __future__ import annotations

import math
import textwrap
from typing import NamedTuple, Sequence

from chorale.results import networks
from chorale.results.cells import Cell, rounded_up
from chorale.results.networks import Network
from chorale.results.places import CLEAR_LEAD, RESOLUTION, Place
from chorale.results.text import conclusion

WIDTH = 100  # of the terminal, in characters
INDENT = "  "  # before each column
LISTED_COUNTS = 2  # A network with more worker counts gets one table with a column for each.


class Table(NamedTuple):
    caption: str
    head: list[str]
    lines: list[list[str]]
    text_columns: tuple[int, ...]  # These are aligned left, the others right.
    # Each of these replaces the last field of its line if that line is too long for the terminal.
    short_remarks: list[str] | None = None


class Remark(NamedTuple):
    """The last field of a listing's line. The short form names no spec, because specs are long."""

    full: str
    short: str


# ---- sentences ----


def notes(found: list[Network]) -> list[str]:
    """Explain the figures and marks that occur."""
    cells = networks.cells_of(found)
    causes = []
    if any(not cell.simulated for cell in cells):
        causes.append("95 % intervals (±) overlap")
    if any(cell.simulated for cell in cells):
        causes.append(f"simulations are within their error or {100 * RESOLUTION:g} point")
    lines = [f"Places such as 2-4: not decided, as {' or '.join(causes)}."]
    error_note = networks.error_note(found)
    if error_note:
        lines.append(error_note)
    if any(cell.steps_at_ends for cell in cells):
        lines.append(
            "At the largest worker count, a simulated lead counts if it exceeds "
            f"{100 * CLEAR_LEAD:g} % both with the network that much slower and that much faster."
        )
    lines += [f"{mark} {meaning}." for mark, meaning in networks.marks_of(found).items()]
    if any(cell.control for cell in cells):
        lines.append("The control exchanges nothing and has no place.")
    return lines


# ---- a listing: one worker count, with a line for each algorithm ----


def _decimals_for(milliseconds: float) -> int:
    """Give a time about three digits."""
    if milliseconds >= 100:
        return 0
    return 1 if milliseconds >= 10 else 2


def time_text(milliseconds: float, error: float = math.nan) -> str:
    if math.isnan(milliseconds):
        return "-"
    decimals = _decimals_for(milliseconds)
    text = f"{milliseconds:.{decimals}f}"
    if error > 0:
        text += f" ± {rounded_up(error, decimals)}"
    return text


def _remark(place: Place, above: list[Cell]) -> Remark:
    """Name the best cell above this one from which it does not differ, or else a failure."""
    cell = place.cell
    if not cell.ok:
        return Remark(cell.row["status"], cell.row["status"])
    same_run = [other for other in above if other.run == cell.run]
    ties = [other for other in place.ties if other in above]
    if same_run:
        words = "no difference: same run as"
        return Remark(f"{words} {same_run[0].spec_with_period}", f"{words} above")
    if ties:
        words = "not decided against"
        return Remark(f"{words} {ties[0].spec_with_period}", f"{words} above")
    return Remark("", "")


def _listing(network: Network, count: int) -> Table:
    places = network.rankings[count]
    has_predictions = any(place.cell.predicted > 0 for place in places)
    head = ["place", "algorithm", "efficiency %", "step ms"]
    if has_predictions:
        head.append("predicted")
    head.append("")  # The remarks have no heading.
    lines = []
    short_remarks = []
    above: list[Cell] = []
    for place in places:
        cell = place.cell
        line = [place.text, cell.label, cell.percent(), time_text(cell.step, cell.step_error)]
        if has_predictions:
            line.append(time_text(cell.predicted))
        remark = _remark(place, above)
        line.append(f"{cell.signs} {remark.full}".strip())
        lines.append(line)
        short_remarks.append(f"{cell.signs} {remark.short}".strip())
        above.append(cell)
    text_columns = (head.index("algorithm"), len(head) - 1)
    return Table(network.team(count), head, lines, text_columns, short_remarks)


# ---- a matrix: a line for each algorithm, and a column for each worker count ----


class _Entry(NamedTuple):
    """A field of a matrix, such as 92.6±1.0 with the suffix ?(2-3)."""

    figure: str
    suffix: str = ""


def _entry_of(place: Place | None) -> _Entry:
    if place is None:
        return _Entry("-")
    cell = place.cell
    if not cell.ok:
        return _Entry(cell.row["status"])
    suffix = f"{cell.signs}({place.text})" if place.is_ranked else cell.signs
    return _Entry(cell.percent().replace(" ", ""), suffix)


def _matrix_column(network: Network, count: int) -> list[str]:
    """Return the heading and the fields. They are padded, so that the efficiencies line up."""
    places = {place.cell.spec: place for place in network.rankings[count]}
    entries = [_Entry(str(count))]
    entries += [_entry_of(places.get(spec)) for spec in network.labels]
    suffix_width = max(len(entry.suffix) for entry in entries)
    return [entry.figure + entry.suffix.ljust(suffix_width) for entry in entries]


def _width_of(columns: list[list[str]]) -> int:
    return sum(len(INDENT) + max(map(len, column)) for column in columns)


def side_by_side(caption: str, labels: list[str], all_columns: list[list[str]]) -> list[Table]:
    """Return one table, or several if it would be wider than the terminal."""
    parts: list[list[list[str]]] = []  # Each is a list of columns, which starts with the labels.
    for column in all_columns:
        if parts and _width_of([*parts[-1], column]) <= WIDTH:
            parts[-1].append(column)
        else:
            parts.append([labels, column])
    tables = []
    for index, columns in enumerate(parts):
        head, *lines = (list(line) for line in zip(*columns))
        tables.append(Table(caption if index == 0 else "", head, lines, text_columns=(0,)))
    return tables


def tables_of(network: Network) -> list[Table]:
    """Choose listings or a matrix. A matrix has no room for predictions."""
    has_predictions = any(cell.predicted > 0 for cell in network.cells)
    if has_predictions or len(network.rankings) <= LISTED_COUNTS:
        return [_listing(network, count) for count in network.rankings]
    columns = [_matrix_column(network, count) for count in network.rankings]
    return side_by_side("efficiency % (place)", ["workers", *network.labels.values()], columns)


# ---- the terminal ----


def aligned(table: Table) -> list[str]:
    widths = [max(map(len, column)) for column in zip(table.head, *table.lines)]

    def padded(fields: list[str]) -> str:
        line = ""
        for index, (field, width) in enumerate(zip(fields, widths)):
            is_text = index in table.text_columns
            line += INDENT + (field.ljust(width) if is_text else field.rjust(width))
        return line.rstrip()

    lines = [f"{INDENT}{table.caption}:"] if table.caption else []
    lines.append(padded(table.head))
    for index, fields in enumerate(table.lines):
        line = padded(fields)
        if len(line) > WIDTH and table.short_remarks:
            line = padded([*fields[:-1], table.short_remarks[index]])
        lines.append(line)
    return lines


def wrapped(words: str, indent: str = "") -> list[str]:
    return textwrap.wrap(
        words, WIDTH, initial_indent=indent, subsequent_indent=INDENT, break_on_hyphens=False
    )


def printable(text: str) -> str:
    """Replace control characters, with which a spec in a foreign table could steer the terminal."""
    return "".join(each if each.isprintable() or each == "\n" else " " for each in text)


def encodable(text: str, encoding: str) -> str:
    """Spell out the characters that the terminal's encoding lacks."""
    has_plus_minus = "±".encode(encoding, "ignore") != b""
    if not has_plus_minus:
        # "+-" takes the place of a space too, so that the columns stay aligned.
        text = text.replace(" ± ", " +-").replace("±", "+-")
    return text.encode(encoding, "backslashreplace").decode(encoding)


def conclusion_lines(found: list[Network], pending: Sequence[Network], explains: bool) -> list[str]:
    """Return the conclusion with its heading. `explains` adds why each winner wins."""
    lines = []
    for verdict in conclusion.verdicts(found, pending, explains):
        lines += wrapped(f"{verdict.heading}: {verdict.text}")
    if lines and "*" in networks.marks_of(found):
        lines += wrapped(conclusion.CAVEAT)
    return ["", "Conclusion", *lines] if lines else []


def text(found: list[Network], pending: Sequence[Network] = ()) -> str:
    """Return the rankings, the notes and the conclusion. `pending` is from pending.of_table()."""
    lines: list[str] = []
    for network in found:
        if lines:
            lines.append("")
        lines += wrapped(f"{network.heading}: {network.full_setup}")
        for table in tables_of(network):
            lines += aligned(table)
        for sentence in network.forms:
            lines += wrapped(sentence, INDENT)
    for note in notes(found):
        lines += wrapped(note)
    lines += conclusion_lines(found, pending, explains=True)
    return printable("\n".join(lines)) + "\n"
