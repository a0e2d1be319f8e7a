"""The placement of workers on nodes."""

from __future__ import annotations


def node_sizes(workers: int, size: int) -> list[int]:
    """Return the workers on each node, if they fill nodes of this size one after another."""
    return [min(size, workers - first) for first in range(0, workers, size)]
