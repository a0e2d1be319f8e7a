"""The entries of a study. An entry is a method, and may have options of its own."""

from __future__ import annotations

import re
import shlex
from typing import Collection, NamedTuple

from .placeholders import placeholders
from .specs import methods

EXAMPLE = "--entry='all-pairs --wire=top-k'"


class Entry(NamedTuple):
    spec: str
    # These go to the trainer, or to a script's simulation and its placeholders. A key is as typed.
    own: dict[str, str]


def _own_options(words: list[str]) -> dict[str, str]:
    """Read the options --key=value, --key value and --flag. `words` begins with an option."""
    own = {}
    rest = list(words)
    while rest:
        word = rest.pop(0)
        key, equals, value = word[2:].partition("=")
        if not word.startswith("--") or not key:
            raise ValueError(f"{word} is no option: write --key=value, as in {EXAMPLE}")
        if not equals:
            value_follows = bool(rest) and not rest[0].startswith("-")
            value = rest.pop(0) if value_follows else "yes"
        if placeholders(value):
            raise ValueError(f"--{key} takes no placeholder here: --tune or --vary can set {key}")
        own[key] = value
    return own


def _entries_of_line(line: str) -> dict[str, Entry]:
    try:
        words = shlex.split(line)
    except ValueError:
        raise ValueError("a quote is not closed: close it") from None
    first_option = next((at for at, word in enumerate(words) if word.startswith("-")), len(words))
    if first_option == 0:
        raise ValueError(f"begin with a method, as in {EXAMPLE}")
    for word in words[1:first_option]:
        if re.fullmatch(r"[\w-]+=.*", word):
            raise ValueError(f"write --{word}, or for an option of the method NAME:{word}")
    own = _own_options(words[first_option:])
    options = [shlex.quote(f"--{key}={value}") for key, value in own.items()]
    specs = methods(" ".join(words[:first_option]))
    return {" ".join([name, *options]): Entry(spec, own) for name, spec in specs.items()}


def name_among(typed: str, names: Collection[str]) -> str | None:
    """Return the name that this text would give an entry, if that is one of the names."""
    try:
        own_names = [typed] if typed in names else list(_entries_of_line(typed))
    except ValueError:
        return None
    return own_names[0] if len(own_names) == 1 and own_names[0] in names else None


def entries(text: str) -> dict[str, Entry]:
    """Read --entry, whose uses are the lines of `text`. Return each entry by its name."""
    found = {}
    for line in text.splitlines():
        found.update(_entries_of_line(line))
    return found
