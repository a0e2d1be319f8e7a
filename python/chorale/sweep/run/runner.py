"""Runs the missing cells of a sweep in their order, and stores each row at once."""

from __future__ import annotations

import collections
import contextlib
import math
import time
from typing import Callable, Sequence

from chorale._common.text import duration
from chorale.results.cells import name_of

from ..command_line.modes import Mode
from ..grid import plan
from ..grid.cells import Cell, Row
from ..running import log
from ..store import cell_rows
from ..store.work import Work
from . import other_bandwidths, real_runs, simulation, slow_paths
from .progress import Progress, log_cell
from .simulate_ahead import Simulator


def failure_line(rows: Sequence[Row]) -> str:
    """Describe rows that have failed for the same reason."""
    first, *others = rows
    more = f" and {len(others)} more" if others else ""
    cell = f"{first['mode']} {name_of(first)} on {first['workers']}"
    return f"failed: {cell}{more}: {first['reason']}"


class Clock:
    """Estimates the remaining time from the finished cells."""

    def __init__(self) -> None:
        self._seconds: dict[Mode, float] = collections.defaultdict(float)
        self._weights: dict[Mode, float] = collections.defaultdict(float)

    def took(self, cell: Cell, seconds: float) -> None:
        self._seconds[cell.mode] += seconds
        self._weights[cell.mode] += cell.mode.weight(cell.workers)

    def _seconds_for(self, cell: Cell) -> float:
        mode = cell.mode
        finished = self._weights[mode]
        unit_s = self._seconds[mode] / finished if finished else mode.first_guess_s
        return unit_s * mode.weight(cell.workers)

    def left(self, pending: Sequence[Cell]) -> str:
        return duration(sum(map(self._seconds_for, pending)))


class Runner:
    def __init__(
        self, work: Work, planned: Sequence[Cell], before_row: Callable[[], None] = lambda: None
    ) -> None:
        self._work = work
        self._before_row = before_row
        self._settings = work.settings
        self._pending = work.missing(planned)
        self._cells = [cell for cell in planned if not work.shared(cell)]
        self._guard = slow_paths.Guard(work, planned)
        self._timer = real_runs.Timer(work.settings)
        self._clock = Clock()
        self._failures = 0

    def run(self, show: Callable[[bool], None] = lambda _only_table: None) -> None:
        """A failed cell gets a row, but lost nodes and a slow path raise Failure.

        If other cells follow, show() is called for the simulated table, and again for its verdicts.
        """
        done = len(self._cells) - len(self._pending)
        left = self._clock.left(self._pending)
        log(f"{len(self._cells)} configurations, {done} done before, about {left} for the others")
        ahead = Simulator(self._settings, self._pending, simulation.simulate)
        simulated = [cell for cell in self._cells if not cell.mode.starts_workers]
        further = plan.only_in_report(self._settings.options)
        in_summary = [cell for cell in simulated if cell.name not in further]
        with contextlib.ExitStack() as stack:
            stack.callback(ahead.cancel)
            progress = stack.enter_context(Progress())
            for cell in self._cells:
                if cell in self._pending:
                    progress.show(self._position(cell))
                    self._run_cell(cell, ahead)
                self._work.share(cell)
                if cell in in_summary[-1:] and self._pending:
                    progress.clear()
                    show(True)
                if cell in simulated[-1:]:
                    other_bandwidths.add(self._work, simulated)
                if cell in simulated[-1:] and self._pending:
                    progress.clear()
                    show(False)

    def _position(self, cell: Cell) -> str:
        count = len(self._cells)
        number = count - len(self._pending) + 1
        failed = f", {self._failures} failed" if self._failures else ""
        name = f"{cell.mode.name} {cell.name} on {cell.workers}"
        return f"[{number}/{count}] {self._clock.left(self._pending)} left{failed}: {name}"

    def _run_cell(self, cell: Cell, ahead: Simulator) -> None:
        self._guard.check(cell, self._pending)
        began = time.monotonic()
        ahead.wait_for(cell)
        run = self._timer.fields_of if cell.mode.starts_workers else self._simulate
        row = cell_rows.finished_row(self._settings, cell, run)
        self._before_row()
        self._work.table.put(row)
        self._pending.remove(cell)
        seconds = time.monotonic() - began
        self._clock.took(cell, seconds)
        log_cell(self._settings.folder, row, seconds)
        if row["status"] == "failed":
            self._note_failure(cell, row)

    def _simulate(self, cell: Cell) -> cell_rows.Fields:
        baseline = self._work.row(cell.baseline) or {}
        images_per_s = float(baseline.get("images_per_s") or math.nan)
        return simulation.fields_of(self._settings, cell, images_per_s)

    def _note_failure(self, cell: Cell, row: Row) -> None:
        self._failures += 1
        # The first failure lets the user stop a hopeless sweep. A batch job has no summary that
        # names the others.
        is_first = self._failures == 1 and bool(self._pending)
        if is_first or self._settings.options["job"]:
            log(failure_line([row]))
        cluster = self._settings.cluster
        if cluster and cell.mode.starts_workers and self._pending:
            cluster.check_again()
