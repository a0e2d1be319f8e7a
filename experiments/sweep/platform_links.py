"""Reads the links of a platform, in the plain form that `chorale parse network` prints."""

from __future__ import annotations

from chorale._common.errors import Failure
from chorale.lab.options import plain


def _lines(platform: str) -> list[list[str]]:
    """Return the words of each statement. Raises Failure."""
    try:
        lines = plain("network", platform)
    except ValueError as error:
        raise Failure(str(error)) from None
    return [line.split() for line in lines if line and not line.startswith("#")]


def link(platform: str, name: str) -> dict[str, str]:
    """Return `latency` and `bandwidth` of the link `intra` or `inter`, with their units."""
    words = next(words for words in _lines(platform) if words[:2] == ["link", name])
    return dict(word.split("=") for word in words[2:])


def note_on_rate(rate: str) -> str:
    """Say what the simulator assumes for a platform that is only a bandwidth."""
    return (
        f"a bandwidth as --platform is that of each node; it assumes {link(rate, 'inter')['latency']}"
        f" between nodes, and without --intra-rate {link(rate, 'intra')['bandwidth']} within one"
    )
