"""Groups cells into batch jobs, and decides which job waits for which.

Each node count gets one job. The job on one node goes first, then the one on two nodes, and the
large ones start only if both have passed. So a mistake or a slow network costs few node-hours.
`settings` is always a Settings.
"""

from __future__ import annotations

from typing import Any, Mapping, NamedTuple, Sequence

from ..command_line import modes
from ..grid.cells import Cell
from ..grid.describe import key_of
from ..run import slow_paths
from ..run.trial import NETWORK_NODES
from .batch import Batch
from .job import CellName, Job


class Submission(NamedTuple):
    job: Job
    after: Job | None  # the job that must pass first


def name_of(cell: Cell) -> CellName:
    return CellName(cell.mode.name, cell.spec, cell.workers)


def cells_of(job: Job, options: Mapping[str, Any]) -> list[Cell]:
    own_options = job.own or [{}] * len(job.cells)
    return [
        Cell(
            modes.named(name.mode, options), name.spec, name.workers, own=tuple(sorted(own.items()))
        )
        for name, own in zip(job.cells, own_options)
    ]


def _jobs(batch: Batch, settings: Any, cells: Sequence[Cell]) -> list[Job]:
    """Return the jobs in rising order. The one that tries the network may have no cells."""
    by_nodes: dict[int, list[Cell]] = {}
    for cell in cells:
        by_nodes.setdefault(slow_paths.nodes_of(settings, cell), []).append(cell)
    needs_trial = any(slow_paths.needs_trial(settings, nodes) for nodes in by_nodes)
    if needs_trial:
        by_nodes.setdefault(NETWORK_NODES, [])
    jobs = []
    for nodes, group in sorted(by_nodes.items()):
        names = [name_of(cell) for cell in group]
        keys = [key_of(settings, cell) for cell in group]
        job = batch.plan(nodes, names, keys, settings.data)
        job.own = [dict(cell.own) for cell in group]
        job.tries_network = needs_trial and nodes == NETWORK_NODES
        jobs.append(job)
    return jobs


def _largest_of(jobs: Sequence[Job], most_nodes: int) -> Job | None:
    small_enough = [job for job in jobs if job.nodes <= most_nodes]
    return max(small_enough, key=lambda job: job.nodes, default=None)


def submissions(
    batch: Batch, settings: Any, cells: Sequence[Cell], queued: Sequence[Job] = ()
) -> list[Submission]:
    """Return the jobs for these cells, in rising order. `queued` has the sweep's other cells."""
    jobs = _jobs(batch, settings, cells)
    planned = []
    for job in jobs:
        # Nothing runs before the one node. A trial follows the queued cells on two nodes too.
        most_nodes = NETWORK_NODES if job.tries_network else min(job.nodes - 1, NETWORK_NODES)
        others = [other for other in jobs if other is not job]
        after = _largest_of(others, most_nodes) or _largest_of(queued, most_nodes)
        planned.append(Submission(job, after))
    return planned
