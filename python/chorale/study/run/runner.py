"""A study as an experiment. It has four stages.

1. prepare() probes the subjects, and plans each cell.
2. measure_all() tunes all cells, and then trains their chosen settings with the reported seeds.
3. With --recheck, it repeats that with twice the tuning and with new seeds.
4. show() and finish() write the tables and the figure.

Every finished command is stored. A resumed study goes through all stages again, and finds them.
"""

from __future__ import annotations

import shlex
from statistics import median
from typing import Iterable

from chorale._common import outputs, plugins
from chorale._common.errors import WRONG_USAGE, Failure
from chorale._common.lock import Lock
from chorale.lab import tables
from chorale.lab.experiment import Experiment
from chorale.lab.options import Values
from chorale.lab.tables import Row, Rows
from chorale.plots import canvas, curves
from chorale.results.training import traces

from .. import report
from ..grid import Cell, cells_of
from ..subjects import Outcome, Run, Store, is_script
from ..tuning import Setting
from . import folder, keys
from .folder import COMMANDS_FILE, CONTROLS_FILE, CURVES_FILE, FIGURE_FILE, JSON_FILE
from .legends import Reported, legends_of
from .metrics import has_given_direction, metric_of, option_of
from .plan import Plan
from .preparation import set_up
from .progress import Progress
from .rows import as_json, curve_rows, in_column_order, is_of_control, run_row, scored_series
from .training import Training, Trainings, effort


class Study(Experiment):
    """A subclass defines commands()."""

    timed = False
    table = staticmethod(report.table)

    _lock: Lock  # The folder stays claimed for as long as this object lives.
    # prepare() sets these.
    cells: list[Cell]
    plan: Plan
    # measure_all() sets these.
    points: Rows  # of curves.csv
    control_points: Rows
    _reported: list[Reported]  # the runs that have finished
    _points_by_cell: dict[Cell, Rows]
    _tuning_gains: list[float]  # by how much each tuning run's score has improved while it ran
    _reported_gains: list[float]  # the same for the reported runs

    def commands(self) -> Iterable[tuple[str, Values]]:
        """Yield a name and the parsed options of each part. An empty name keeps the methods'."""
        raise NotImplementedError

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        """Return further columns of a run, or other values for its usual ones."""
        return {}

    def check_refusals(self) -> None:
        """Raise Failure if the study cannot do without the cells that are refused."""
        if all(cell.refused for cell in self.cells if not cell.control):
            raise Failure(self.cells[0].refused, WRONG_USAGE)

    @property
    def seeds(self) -> int:
        """The number of reported runs of each cell, without those of --recheck."""
        return self.plan.seeds

    # ---- planning ----

    def claim(self) -> None:
        folder.refuse_newer(self.out)
        folder.refuse_foreign(self.out)
        self._lock = Lock(self.out, "study", "--out")

    def prepare(self) -> None:
        if folder.is_of_earlier_release(self.out):
            self.note(
                f"warning: an earlier release began the study in {self.out}, so all runs are "
                "repeated: its runs stay, and its tables get names such as runs.1.csv"
            )
            folder.keep_tables(self.out)
        self._remember_command()
        folder.mark(self.out)
        plugins.keep(self.out)
        self.cells = self._all_cells()
        store = Store(self)
        set_up(store, self.cells)
        self.plan = Plan(store, self.cells)
        self.check_refusals()

    def _all_cells(self) -> list[Cell]:
        cells: list[Cell] = []
        try:
            for name, args in self.commands():
                cells += cells_of(args, name)
        except ValueError as error:
            raise Failure(str(error), WRONG_USAGE) from None
        return cells

    def _remember_command(self) -> None:
        """The list of a folder's commands lets a user repeat an earlier table."""
        line = f"{self.command.name} {shlex.join(self.typed)}\n"
        with open(self.out / COMMANDS_FILE, "a+", encoding="utf-8") as history:
            history.seek(0)
            if line not in history.read():
                history.write(line)

    # ---- training ----

    def measure_all(self) -> Rows:
        self.note(f"{self.plan.describe_cost()}; finished runs are reused")
        self.points = []
        self.control_points = []
        self._reported = []
        self._points_by_cell = {cell: [] for cell in self.cells}
        self._tuning_gains = []
        self._reported_gains = []
        progress = Progress(self, self.plan.cost().processor_s)
        trainings = Trainings(self.plan, progress)

        least_trials = {title: self.plan.args.trials for title in self.plan.panels()}
        rows = self._tune(trainings, least_trials)
        rows += self._report(trainings, range(1, self.seeds + 1))
        if self.plan.recheck:
            doubled = {title: 2 * effort(cells) for title, cells in self.plan.panels().items()}
            rows += self._tune(trainings, doubled)
            rows += self._report(trainings, range(self.seeds + 1, 2 * self.seeds + 1))
        progress.erase()
        for cell, legend in legends_of(self._reported).items():
            for point in self._points_by_cell[cell]:
                point["legend"] = legend
        self._check_direction(self._reported_gains, tuning=False)
        return rows

    def _tune(self, trainings: Trainings, least_trials: dict[str, int]) -> Rows:
        # A row describes its cell as it is at that moment, so each is made right after its trial.
        rows = [self._add(training, outcome) for training, outcome in trainings.tune(least_trials)]
        self._check_direction(self._tuning_gains, tuning=True)
        return rows

    def _report(self, trainings: Trainings, seeds: range) -> Rows:
        """Return a row for each cell and seed, also for the refused cells."""
        outcomes = trainings.train_chosen(seeds)
        self.check_refusals()
        not_run = Outcome(self.out, {})
        rows = []
        for cell in self.cells:
            for seed in seeds:
                training = Training(cell, cell.search.chosen, seed)
                rows.append(self._add(training, outcomes.get(training, not_run)))
        return rows

    def _run_of(self, training: Training) -> Run:
        """A refused cell may have no schedule."""
        if training.cell.refused:
            return keys.run_of(training.cell, training.setting)
        return self.plan.planner.run_of(training.cell, training.setting)

    def _add(self, training: Training, outcome: Outcome) -> Row:
        """Keep a training's curve and its gain, and return its row."""
        row = run_row(training, self._run_of(training), outcome, self.out)
        row.update(self.columns(training.cell, training.setting, outcome))
        series = scored_series(training, outcome)
        if not training.tuning:
            points = self.control_points if training.cell.control else self.points
            added = curve_rows(row, series)
            points += added
            self._points_by_cell[training.cell] += added
            if series:
                self._reported.append(Reported(training.cell, training.setting, outcome.wire))
        if len(series) > 1:
            metric = metric_of(training.cell, training.tuning)
            gains = self._tuning_gains if training.tuning else self._reported_gains
            gains.append(metric.as_score(series[-1].value - series[0].value))
        return row

    def _check_direction(self, gains: list[float], tuning: bool) -> None:
        """Stop if most trainings got worse by a metric whose direction the study has guessed.

        The guess comes from the script's name for the value. A wrong one would invert the ranking.
        """
        metric = metric_of(self.cells[0], tuning)
        is_the_score = metric == metric_of(self.cells[0], tuning=False)
        option = option_of(tuning and not is_the_score)
        has_prefix = has_given_direction(self.cells[0], tuning)
        is_defined_by_script = is_script(self.plan.args.words) and metric.name != "training_loss"
        if has_prefix or not is_defined_by_script or not gains:
            return
        if median(gains) < 0:
            name = metric.name
            trend = "falls" if metric.higher_is_better else "rises"
            raise Failure(
                f"{name} {trend} in most trainings, so it is unclear what is better: "
                f"pass --{option}=max:{name} or --{option}=min:{name}; finished runs are reused",
                WRONG_USAGE,
            )

    # ---- reporting ----

    def _write_controls(self, name: str, rows: Rows) -> None:
        """An earlier command in this folder may have had controls, although this one has none."""
        if rows:
            outputs.write(self.out / name, tables.to_csv(rows))
        else:
            outputs.make_room(self.out / name)

    def write_rows(self, rows: Rows) -> None:
        ordered = in_column_order(rows)
        of_methods = [row for row in ordered if not is_of_control(row)]
        outputs.write(self.out / self.rows_file, tables.to_csv(of_methods))  # The runs are stored.
        self._write_controls(CONTROLS_FILE, list(filter(is_of_control, ordered)))

    def show(self, rows: Rows, table: str) -> None:
        json_text = as_json(rows)
        outputs.write(self.out / JSON_FILE, json_text)
        outputs.write(self.out / CURVES_FILE, tables.to_csv(self.points))
        self._write_controls(traces.CONTROLS_FILE, self.control_points)
        super().show(rows, json_text if self.plan.args.json else table)

    def finish(self, rows: Rows) -> None:
        """Draw the curves that show() has written. Experiment.run() calls that first."""
        found = traces.load(str(self.out / CURVES_FILE))
        x_axis = "time" if self.plan.args.budget else "steps"
        canvas.save(curves.figure(found, x_axis), str(self.out / FIGURE_FILE))
