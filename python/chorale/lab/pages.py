"""The generated sections of Markdown pages.

A section lies between the lines `<!-- begin NAME -->` and `<!-- end -->`.
"""

from __future__ import annotations

import pathlib
import re
import textwrap
from typing import Iterable

from chorale._common.errors import Failure

from . import tables

SECTION = re.compile(r"(?P<begin><!-- begin (?P<name>\S+) -->\n).*?(?P<end><!-- end -->)", re.S)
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
            line = textwrap.fill(line, COLUMNS, break_on_hyphens=False, break_long_words=False)
        lines.append(line)
    return "\n".join(lines) + "\n\n"


def names(page: pathlib.Path) -> list[str]:
    """Return the names of a page's sections, in their order."""
    return [section["name"] for section in SECTION.finditer(page.read_text(encoding="utf-8"))]


def need(page: pathlib.Path, name: str) -> None:
    """Raise Failure if the page lacks this section."""
    if name not in names(page):
        raise Failure(f"{page} has no section {name}: add <!-- begin {name} --> and <!-- end -->")


def record(page: pathlib.Path, name: str, body: str) -> None:
    """Replace one section. Raises Failure if the page lacks it."""
    need(page, name)
    tables.write(page, filled(page.read_text(encoding="utf-8"), {name: body}))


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
