"""The placeholders {key} and {key/N} in a method's spec and in the words after `--`."""

from __future__ import annotations

import math
import re
from typing import Any, Mapping

from chorale._common.text import PLACEHOLDER

NUMBER = re.compile(r"[\d.]+(e[-+]?\d+)?")
SUPPLIED = ("steps", "seed", "out")  # The study fills these placeholders itself.


def placeholders(*words: str) -> set[str]:
    """Return the keys of all placeholders in these words."""
    keys: set[str] = set()
    for word in words:
        keys.update(found["key"] for found in PLACEHOLDER.finditer(word))
    return keys


def filled(word: str, values: Mapping[str, Any]) -> str:
    """Replace {key} by its value, and {key/N} by the quotient. Other braces stay."""

    def replacement(found: re.Match[str]) -> str:
        key = found["key"]
        if key not in values:
            return found[0]
        text = str(values[key])
        if not found["divisor"]:
            return text
        if not NUMBER.fullmatch(text):
            return found[0]
        quotient = float(text) / int(found["divisor"])
        is_count = text.isdecimal() and key != "lr"  # Even lr=1 is no count.
        return str(math.ceil(quotient)) if is_count else f"{quotient:g}"

    return PLACEHOLDER.sub(replacement, word)
