"""Keeps a user's text, such as a file name, from being read as Markdown or HTML."""

from __future__ import annotations

import re

# A terminal shows the same text, so a character is escaped only where it can have a meaning.
_MARKUP = re.compile(
    r"""
      [\\`*<>$~]
    | (?<![^\W_])_ | _(?![^\W_])  # but not inside a word
    | &(?=\#?\w+;)                # an entity
    | \](?=\()                    # a link or an image
    | ^\[                         # the definition of a link
    | ^\#                         # a heading
    | ^[-+](?=\s)                 # an item of a list
    """,
    re.VERBOSE,
)
_NUMBERED_ITEM = re.compile(r"^(\d+)([.)]\s)")


def literal(text: object) -> str:
    """Return one line of Markdown that is rendered as this text."""
    line = " ".join(str(text).splitlines()).lstrip()
    return _NUMBERED_ITEM.sub(r"\1\\\2", _MARKUP.sub(r"\\\g<0>", line))
