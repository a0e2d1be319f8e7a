"""The generated sections of Markdown pages.

A section lies between the lines `<!-- begin NAME -->` and `<!-- end -->`. The children of PAGE.md
are the pages in the folder PAGE.
"""

from __future__ import annotations

import pathlib
import re
import textwrap
from typing import Iterable

from chorale._common.errors import Failure

SECTION = re.compile(r"(?P<begin><!-- begin (?P<name>\S+) -->\n).*?(?P<end><!-- end -->)", re.S)
HEADING = re.compile(r"^#+ (.*)", re.M)
COLUMNS = 100


def filled(text: str, bodies: dict[str, str]) -> str:
    """Return a page with these sections replaced."""

    def replacement(section: re.Match[str]) -> str:
        if section["name"] not in bodies:
            return section[0]
        return section["begin"] + bodies[section["name"]] + section["end"]

    return SECTION.sub(replacement, text)


def wrapped(text: str) -> str:
    """Return a section's body. Its lines are wrapped, unless they belong to a table."""
    lines = []
    for line in text.splitlines():
        if not line.startswith("|"):
            indent = "  " if line.startswith("* ") else ""
            line = textwrap.fill(
                line,
                COLUMNS,
                subsequent_indent=indent,
                break_on_hyphens=False,
                break_long_words=False,
            )
        lines.append(line)
    return "\n".join(lines) + "\n\n"


def names(page: pathlib.Path) -> list[str]:
    """Return the names of a page's sections, in their order."""
    return [section["name"] for section in SECTION.finditer(page.read_text(encoding="utf-8"))]


def with_children(page: pathlib.Path) -> list[pathlib.Path]:
    return [page, *sorted(page.with_suffix("").glob("*.md"))]


def find(page: pathlib.Path, name: str) -> pathlib.Path:
    """Return the page, or its child, that has this section. Raises Failure if none has it."""
    for candidate in with_children(page):
        if name in names(candidate):
            return candidate
    raise Failure(f"{page} has no section {name}: add <!-- begin {name} --> and <!-- end -->")


def anchor(page: pathlib.Path, name: str) -> str:
    """Return GitHub's anchor of the last hand-written heading above a section."""
    above, _, _ = page.read_text(encoding="utf-8").partition(f"<!-- begin {name} -->")
    heading = HEADING.findall(SECTION.sub("", above))[-1]
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def stale(pages: Iterable[pathlib.Path], bodies: dict[str, str]) -> dict[pathlib.Path, str]:
    """Return the right text of each page in which one of these sections differs."""
    corrected = {}
    for page in pages:
        present = page.read_text(encoding="utf-8")
        wanted = filled(present, bodies)
        if wanted != present:
            corrected[page] = wanted
    return corrected


def without_paths(command: str) -> str:
    """Hide the paths of this machine in a command."""
    command = re.sub(r" --program[= ]\S+", "", command)
    command = re.sub(r"--(data|python|out|openmpi|mpich)[= ]\S+", r"--\1=PATH", command)
    absolute_path = r"(?<=[ =])[/~]\S*"
    return re.sub(absolute_path, "PATH", command)
