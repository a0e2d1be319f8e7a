"""Writes the tables of a sweep as LaTeX, Markdown or CSV. The user's texts stay text in each."""

from __future__ import annotations

import math
import re
import unicodedata
from typing import Callable, Sequence

from chorale.results import networks, spreadsheet
from chorale.results.networks import Network
from chorale.results.text.tables import ERROR_HEAD, Table, fits, parts_of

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
    "≤": r"$\leq$",
    "≥": r"$\geq$",
    "≈": r"$\approx$",
    "≠": r"$\neq$",
    "×": r"$\times$",
    "−": "$-$",
    "→": r"$\rightarrow$",
    "∞": r"$\infty$",
    "√": r"$\surd$",
    "µ": r"$\mu$",
    "ς": r"$\varsigma$",
    "λ": r"$\lambda$",  # Unicode spells it "lamda".
    "Λ": r"$\Lambda$",
}
GREEK = "αβγδεζηθικμνξπρστυφχψωΓΔΘΞΠΣΥΦΨΩ"  # The other letters look like Latin ones.
LATEX_SPECIAL = re.compile(r"[#$%&_{}\\^~<>|]|[^\x00-\x7f]|-(?=-)|^[\[*]")
# A paper's reader has neither chorale nor the sweep's files.
MARKS_IN_PAPER = {
    "*": "Not exact: it changes what the model learns",
    "?": "Uncertain measurement",
}
ERROR_IN_PAPER = "The error is the squared rounding error of the sums, relative to their squares"
LATEX_CHARACTERS_PER_INCH = 19  # in \footnotesize
WIDEST_COLUMN_INCHES = 4  # of a paper that has two
MARKDOWN_SPECIAL = re.compile(r"[\\`*_\[\]<>|&~$#!]")
ENDINGS = LATEX_ENDING, MARKDOWN_ENDING, CSV_ENDING = ".tex", ".md", ".csv"
CSV_COLUMNS = ("network", "setup", "algorithm", "exact", "uncertain at")


def caption_of(table: Table) -> str:
    """Return the table's caption, with what its networks assume and what its marks mean."""
    assuming = [network for network in table.networks if network.own_assumptions]
    assumptions = [f"{each.where or each.mode}: {each.own_assumptions}" for each in assuming]
    marks = [f"{mark} {MARKS_IN_PAPER[mark]}" for mark in networks.marks_of(table.networks)]
    error = [ERROR_IN_PAPER] if table.columns[-1].head == ERROR_HEAD else []
    return " ".join(
        f"{sentence}." for sentence in dict.fromkeys([table.caption, *assumptions, *error, *marks])
    )


def _latex_spelling(character: str) -> str:
    """LaTeX reads accented Latin letters in UTF-8, but no Greek ones or symbols."""
    if character in GREEK:
        name = unicodedata.name(character).split()[-1]
        return f"$\\{name.capitalize() if character.isupper() else name.lower()}$"
    return LATEX_SPELLINGS.get(character, character)


def _latex_text(text: str) -> str:
    return LATEX_SPECIAL.sub(lambda found: _latex_spelling(found[0]), " ".join(text.split()))


def _tabular(table: Table) -> str:
    """A part of a stacked table has its network's name as its caption."""

    def line(fields: Sequence[str]) -> str:
        return " & ".join(fields) + r" \\"

    def span(columns: int, alignment: str, text: str) -> str:
        return rf"\multicolumn{{{columns}}}{{{alignment}}}{{{_latex_text(text)}}}"

    (corner, _), *groups = table.groups
    top = [_latex_text(corner), *(span(len(own), "c", name) for name, own in groups)]
    lines = [
        rf"\begin{{tabular}}{{l{'r' * (len(table.columns) - 1)}}}",
        r"\hline",
        line([span(len(table.columns), "l", table.caption)] if table.caption else top),
        line([_latex_text(column.head) for column in table.columns]),
        r"\hline",
        *(line(list(map(_latex_text, fields))) for fields in table.lines),
        r"\hline",
        r"\end{tabular}",
    ]
    return "\n".join(lines)


def latex_parts(table: Table, inches: float) -> list[Table]:
    """Return a table for each tabular. Networks that do not fit side by side are stacked."""
    characters = inches * LATEX_CHARACTERS_PER_INCH
    if fits(table, characters):
        return [table._replace(caption="")]
    (_, (labels,)), *groups = table.groups
    first = labels._replace(group="", head=f"efficiency, %, by {labels.head}")
    parts = []
    for name, own in groups:
        columns = [first, *(column._replace(group="") for column in own)]
        parts += parts_of(table._replace(caption=name, columns=columns), characters)
    return parts


def latex(table: Table, inches: float, label: str) -> str:
    """Return tabulars of this width that need no package. A caption puts them into a float."""
    tabulars = "\\par\\medskip\n".join(map(_tabular, latex_parts(table, inches)))
    lines = [r"{\footnotesize\setlength{\tabcolsep}{3pt}", tabulars + r"\par}"]
    if table.caption:
        kind = "table" if inches <= WIDEST_COLUMN_INCHES else "table*"
        caption = rf"\caption{{{_latex_text(table.caption)}}}"
        reference = rf"\label{{tab:{re.sub('[^A-Za-z0-9]+', '-', label)}}}"
        start = [rf"\begin{{{kind}}}", r"\centering", caption, reference]
        lines = [*start, *lines, rf"\end{{{kind}}}"]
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
