"""Writes the tables of a sweep as LaTeX, Markdown or CSV. The user's texts stay text in each."""

from __future__ import annotations

import math
import re
from typing import Callable, Sequence

from chorale.results import networks, spreadsheet
from chorale.results.networks import Network
from chorale.results.text.tables import Table, fits, parts_of

LATEX_SPELLINGS = {
    **{character: f"\\{character}" for character in "#$%&_{}"},
    **{character: f"{{{character}}}" for character in "-[]*"},  # for dashes, and after \\
    "\\": r"\textbackslash{}",
    "^": r"\textasciicircum{}",
    "~": r"\textasciitilde{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "±": r"$\pm$",
}
LATEX_SPECIAL = re.compile(r"[#$%&_{}\\^~<>|±]|-(?=-)|^[\[*]")
LATEX_CHARACTERS_PER_INCH = 19  # in \footnotesize
WIDEST_COLUMN_INCHES = 4  # of a paper that has two
MARKDOWN_SPECIAL = re.compile(r"[\\`*_\[\]<>|&~$#!]")
ENDINGS = LATEX_ENDING, MARKDOWN_ENDING, CSV_ENDING = ".tex", ".md", ".csv"
CSV_COLUMNS = ("network", "setup", "algorithm", "exact", "uncertain at")


def caption_of(table: Table) -> str:
    """Return the table's caption, with what its networks assume and what its marks mean."""
    assuming = [network for network in table.networks if network.own_assumptions]
    assumptions = [f"{each.where or each.mode}: {each.own_assumptions}" for each in assuming]
    marks = [f"{mark} {meaning}" for mark, meaning in networks.marks_of(table.networks).items()]
    return " ".join(f"{sentence}." for sentence in [table.caption, *assumptions, *marks])


def _latex_text(text: str) -> str:
    return LATEX_SPECIAL.sub(lambda found: LATEX_SPELLINGS[found[0]], " ".join(text.split()))


def _tabular(table: Table) -> str:
    def line(fields: Sequence[str]) -> str:
        return " & ".join(fields) + r" \\"

    (corner, _), *groups = table.groups
    spans = [rf"\multicolumn{{{len(own)}}}{{c}}{{{_latex_text(name)}}}" for name, own in groups]
    lines = [
        rf"\begin{{tabular}}{{l{'r' * (len(table.columns) - 1)}}}",
        r"\hline",
        line([_latex_text(corner), *spans]),
        line([_latex_text(column.head) for column in table.columns]),
        r"\hline",
        *(line(list(map(_latex_text, fields))) for fields in table.lines),
        r"\hline",
        r"\end{tabular}",
    ]
    return "\n".join(lines)


def _stacked(table: Table, characters: float) -> list[Table]:
    """Put the networks below each other, with their names above the algorithms."""
    (_, (labels,)), *groups = table.groups
    parts = []
    for name, own in groups:
        first = labels._replace(group=name, head=", by ".join([labels.group, labels.head]))
        columns = [first, *(column._replace(group="") for column in own)]
        parts += parts_of(table._replace(columns=columns), characters)
    return parts


def latex(table: Table, inches: float) -> str:
    """Return tabulars of this width that need no package. A caption puts them into a float."""
    characters = inches * LATEX_CHARACTERS_PER_INCH
    parts = [table] if fits(table, characters) else _stacked(table, characters)
    tabulars = "\\par\\medskip\n".join(map(_tabular, parts))
    lines = [r"{\footnotesize\setlength{\tabcolsep}{3pt}", tabulars + r"\par}"]
    if table.caption:
        kind = "table" if inches <= WIDEST_COLUMN_INCHES else "table*"
        caption = rf"\caption{{{_latex_text(table.caption)}}}"
        lines = [rf"\begin{{{kind}}}", r"\centering", caption, *lines, rf"\end{{{kind}}}"]
    return "\n".join(lines) + "\n"


def _markdown_text(text: str) -> str:
    return MARKDOWN_SPECIAL.sub(r"\\\g<0>", " ".join(text.split()))


def markdown(table: Table) -> str:
    """Markdown has one line of headings, so a network's name stands above its first column."""

    def line(fields: Sequence[str]) -> str:
        return f"| {' | '.join(map(_markdown_text, fields))} |"

    heads = []
    for name, (first, *others) in table.groups:
        heads += [f"{name}: {first.head}" if name else first.head, *(one.head for one in others)]
    lines = [line(heads), "| --- |" + " ---: |" * (len(heads) - 1), *map(line, table.lines)]
    if table.caption:
        lines = [_markdown_text(table.caption), "", *lines]
    return "\n".join(lines) + "\n"


def csv(found: Sequence[Network], renamed: Callable[[str], str]) -> str:
    """Return a line for each network and algorithm, with its efficiencies as fractions."""
    counts = sorted({count for network in found for count in network.rankings})
    lines = [[*CSV_COLUMNS, *(f"efficiency at {count}" for count in counts)]]
    for network in found:
        for spec in network.labels:
            cells = {cell.workers: cell for cell in network.cells if cell.spec == spec}
            exact = "no" if any(cell.inexact for cell in cells.values()) else "yes"
            uncertain = " ".join(str(count) for count in sorted(cells) if cells[count].mark)
            texts = [renamed(network.heading), network.full_setup, renamed(spec), exact, uncertain]
            values = [cells[count].efficiency if count in cells else math.nan for count in counts]
            numbers = ["" if math.isnan(value) else f"{value:.4f}" for value in values]
            lines.append([*map(spreadsheet.protect, texts), *numbers])
    return "".join(map(spreadsheet.line, lines))
