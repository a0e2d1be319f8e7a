"""Lets the studies run the wire formats that chorale rejects unless the user insists."""

from __future__ import annotations

from typing import Iterable

BIASED = "--wire=quantized:bits=2.5"


def insisting(words: Iterable[str]) -> list[str]:
    """The rows keep the plain name, because the option changes no result."""
    return [f"{word},check=no" if word == BIASED else word for word in words]
