"""Keeps a path of 0.4.0 working. The code is in chorale.results.released."""

from __future__ import annotations

from chorale._common import spec
from chorale.results import released
from chorale.results.released import *  # noqa: F403

WIDE = released.WIDE_INTERVAL
spread = released.relative_step_error


def options_of(text: str) -> dict[str, str]:
    """Split `a=1,b=[c:d=2,e=3]` at the commas outside brackets."""
    _, options = spec.parse(f":{text}")
    return options
