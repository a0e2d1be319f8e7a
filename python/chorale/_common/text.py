"""The text of files, and counts, durations and placeholders in messages and commands."""

import codecs
import re

# A study's {key} or {key/N}. A dollar sign before the brace excludes it, so that Hydra and shells
# keep their ${name}.
PLACEHOLDER = re.compile(r"(?<!\$)\{(?P<key>[A-Za-z][\w-]*)(?:/(?P<divisor>[1-9]\d*))?\}")


def decode(data: bytes, errors: str = "strict") -> str:
    """Return the text of a file in UTF-8, or in UTF-16 with a byte order mark.

    `errors` is as for bytes.decode(). A last character that has been cut off is left out.
    """
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return codecs.getincrementaldecoder("utf-16" if is_utf16 else "utf-8-sig")(errors).decode(data)


def plural(count: int, noun: str) -> str:
    """Format a count with its noun, as in "1 node" and "1,024 nodes"."""
    ending = "" if count == 1 else "s"
    return f"{count:,} {noun}{ending}"


def duration(seconds: float) -> str:
    """Format a time that somebody waits for, as in "40 s", "12 min" and "2.5 h"."""
    minutes = seconds / 60
    if seconds < 100:
        return f"{seconds:.0f} s"
    if minutes < 100:
        return f"{minutes:.0f} min"
    return f"{minutes / 60:.1f} h"
