"""Keeps a slow path, such as tcp beside idle InfiniBand adapters, from costing a large allocation.

A run is large if it has more than two nodes. It starts only after a trial of the network, because
the sweep may have no cell on two nodes, and rows from an earlier day say nothing about today's
network. --allow-fallbacks turns all of this off. See docs/cluster.md.
"""

from __future__ import annotations

from typing import Any, Sequence

from chorale._common.errors import Failure

from ..grid.cells import Cell
from ..store.work import Work
from . import trial
from .limits import FALLBACK


class SlowPath(Failure):
    """The sweep stops, because its next cell would time a slow path."""


def nodes_of(settings: Any, cell: Cell) -> int:
    return len(settings.cluster.nodes(cell.workers))


def is_large(nodes: int) -> bool:
    return nodes > trial.NETWORK_NODES


def needs_trial(settings: Any, nodes: int) -> bool:
    """True if a run on so many nodes must wait for a trial of the network."""
    return is_large(nodes) and not settings.options["allow-fallbacks"]


def in_trial(settings: Any) -> str:
    """Try the network. Describe its slow paths, or return "". Raises Failure."""
    fallbacks = trial.of_network(settings)
    if not fallbacks:
        return ""
    causes = "; ".join(fallbacks)
    cure = "--allow-fallbacks accepts it"
    return f"the network test on two nodes used a slow fallback ({causes}; {cure})"


def in_rows(work: Work, cells: Sequence[Cell]) -> str:
    """Describe the first of these cells whose workers took a slow path, or return ""."""
    if work.settings.options["allow-fallbacks"]:
        return ""
    for row in work.rows(cells):
        if row["limited_by"] == FALLBACK:
            cell = f"{row['allreduce']} on {row['workers']}"
            options = "--retry measures it again, and --allow-fallbacks accepts it"
            return f"{cell} used a slow fallback ({row['doubt']}; {options})"
    return ""


def _stop_if(slow_path: str) -> None:
    if slow_path:
        raise SlowPath(f"{slow_path}: further runs would use the same path: fix its cause")


def check_rows(work: Work, planned: Sequence[Cell], pending: Sequence[Cell], nodes: int) -> None:
    """Raise SlowPath if the finished cells rule out a run on so many nodes.

    Cells on fewer nodes count. For a large run, those on equally many nodes count too.
    """
    settings = work.settings
    most_nodes = nodes if is_large(nodes) else nodes - 1
    finished = [cell for cell in planned if settings.on_cluster(cell) and cell not in pending]
    _stop_if(in_rows(work, [cell for cell in finished if nodes_of(settings, cell) <= most_nodes]))


class Guard:
    """Decides before each cell whether a sweep that holds its nodes may go on."""

    def __init__(self, work: Work, planned: Sequence[Cell]) -> None:
        self.work = work
        self.planned = planned
        # A large batch job has waited for the trial in a job on two nodes.
        self.has_tried_network = bool(work.settings.options["job"])

    def check(self, cell: Cell, pending: Sequence[Cell]) -> None:
        """Raise SlowPath if the cell must not run, and Failure if the trial fails."""
        settings = self.work.settings
        if not settings.on_cluster(cell):
            return
        nodes = nodes_of(settings, cell)
        check_rows(self.work, self.planned, pending, nodes)
        if needs_trial(settings, nodes) and not self.has_tried_network:
            self.has_tried_network = True
            _stop_if(in_trial(settings))
