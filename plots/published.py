"""Keeps a path of 0.4.0 working. The code is in chorale.results.published."""

from __future__ import annotations

from chorale._common.errors import Failure
from chorale.results import published
from chorale.results.published import *  # noqa: F403

HERE = published.POINTS.parent
PATIENCE_S = published.TIMEOUT_S
Unavailable = Failure
stamp = published._stamp


def stored(path: str) -> tuple[str, dict[int, float]]:
    """Return the stamp and the efficiencies in the file. A missing or damaged file has none."""
    return published._load(path) or ("", {})
