"""What a study decides before its first training: seeds, threads, schedules and steps."""

from __future__ import annotations

import os
from typing import NamedTuple

from chorale._common.errors import WRONG_USAGE, Failure, Refused
from chorale._common.text import duration

from ..grid import Cell
from ..grid.cells import plain_key
from ..grid.options import WIRE
from ..grid.placeholders import placeholders
from ..subjects import Run, RunFailed, Store, is_script
from ..tuning import FINALISTS, WITHOUT_EFFECT_ON_TIME, Search, first_batch_size, starts
from .axes import WIRE_FORMATS
from .budget import Planner, stop_if_too_short
from .parallel import map_in_threads

USUAL_WIDENING = 1.5  # Tuning takes about this multiple of its first grid.
LEAST_GAIN = 0.01  # A control compresses more only for this share of further steps.
MOST_WARMUP = 0.2  # the largest share of a run that a warm-up of fixed length may take
# These hyperparameters of scripts leave the time of a step as it is.
USUAL_KEYS = (
    *("learning-rate", "min-lr", "warmup", "warmup-steps", "weight-decay", "wd"),
    *("eps", "dropout", "label-smoothing", "clip", "grad-clip"),
)


class Cost(NamedTuple):
    trainings: int
    processor_s: float


def _usual_trials(cell: Cell) -> int:
    """With several wire formats, two searches run side by side."""
    searches = 2 if any(len(axis.names) > 1 for axis in cell.search.axes) else 1
    return round(searches * USUAL_WIDENING * first_batch_size(cell.search.axes))


def _keep_useful_formats(control: Cell, starting_runs: list[Run]) -> None:
    """Tune only the usual formats that make more steps than every more exact one, and the user's.

    The fastest format comes last, and so gets a search of its own.
    """
    steps_by_format: dict[str, int] = {}
    for run in starting_runs:
        name = run.values.get(WIRE, "")
        is_faster = run.steps > (1 + LEAST_GAIN) * max(steps_by_format.values(), default=0)
        if is_faster or name not in WIRE_FORMATS:
            steps_by_format[name] = run.steps
    names = sorted(steps_by_format, key=lambda name: steps_by_format[name])
    axes = [
        axis._replace(names=names) if axis.key == WIRE else axis for axis in control.search.axes
    ]
    control.search = Search(axes)


class Plan:
    """The plan for cells that have been through set_up(). The first cell's options hold for all.

    Planning marks the cells that are refused.
    """

    def __init__(self, store: Store, cells: list[Cell]) -> None:
        self.study = store.study
        self.cells = cells
        self.args = cells[0].args
        self.planner = Planner(store)
        self.cores = len(os.sched_getaffinity(0))
        self.jobs = self.args.jobs or self._default_jobs()  # trainings at once
        self.seeds: int = self.args.seeds
        self.recheck: bool = self.args.recheck
        if is_script(self.args.words):
            self._limit_seeds_of_script()
            self._check_shared_pass()
        # The first setting of each cell, with its steps and its fastest tuned wire format. A
        # refused cell may have none.
        self.first_runs: dict[Cell, Run] = {}
        map_in_threads(self._plan_cell, cells, self.cores)

    def _default_jobs(self) -> int:
        if is_script(self.args.words):  # Each worker of a script is a process.
            return max(1, self.cores // self.cells[0].workers)
        return 1 if any(cell.subject.shares_gpu for cell in self.cells) else self.cores

    def _limit_seeds_of_script(self) -> None:
        """A script that gets no seed would repeat the same training."""
        if self.seeds > 1 and "seed" not in placeholders(*self.args.words):
            self.study.note(
                "warning: the script gets no {seed}, so each method runs once and is not ranked: "
                "add --seed={seed}"
            )
            self.seeds = 1
            self.recheck = False

    def _check_shared_pass(self) -> None:
        """All tuned values share one time of a pass, and so do the entries of one --pass."""
        sharing = set(self.cells[0].tuned or {})
        if self.args["pass"]:
            entries = [cell for cell in self.cells if not cell.control and "pass" not in cell.own]
            for key in {key for cell in entries for key in cell.own}:
                if len({cell.own.get(key) for cell in entries}) > 1:
                    sharing.add(key)
        harmless = map(
            plain_key, [*WITHOUT_EFFECT_ON_TIME, *USUAL_KEYS, *(self.args["same-time"] or ())]
        )
        doubtful = {plain_key(key) for key in sharing & placeholders(*self.args.words)}
        doubtful -= set(harmless)
        if doubtful and self.args.budget:
            key = min(doubtful)
            raise Failure(
                f"all values of {key} would get the same time per step: give each an --entry "
                f"with its own time, or pass --same-time={key} if they do take the same time",
                WRONG_USAGE,
            )

    def _starting_runs(self, cell: Cell) -> list[Run]:
        """Return a run for each start of the cell's search. Raises Refused if none can run."""
        runs = []
        refusals = []
        for setting in starts(cell.search.axes):
            try:
                run = self.planner.run_of(cell, setting)
                runs.append(run._replace(steps=self.planner.steps_of(run)))
            except Refused as refusal:
                refusals.append(refusal)
        if not runs:
            raise refusals[0]
        return runs

    def _plan_cell(self, cell: Cell) -> None:
        try:
            runs = self._starting_runs(cell)
        except Refused as refusal:
            stop_if_too_short(cell, refusal)
            cell.refused = str(refusal)
            return
        except RunFailed as failure:
            if not cell.control:
                raise
            cell.refused = str(failure)  # A script need not run on one worker.
            return
        if cell.control:
            _keep_useful_formats(cell, runs)
        run = max(runs, key=lambda run: run.steps)
        self.first_runs[cell] = run
        warmup = cell.subject.fixed_warmup
        if cell.budget_s and warmup > max(1, MOST_WARMUP * run.steps):
            cause = (
                f"the warm-up takes {warmup} of the {run.steps} steps of {cell.name} "
                f"on {cell.platform}, which is unfair: "
                "pass --warmup-steps={steps/20} after --"
            )
            if not cell.control:
                raise Failure(cause, WRONG_USAGE)
            cell.refused = cause

    def panels(self) -> dict[str, list[Cell]]:
        """Return the cells that are not refused so far, by the title of their panel."""
        panels: dict[str, list[Cell]] = {cell.panel: [] for cell in self.cells}
        for cell in self.cells:
            if not cell.refused:
                panels[cell.panel].append(cell)
        return {title: cells for title, cells in panels.items() if cells}

    def cost_s(self, cell: Cell, tuning: bool) -> float:
        """Estimate the processor time of one training of this cell."""
        steps = self.first_runs[cell].steps * cell.training_workers // cell.workers
        return float(cell.subject.cost_s(steps, tuning))

    def cost(self) -> Cost:
        """Estimate the whole study. The number of tuning runs is a guess."""
        rounds = 2 if self.recheck else 1
        reported_runs = rounds * self.seeds
        trainings = 0
        processor_s = 0.0
        for cells in self.panels().values():
            trials = max(self.args.trials, *(_usual_trials(cell) for cell in cells))
            trials += FINALISTS
            for cell in cells:
                tuning_runs = rounds * trials if cell.search.axes else 0
                trainings += tuning_runs + reported_runs
                processor_s += tuning_runs * self.cost_s(cell, tuning=True)
                processor_s += reported_runs * self.cost_s(cell, tuning=False)
        return Cost(trainings, processor_s)

    def describe_cost(self) -> str:
        cost = self.cost()
        return (
            f"about {cost.trainings} trainings and {duration(cost.processor_s)} of CPU time, "
            f"which is {duration(cost.processor_s / self.cores)} on these {self.cores} cores"
        )
