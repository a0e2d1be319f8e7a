"""Reads the program's commands and their options from its help.

The man page, the shell completion and the manual's reference are generated from this description.
"""

from __future__ import annotations

import os
import re
from typing import Any, Mapping, NamedTuple

from . import program


class Option(NamedTuple):
    """One option, with the fields that it has in --help=json."""

    key: str
    letter: str | None
    type: str
    group: str
    default: str | None
    bare: str | None  # the value of an option that is typed without one
    choices: str | None  # separated by "|"
    help: str
    synonym: str | None


class Command(NamedTuple):
    name: str
    summary: str
    usage: str  # the synopsis and the description, as they are printed
    options: list[Option]

    def groups(self) -> dict[str, list[Option]]:
        """Return the options by group, in the order of the help."""
        groups: dict[str, list[Option]] = {}
        for option in self.options:
            groups.setdefault(option.group, []).append(option)
        return groups


def from_json(name: str, summary: str, described: Mapping[str, Any]) -> Command:
    """Convert the answer to --help=json."""
    options = []
    for fields in described["options"]:
        options.append(Option._make(fields.get(key) for key in Option._fields))
    return Command(name, summary, described["usage"], options)


def read(path: str | os.PathLike[str]) -> list[Command]:
    """Return the commands of the program at `path`. Raises Failure if a help cannot be printed."""
    overview = program.check(program.run([path, "--help"]))
    listing = overview.partition("commands:\n")[2].partition("\n\n")[0]
    commands = []
    for name, summary in re.findall(r"^  (\S+) +(.*)", listing, re.M):
        described = program.json_of(program.run([path, name, "--help=json"]))
        commands.append(from_json(name, summary, described))
    return commands
