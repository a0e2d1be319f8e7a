"""The generated sections of Markdown pages. A section lies between `<!-- begin NAME -->` and `<!-- end -->`."""

from __future__ import annotations

import pathlib
import re
import textwrap
from typing import Iterable

from . import tables

SECTION = re.compile(r"(<!-- begin (\S+) -->\n).*?(<!-- end -->)", re.S)


class NoSection(Exception):
    """A page lacks the section that is to be written."""


def filled(text: str, bodies: dict[str, str]) -> str:
    """Return a page with these sections replaced."""
    return SECTION.sub(
        lambda found: found[1] + bodies[found[2]] + found[3] if found[2] in bodies else found[0],
        text,
    )


def wrapped(text: str) -> str:
    """Return a section's body: its lines at most 100 columns wide, unless they belong to a table."""
    lines = (
        line
        if line.startswith("|")
        else textwrap.fill(line, 100, break_on_hyphens=False, break_long_words=False)
        for line in text.splitlines()
    )
    return "\n".join(lines) + "\n\n"


def names(page: pathlib.Path) -> list[str]:
    return [found[2] for found in SECTION.finditer(page.read_text(encoding="utf-8"))]


def need(page: pathlib.Path, name: str) -> None:
    if name not in names(page):
        raise NoSection(f"{page} has no section {name}: add <!-- begin {name} --> and <!-- end -->")


def record(page: pathlib.Path, name: str, body: str) -> None:
    """Replace one section. Raises NoSection."""
    need(page, name)
    tables.write(page, filled(page.read_text(encoding="utf-8"), {name: body}))


def stale(pages: Iterable[pathlib.Path], bodies: dict[str, str]) -> dict[pathlib.Path, str]:
    """Return the right text of each page in which one of these sections differs."""
    texts = {page: page.read_text(encoding="utf-8") for page in pages}
    return {
        page: filled(text, bodies) for page, text in texts.items() if filled(text, bodies) != text
    }


def without_paths(command: str) -> str:
    """Hide the paths of this machine in a command."""
    command = re.sub(r" --program[= ]\S+", "", command)
    return re.sub(
        r"(?<=[ =])[/~]\S*",
        "PATH",
        re.sub(r"--(data|python|out|openmpi|mpich)[= ]\S+", r"--\1=PATH", command),
    )
