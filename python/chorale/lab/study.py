"""Runs a study (docs/study.md): it plans the cells, tunes them with equal effort, trains their seeds, and reports.

`chorale study` passes its own options. Our published studies are subclasses that list several such commands.
"""

from __future__ import annotations

import json
import math
import os
import re
import shlex
import sys
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from statistics import median
from typing import Any, Callable, Iterable, Sequence, TypeVar

from chorale._common.lock import Lock
from chorale._common.text import duration
from chorale.plots import canvas, curves

from . import budget, grid, tables, verdicts
from .experiment import Experiment, Failure
from .grid import Cell
from .options import Command, Option, Values, whole
from .subjects import Outcome, Refused, Script, Subject, Trainer, is_script
from .tables import Row, Rows
from .tuning import DECAYS, DIVERGED, Search, Setting

Item = TypeVar("Item")
TUNING_SEED = 1000  # No reported run has this seed.
USUAL_WIDENING = 1.5  # Tuning takes about this multiple of its first grid.
MOST_WARMUP = 0.2  # the largest share of a run that a warm-up of fixed length may take
VERSION = 1  # of runs.csv and study.json
FASHION_MNIST = "/usr/share/datasets/fashion-mnist"


def metric(text: str) -> tuple[str, int]:
    """Return the name in --score or --tune-by, and 1 if higher values are better, or else -1."""
    side, _, name = text.rpartition(":") if text.startswith(("max:", "min:")) else ("", "", text)
    return name, 1 if side == "max" or (
        not side and re.search("acc|top.?[15]", name, re.IGNORECASE)
    ) else -1


def metric_of(cell: Cell, tuning: bool) -> tuple[str, int]:
    score = cell.args.score or cell.subject.score
    return metric((cell.args.tune_by or cell.subject.tune_by or score) if tuning else score)


def final(cell: Cell, outcome: Outcome, tuning: bool) -> float:
    """Return a run's last value, or NaN if it diverged."""
    name = metric_of(cell, tuning)[0]
    if outcome.series and not outcome.series.get(name):
        known = ", ".join(key for key, points in outcome.series.items() if points)
        raise Failure(
            f"the training has no values of {name}: choose --{'tune-by' if tuning else 'score'} from {known}",
            2,
        )
    step, seconds, _, value = outcome.series[name][-1] if outcome.series else (0, 0, 0, math.nan)
    if (
        seconds < (1 - budget.TOLERANCE) * outcome.seconds
        and step < (1 - budget.TOLERANCE) * outcome.steps
    ):
        raise Failure(
            f"the last {name} is from step {step} of {outcome.steps}: compute it after the last step too, "
            "or pass {steps/40} as its interval",
            2,
        )
    return value if math.isfinite(value) else math.nan


class Study(Experiment):
    kind, timed = "Simulated", False
    table = staticmethod(verdicts.table)
    next_report: float
    trained_s: float  # the estimated cost of the finished runs that were not reused

    def commands(self) -> Iterable[tuple[str, Values]]:
        """Yield the parsed options of each part, and a name for its method or an empty string."""
        raise NotImplementedError

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        """Return further columns of a run."""
        return {}

    # ---- planning ----

    def claim_folder(self) -> None:
        """A folder serves one study at a time. The list of its commands lets a user repeat an earlier table."""
        self.lock = Lock(self.out, "study", "--out")
        self.history = open(self.out / "commands.txt", "a+", encoding="utf-8")
        self.history.seek(0)
        if (line := f"{self.command.name} {shlex.join(self.typed)}\n") not in self.history.read():
            print(line, end="", file=self.history, flush=True)

    def attach_subject(
        self, cell: Cell, known: dict[Any, Subject], measured: dict[Any, str]
    ) -> None:
        args, script = cell.args, is_script(cell.args.words)
        used = grid.placeholders(*args.words)
        tune = (
            args.tune if args.tune is not None else {"lr": []} if not script or "lr" in used else {}
        )
        tune = {key: typed for key, typed in tune.items() if key not in cell.varied}
        for key in sorted(
            grid.placeholders(cell.spec, *args.words) - {*tune, *cell.varied, *grid.SUPPLIED}
        ):
            raise Failure(f"the placeholder {{{key}}} has no value: name it in --tune or --vary", 2)
        kind = Script if script else Trainer
        values: dict[str, Any] = {
            key: value
            for key, value in cell.varied.items()
            if key in used or (not budget.method_option(cell, key) and kind.takes(self, key))
        }
        if script:
            first = Search(
                [budget.axis_of(cell, key, typed) for key, typed in tune.items() if key in used]
            )
            values.update(first.setting(first.origin))
        same = (
            cell.workers,
            repr(
                (args.words, values, [args[name] for name in ("profile", "pass", "wire", "inject")])
            ),
        )
        cell.subject = known[same] = known.get(same) or kind(self, cell, values, measured)
        cell.search = Search(
            [
                budget.axis_of(cell, key, typed)
                for key, typed in tune.items()
                if budget.uses(cell, key)
            ]
        )

    def plan(self, cell: Cell) -> None:
        try:
            self.planner.choose(cell)
            self.steps[cell] = self.planner.with_steps(
                budget.run_of(cell, cell.search.best), cell.extra_s
            ).steps
        except budget.TooShort as error:
            raise Failure(f"{cell.name} on {cell.platform}: {error.args[0]}", 2) from None
        except Refused as error:
            cell.refused = error.args[0]
            return
        if cell.budget_s and cell.subject.fixed_warmup > max(1, MOST_WARMUP * self.steps[cell]):
            raise Failure(
                f"the warm-up takes {cell.subject.fixed_warmup} of the {self.steps[cell]} steps of {cell.name} on "
                f"{cell.platform}, which is unfair: use --warmup-steps={{steps/20}}",
                2,
            )

    def prepare(self) -> None:
        self.claim_folder()
        try:
            self.cells = [
                cell for name, args in self.commands() for cell in grid.cells_of(args, name)
            ]
        except ValueError as error:
            raise Failure(str(error), 2) from None
        self.settings = args = self.cells[0].args
        known: dict[Any, Subject] = {}
        measured: dict[Any, str] = {}
        for cell in self.cells:
            self.attach_subject(cell, known, measured)
        for option, keys in ("vary", set(args.vary or ()) - {"workers"}), ("tune", args.tune or ()):
            for key in (
                key for key in keys if not any(budget.uses(cell, key) for cell in self.cells)
            ):
                raise Failure(
                    f"--{option}={key}: it is neither a placeholder {{{key}}} nor an open option of a method or of "
                    "chorale train: check the spelling",
                    2,
                )
        self.seeds, self.cores = args.seeds, len(os.sched_getaffinity(0))
        self.jobs = args.jobs or (
            max(1, self.cores // self.cells[0].workers) if is_script(args.words) else self.cores
        )
        if (
            is_script(args.words)
            and "seed" not in grid.placeholders(*args.words)
            and self.seeds > 1
        ):
            self.note(
                "warning: the script gets no {seed}, so each method runs once and is not ranked: add --seed={seed}"
            )
            self.seeds, args["recheck"] = 1, False
        shared = (
            set(args.tune or ()) | set(args.vary or () if args["pass"] else ())
        ) & grid.placeholders(*args.words)
        for key in sorted(shared - {"lr", *DECAYS}) if is_script(args.words) else ():
            self.note(
                f"warning: all values of {key} get the same time per step, which is unfair if {key} changes that time"
            )
        self.planner = budget.Planner(self)
        self.steps: dict[Cell, int] = {}  # with the first setting
        self.each(self.plan, self.cells, self.cores)
        self.check_refusals()
        self.planned_runs, self.planned_s = self.estimate()

    def cost(self) -> str:
        return (
            f"about {self.planned_runs} trainings and {duration(self.planned_s)} of processor time, which is "
            f"{duration(self.planned_s / self.cores)} on these {self.cores} cores"
        )

    def check_refusals(self) -> None:
        if all(cell.refused for cell in self.cells):
            raise Failure(self.cells[0].refused, 2)

    def running(self) -> dict[str, list[Cell]]:
        """Return the cells of each panel, without the refused ones."""
        panels: dict[str, list[Cell]] = {}
        for cell in self.cells:
            panels.setdefault(cell.panel, []).extend([cell] * (not cell.refused))
        return {panel: cells for panel, cells in panels.items() if cells}

    def estimate(self) -> tuple[int, float]:
        runs, seconds, rounds = 0, 0.0, 1 + self.settings.recheck
        for cells in self.running().values():
            first = max(len(Search(cell.search.axes).wanted(0)) for cell in cells)
            for cell in cells:
                trials = (
                    rounds
                    * max(round(USUAL_WIDENING * first), self.settings.trials)
                    * bool(cell.search.axes)
                )
                for count, tuning in (trials, True), (rounds * self.seeds, False):
                    runs, seconds = (
                        runs + count,
                        seconds + count * cell.subject.cost_s(self.steps[cell], tuning),
                    )
        return runs, seconds

    # ---- training ----

    @staticmethod
    def each(work: Callable[[Item], Any], items: Sequence[Item], jobs: int) -> list[Any]:
        """After a failure, the running items finish and no others start."""
        with ThreadPoolExecutor(jobs) as pool:
            futures = [pool.submit(work, item) for item in items]
            try:
                for future in wait(futures, return_when=FIRST_EXCEPTION).done:
                    future.result()
                return [future.result() for future in futures]
            finally:
                for future in futures:
                    future.cancel()

    def show_progress(self, text: str) -> None:
        now, terminal = time.monotonic(), sys.stderr.isatty()
        if now >= self.next_report and self.trained_s:
            self.next_report = now + (0.2 if terminal else 30)
            left_s = (self.planned_s - sum(self.done)) / self.trained_s * (now - self.began)
            left = f"about {duration(left_s)} left" if left_s > 0 else "more than estimated"
            line = f"{self.command.name}: {text}, {len(self.done)} trainings done, {left}"
            print(
                f"\r\033[K{line}\r" if terminal else f"{line}\n",
                end="",
                file=sys.stderr,
                flush=True,
            )

    def train(self, wanted: Sequence[tuple[Cell, Setting, int]]) -> list[Outcome | Refused]:
        """Run these settings with these seeds. The longest runs start first."""

        def one(item: tuple[Cell, Setting, int]) -> Outcome | Refused:
            cell, setting, seed = item
            tuning = seed == TUNING_SEED
            run = budget.run_of(cell, setting)._replace(
                seed=seed, tuning=tuning, threads=max(1, self.cores // jobs)
            )
            try:
                outcome = self.planner.train(run)
            except Refused as error:
                return error
            self.done.append(cost_s := cell.subject.cost_s(self.steps[cell], tuning))
            self.trained_s += cost_s * (outcome.folder not in self.earlier)
            self.show_progress("tuning" if tuning else "running the seeds")
            return outcome

        jobs, order = (
            min(self.jobs, len(wanted)),
            sorted(wanted, key=lambda item: -self.steps[item[0]]),
        )
        outcomes = dict(zip(order, self.each(one, order, max(1, jobs))))
        return [outcomes[item] for item in wanted]

    def tune(self, least: dict[str, int]) -> Rows:
        """Within a panel, every method gets as many trials as the one that needs the most."""
        rows: Rows = []
        while True:
            wanted = [
                (cell, setting, TUNING_SEED)
                for panel, cells in self.running().items()
                for cell in cells
                for setting in cell.search.wanted(max(least[panel], self.effort(cells)))
            ]
            if not wanted:
                self.check_direction(True)
                return rows
            for (cell, setting, seed), outcome in zip(wanted, self.train(wanted)):
                if isinstance(outcome, Refused):
                    cell.search.scores[setting] = None
                    cell.refused = outcome.args[0] if not cell.search.trials else ""
                    continue
                value, cell.refused = final(cell, outcome, True), ""
                cell.search.scores[setting] = (
                    DIVERGED if math.isnan(value) else metric_of(cell, True)[1] * value
                )
                rows.append(self.row(cell, setting, seed, outcome))

    @staticmethod
    def effort(cells: Sequence[Cell]) -> int:
        """A method that diverges with every setting does not make the others try more."""
        return max(
            (
                cell.search.trials
                for cell in cells
                if cell.search.scores.get(cell.search.best) != DIVERGED
            ),
            default=0,
        )

    def row(self, cell: Cell, setting: Setting, seed: int, outcome: Outcome) -> Row:
        tuning = seed == TUNING_SEED
        (name, sign), value = metric_of(cell, tuning), final(cell, outcome, tuning)
        status = (
            f"refused: {cell.refused}"
            if cell.refused
            else "diverged"
            if math.isnan(value)
            else "ok"
        )
        points = outcome.series[name] if status == "ok" else []
        tuned_by = metric_of(cell, True)[0]
        tuned_by += f" on {cell.subject.tuned_on}" * (tuned_by != "training_loss")
        self.rises[tuning] += [(last[3] - points[0][3]) * sign for last in points[1:][-1:]]
        row = {
            "method": cell.name,
            "platform": cell.platform,
            "budget_s": cell.budget_s or "",
            "vary": "; ".join(f"{key}={text}" for key, text in cell.varied.items()),
            "panel": cell.panel,
            "workers": cell.workers,
            "purpose": "tuning" if tuning else "result",
            "seed": seed,
            "status": status,
            "score": name,
            "better": "higher" if sign > 0 else "lower",
            "value": value if points else "",
            "steps": outcome.steps,
            "simulated_s": round(outcome.seconds, 6) if points else "",
            "bytes_per_worker": round(points[-1][2]) if points else "",
            "spec": budget.run_of(cell, setting).spec,
            "bucket": cell.bucket,
            "wire": outcome.wire,
            "tuned": " ".join(f"{key}={number:g}" for key, number in setting),
            "trials": "" if tuning else cell.search.trials,
            "at_edge": ""
            if tuning or not cell.search.trials
            else "yes"
            if cell.search.beyond_edge()
            else "no",
            "tuned_by": tuned_by * bool(cell.search.trials),
            "subject": cell.subject.title,
            "folder": os.path.relpath(outcome.folder, self.out),
            "table_version": VERSION,
        }
        if not tuning:
            shared = {
                **row,
                "quantity": name,
                "status": status.partition(":")[0],
                "table_version": curves.VERSION,
            }
            for point in [dict(zip(curves.COLUMNS[2:6], at)) for at in points] or [
                {}
            ]:  # A failed run keeps one empty row.
                self.points.append(
                    {key: {**shared, "step": "", **point}[key] for key in curves.COLUMNS}
                )
        return {**row, **self.columns(cell, setting, outcome)}

    def report(self, seeds: range) -> Rows:
        wanted = [
            (cell, cell.search.chosen, seed)
            for cells in self.running().values()
            for cell in cells
            for seed in seeds
        ]
        outcomes = dict(zip(wanted, self.train(wanted)))
        for (cell, _, _), outcome in outcomes.items():
            if isinstance(outcome, budget.TooShort):
                raise Failure(f"{cell.name} on {cell.platform}: {outcome.args[0]}", 2)
            cell.refused = outcome.args[0] if isinstance(outcome, Refused) else cell.refused
        self.check_refusals()
        return [
            self.row(
                cell,
                cell.search.chosen,
                seed,
                found if isinstance(found, Outcome) else Outcome(self.out, {}),
            )
            for cell in self.cells
            for seed in seeds
            for found in [outcomes.get((cell, cell.search.chosen, seed))]
        ]

    def check_direction(self, tuning: bool) -> None:
        """The study guesses from a script's name for a value whether higher is better. A wrong guess would invert the ranking."""
        (name, sign), option = metric_of(self.cells[0], tuning), "tune-by" if tuning else "score"
        guessed = (
            is_script(self.settings.words)
            and name != "training_loss"
            and ":" not in (self.settings[option] or "")
        )
        if guessed and self.rises[tuning] and median(self.rises[tuning]) < 0:
            raise Failure(
                f"{name} {'falls' if sign > 0 else 'rises'} in most trainings, so it is unclear what is better: "
                f"pass --{option}=max:{name} or --{option}=min:{name}; finished runs are reused",
                2,
            )

    def measure_all(self) -> Rows:
        self.note(f"{self.cost()}; finished runs are reused")
        self.done: list[float] = []  # the estimated cost of each finished run
        self.trained_s, self.earlier = (
            0.0,
            {path.parent for path in self.out.glob("runs/*/result.json")},
        )
        self.points: Rows = []
        self.rises: dict[bool, list[float]] = {
            False: [],
            True: [],
        }  # each run's improvement; True for the tuning
        self.began = time.monotonic()
        self.next_report = self.began + 2
        rows = self.tune(dict.fromkeys(self.running(), self.settings.trials)) + self.report(
            range(1, self.seeds + 1)
        )
        if self.settings.recheck:
            rows += self.tune(
                {panel: 2 * self.effort(cells) for panel, cells in self.running().items()}
            )
            rows += self.report(range(self.seeds + 1, 2 * self.seeds + 1))
        print("\r\033[K" * sys.stderr.isatty(), end="", file=sys.stderr)
        self.check_direction(False)
        return rows

    # ---- reporting ----

    def as_json(self, rows: Rows) -> str:
        panels = verdicts.panels(rows)
        return (
            json.dumps(
                {
                    "version": VERSION,
                    "rows": [row for panel in panels.values() for row in panel],
                    "conclusions": {
                        title: verdicts.conclusion(panel) for title, panel in panels.items()
                    },
                },
                indent=2,
            )
            + "\n"
        )

    def show(self, rows: Rows, table: str) -> None:
        tables.write(self.out / "study.json", self.as_json(rows))
        tables.write(self.out / "curves.csv", tables.to_csv(self.points))
        super().show(rows, self.as_json(rows) if self.settings.json else table)

    def finish(self, rows: Rows) -> None:
        traces = curves.load(str(self.out / "curves.csv"))
        canvas.save(
            curves.figure(traces, "time" if self.settings.budget else "steps"),
            str(self.out / "study.png"),
        )


class Described(Study):
    """One of our published studies. The lenet learns Fashion-MNIST at 16 pixels."""

    def described(self) -> Iterable[tuple[str, str]]:
        """Yield a method's name, and its options of `chorale study`."""
        raise NotImplementedError

    def commands(self) -> Iterable[tuple[str, Values]]:
        data = (
            self.out / "fashion-mnist.pack"
        )  # Packing saves each run from decompressing the images.
        if not data.exists():
            self.output(self.program, "data", "pack", FASHION_MNIST, f"--out={data}")
        command = Command("chorale study", "", grid.OPTIONS, words=True)
        for name, text in self.described():
            yield (
                name,
                command.parse(
                    [
                        f"--seeds={self.args.seeds}",
                        "--profile=p100-fp32",
                        *text.split(),
                        f"--data={data}",
                        "--model=lenet",
                        "--image-size=16",
                        "--lr-batch=0",
                        "--lr-schedule=cosine",
                    ]
                ),
            )

    def check_refusals(self) -> None:
        for cell in (cell for cell in self.cells if cell.refused):
            raise Failure(cell.refused)

    def record(self, rows: Rows) -> None:
        super().record(
            [
                {key: row[key] for key in row if key != "folder"}
                for row in tables.where(rows, purpose="result")
            ]
        )


def options_of(methods: Iterable[str], workers: int, steps: int | None) -> list[Option]:
    """Return the options of a published study with these methods and defaults."""

    def chosen(text: str) -> list[str]:
        if text and not set(text.split(",")) <= set(methods):
            raise ValueError(f"unknown method: choose from {', '.join(methods)}")
        return list(dict.fromkeys(text.split(","))) if text else []

    return [
        Option("workers", str(workers), "workers of each training", whole(1)),
        Option("steps", steps and str(steps) or None, "equal steps for all methods", whole(1)),
        Option("seeds", "3", "reported trainings of each case", whole(1, 499)),
        Option("only", "", f"run only some of {', '.join(methods)}", chosen),
    ]


def accuracies(outcome: Outcome) -> Row:
    """Return the final accuracies of the averaged model, the mean worker and the worst one, in percent. Divergence gives 0."""
    found = {"averaged": "top1_average", "mean": "top1", "worst": "top1_worst"}
    return {
        name: round(100 * (outcome.summary.get(key) or outcome.summary.get("top1") or 0), 6)
        for name, key in found.items()
    }
