"""The text of ranking.txt, with all of a sweep's tables and verdicts, and how to print text."""

from __future__ import annotations

import re
import textwrap
from typing import Sequence

from chorale.results import networks, verdict
from chorale.results.networks import Network
from chorale.results.places import CLEAR_LEAD
from chorale.results.text import caveats, conclusion, tables

RULE = (
    f"An algorithm beats another whose step is over {100 * CLEAR_LEAD:g} % longer, "
    "beyond the 95 % intervals (±) of real runs. Otherwise they tie."
)
ERROR_RULE = (
    "The error is the squared rounding error of the sums, relative to their squares. A real "
    "training measures it. Otherwise it is what independent, normally distributed gradients would "
    "get. Algorithms do not tie if one has over twice the error of the other."
)


def wrapped(words: str) -> list[str]:
    """No line ends within a percentage, or a range of them."""
    glued = re.sub(r"\d( to [\d.]+)? %", lambda figure: figure[0].replace(" ", "\xa0"), words)
    lines = textwrap.wrap(glued, tables.WIDTH, subsequent_indent=tables.GAP, break_on_hyphens=False)
    return [line.replace("\xa0", " ") for line in lines]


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


def remarks(network: Network, found: list[Network], pending: Sequence[Network]) -> list[str]:
    """Say how the methods ran, and give the verdict of each worker count."""
    said = list(network.forms)
    for count in verdict.compared_counts(network)[:-1]:
        sentences = conclusion.sentences(verdict.of_count(network, count, found, pending))
        said.append(f"{network.team(count)}: {' '.join(sentences)}")
    return [*said, conclusion.paragraph(network, found, pending)]


def notes(found: list[Network]) -> list[str]:
    """Explain the figures and marks that occur."""
    has_errors = any(cell.sum_error > 0 for cell in networks.cells_of(found))
    rules = [RULE, ERROR_RULE if has_errors else ""]
    return list(filter(None, [*rules, *caveats.sentences(found), networks.error_note(found)]))


def text(found: list[Network], pending: Sequence[Network] = ()) -> str:
    """`pending` is from pending.of_table()."""
    lines: list[str] = []
    for network in found:
        lines += wrapped(f"{network.heading}: {network.full_setup}")
        lines += tables.aligned(tables.table_of([network], decimals=1))
        for remark in remarks(network, found, pending):
            lines += wrapped(remark)
        lines.append("")
    for note in [*conclusion.not_begun(found, pending), *notes(found)]:
        lines += wrapped(note)
    return printable("\n".join(lines)) + "\n"
