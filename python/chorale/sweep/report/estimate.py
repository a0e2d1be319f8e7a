"""Estimates how long a cell takes, for --dry-run.

A run takes a fixed time to start, and then trains at an assumed rate. Once the table has the
baseline, its measured rate replaces the assumed one.
"""

from __future__ import annotations

from typing import Any

from chorale._common.errors import Failure

from ..command_line import model_size, scopes
from ..command_line.defaults import Steps
from ..grid import run_length
from ..grid.cells import Cell
from ..grid.origin import GENERATED
from ..store.work import Work

CLUSTER_START_S = 15.0  # launching a run, loading the data, tuning the kernels
LOCAL_START_S = 1.0
# These are the rates of one worker with ResNet-50 at 224 pixels.
CPU_IMAGES_PER_S = 10.0
GPU_IMAGES_PER_S = 200.0
EFFICIENCY = 0.5  # of every cell but the baseline


def has_own_data(settings: Any) -> bool:
    """True if the user has named a real data set."""
    return "data" in settings.options["given"] and settings.options["data"] != GENERATED


def steps_of(settings: Any, cell: Cell) -> Steps:
    """Return the cell's untimed and timed steps, even if chorale will refuse the cell."""
    try:
        return run_length.steps_of(settings, cell)
    except Failure:
        return settings.steps(cell.mode)


class Estimator:
    """Estimates the cells of one sweep. Ask for each cell once, in the order of the runs."""

    def __init__(self, work: Work) -> None:
        self.work = work
        self.settings = work.settings
        self.counts_with_warm_cache: set[int] = set()

    def seconds(self, cell: Cell) -> float:
        """Return the time for the runs of a cell that is not simulated, and of its baseline."""
        settings = self.settings
        baseline = cell.baseline
        baseline_s = self._run_seconds(baseline, sum(settings.steps(cell.mode)), efficiency=1.0)
        if cell == baseline:
            run_s = baseline_s
        else:
            run_s = self._run_seconds(cell, sum(steps_of(settings, cell)), EFFICIENCY)

        # Each run is followed by one of the baseline. Cells on a limited link reuse an earlier one.
        repeats_baseline = cell != baseline and not cell.link and not cell.mode.has_peers
        turn_s = run_s + baseline_s if repeats_baseline else run_s
        total_s = turn_s * settings.options["repeats"]

        # The first run on each worker count only fills the file cache.
        reads_files = cell.mode.trains and has_own_data(settings)
        if reads_files and cell.workers not in self.counts_with_warm_cache:
            self.counts_with_warm_cache.add(cell.workers)
            total_s += run_s
        return float(total_s)

    def _run_seconds(self, cell: Cell, steps: int, efficiency: float) -> float:
        """Return the time of a single run."""
        start_s = CLUSTER_START_S if self.settings.on_cluster(cell) else LOCAL_START_S
        images_per_worker: int = steps * self.settings.batch_of(cell)
        return start_s + images_per_worker / self._baseline_images_per_s(cell) / efficiency

    def _baseline_images_per_s(self, cell: Cell) -> float:
        row = self.work.row(cell.baseline)
        if row and row["status"] == "ok":
            return float(row["images_per_s"])
        if model_size.is_given(self.settings.options):
            return float(self.settings.batch_of(cell) / self.settings.options["pass"])
        # The other modes sleep for the compute times of a GPU.
        on_cpu = scopes.CPU_TRAINING in self.settings.scopes(cell)
        return CPU_IMAGES_PER_S if on_cpu else GPU_IMAGES_PER_S
