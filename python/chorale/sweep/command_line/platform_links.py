"""Reads and scales a platform's links, in the plain form that `chorale parse network` prints."""

from __future__ import annotations

import re

from chorale._common.errors import Failure
from chorale.lab.options import plain

# These statements describe the network. The others describe the workers, or the quality of a fit.
OF_THE_NETWORK = ("link", "site", "piece", "connection", "adapter", "fanout", "nominal", "times")
QUANTITY = re.compile(r"(?<==)(?P<number>[0-9.]+(?:e[-+]?[0-9]+)?)(?P<unit>us|ns/B|GB/s|Gbit/s)$")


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
    between = f"{link(rate, 'inter')['latency']} between nodes"
    within = f"{link(rate, 'intra')['bandwidth']} within a node unless --intra-rate sets that"
    return f"a bandwidth as --platform is that of each node; it assumes {between}, and {within}"


def scaled_text(platform: str, factor: float) -> str:
    """Return a platform file in which every transfer takes `factor` times as long."""

    def scaled(quantity: re.Match[str]) -> str:
        number, unit = float(quantity["number"]), quantity["unit"]
        is_bandwidth = unit.endswith("/s")
        return f"{number / factor if is_bandwidth else number * factor:.12g}{unit}"

    lines = []
    for words in _lines(platform):
        if words[0] in OF_THE_NETWORK:
            words = [QUANTITY.sub(scaled, word) for word in words]
        lines.append(" ".join(words) + "\n")
    return "".join(lines)
