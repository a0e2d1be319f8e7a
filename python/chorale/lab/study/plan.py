"""What a study decides before its first training: seeds, threads, schedules and steps."""

from __future__ import annotations

import os
from typing import NamedTuple

from chorale._common.errors import WRONG_USAGE, Failure, Refused
from chorale._common.text import duration

from ..experiment import Experiment
from ..grid import Cell
from ..grid.placeholders import placeholders
from ..subjects import is_script
from ..tuning import DECAYS, first_batch_size, first_setting
from .budget import Planner, stop_if_too_short
from .keys import run_of
from .parallel import map_in_threads

USUAL_WIDENING = 1.5  # Tuning takes about this multiple of its first grid.
MOST_WARMUP = 0.2  # the largest share of a run that a warm-up of fixed length may take


class Cost(NamedTuple):
    trainings: int
    processor_s: float


class Plan:
    """The plan for cells that have been through set_up(). The first cell's options hold for all.

    Planning changes the cells: each gets its schedule and its bucket, or the reason for a refusal.
    """

    def __init__(self, study: Experiment, cells: list[Cell]) -> None:
        self.study = study
        self.cells = cells
        self.args = cells[0].args
        self.planner = Planner(study)
        self.cores = len(os.sched_getaffinity(0))
        self.jobs = self.args.jobs or self._default_jobs()  # trainings at once
        self.seeds: int = self.args.seeds
        self.recheck: bool = self.args.recheck
        if is_script(self.args.words):
            self._limit_seeds_of_script()
            self._warn_of_shared_pass()
        self.steps: dict[Cell, int] = {}  # with the first setting; a refused cell may have none
        map_in_threads(self._plan_cell, cells, self.cores)

    def _default_jobs(self) -> int:
        if is_script(self.args.words):  # Each worker of a script is a process.
            return max(1, self.cores // self.cells[0].workers)
        return self.cores

    def _limit_seeds_of_script(self) -> None:
        """A script that gets no seed would repeat the same training."""
        if self.seeds > 1 and "seed" not in placeholders(*self.args.words):
            self.study.note(
                "warning: the script gets no {seed}, so each method runs once and is not ranked: "
                "add --seed={seed}"
            )
            self.seeds = 1
            self.recheck = False

    def _warn_of_shared_pass(self) -> None:
        """All tuned values share one time of a pass. With --pass, the varied values do too."""
        sharing = set(self.args.tune or {})
        if self.args["pass"]:
            sharing.update(self.args.vary or {})
        passed_to_script = sharing & placeholders(*self.args.words)
        without_effect_on_time = {"lr", *DECAYS}
        for key in sorted(passed_to_script - without_effect_on_time):
            self.study.note(
                f"warning: all values of {key} get the same time per step, "
                f"which is unfair if {key} changes that time"
            )

    def _plan_cell(self, cell: Cell) -> None:
        try:
            self.planner.choose(cell)
            first_run = run_of(cell, first_setting(cell.search.axes))  # with the chosen schedule
            steps = self.planner.steps_of(first_run, cell.extra_s)
        except Refused as refusal:
            stop_if_too_short(cell, refusal)
            cell.refused = str(refusal)
            return
        self.steps[cell] = steps
        warmup = cell.subject.fixed_warmup
        if cell.budget_s and warmup > max(1, MOST_WARMUP * steps):
            raise Failure(
                f"the warm-up takes {warmup} of the {steps} steps of {cell.name} "
                f"on {cell.platform}, which is unfair: use --warmup-steps={{steps/20}}",
                WRONG_USAGE,
            )

    def panels(self) -> dict[str, list[Cell]]:
        """Return the cells that are not refused so far, by the title of their panel."""
        panels: dict[str, list[Cell]] = {cell.panel: [] for cell in self.cells}
        for cell in self.cells:
            if not cell.refused:
                panels[cell.panel].append(cell)
        return {title: cells for title, cells in panels.items() if cells}

    def cost_s(self, cell: Cell, tuning: bool) -> float:
        """Estimate the processor time of one training of this cell."""
        return float(cell.subject.cost_s(self.steps[cell], tuning))

    def cost(self) -> Cost:
        """Estimate the whole study. The number of tuning runs is a guess."""
        rounds = 2 if self.recheck else 1
        reported_runs = rounds * self.seeds
        trainings = 0
        processor_s = 0.0
        for cells in self.panels().values():
            first_grid = max(first_batch_size(cell.search.axes) for cell in cells)
            trials = max(round(USUAL_WIDENING * first_grid), self.args.trials)
            for cell in cells:
                tuning_runs = rounds * trials if cell.search.axes else 0
                trainings += tuning_runs + reported_runs
                processor_s += tuning_runs * self.cost_s(cell, tuning=True)
                processor_s += reported_runs * self.cost_s(cell, tuning=False)
        return Cost(trainings, processor_s)

    def describe_cost(self) -> str:
        cost = self.cost()
        return (
            f"about {cost.trainings} trainings and {duration(cost.processor_s)} of processor time, "
            f"which is {duration(cost.processor_s / self.cores)} on these {self.cores} cores"
        )
