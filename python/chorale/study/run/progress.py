"""Shows on stderr how far a study has come."""

from __future__ import annotations

import pathlib
import sys
import threading
import time

from chorale._common.text import duration
from chorale.lab.experiment import Experiment

from ..subjects.store import RUNS

FIRST_REPORT_S = 2
TERMINAL_INTERVAL_S = 0.2
LOG_INTERVAL_S = 30
ERASE_LINE = "\r\033[K"


class Progress:
    """Counts the trainings. All costs are the plan's estimates of processor time.

    Create it before the first training, because the runs that exist by then count as reused.
    """

    def __init__(self, study: Experiment, planned_s: float) -> None:
        self.name = study.command.name
        self.on_terminal = sys.stderr.isatty()
        # Experiment.cached() writes result.json once a run has finished.
        self.reused = {path.parent for path in study.out.glob(f"{RUNS}/*/result.json")}
        self.lock = threading.Lock()
        self.trainings = 0
        self.remaining_s = planned_s
        self.trained_s = 0.0  # Reused runs take no time, so they say nothing about the speed.
        self.began = time.monotonic()
        self.next_report = self.began + FIRST_REPORT_S

    def add(self, folder: pathlib.Path, cost_s: float, stage: str) -> None:
        """Count the finished training in this folder. Several threads may call this."""
        with self.lock:
            self.trainings += 1
            self.remaining_s -= cost_s
            if folder not in self.reused:
                self.trained_s += cost_s
            if self.trained_s > 0 and time.monotonic() >= self.next_report:
                self._report(stage)

    def _report(self, stage: str) -> None:
        now = time.monotonic()
        left_s = self.remaining_s / self.trained_s * (now - self.began)
        left = f"about {duration(left_s)} left" if left_s > 0 else "more than estimated"
        line = f"{self.name}: {stage}, {self.trainings} trainings done, {left}"
        if self.on_terminal:
            print(f"{ERASE_LINE}{line}", end="\r", file=sys.stderr, flush=True)
            self.next_report = now + TERMINAL_INTERVAL_S
        else:
            print(line, file=sys.stderr, flush=True)
            self.next_report = now + LOG_INTERVAL_S

    def erase(self) -> None:
        """Remove the last report from a terminal."""
        if self.on_terminal:
            print(ERASE_LINE, end="", file=sys.stderr)
