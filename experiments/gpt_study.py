#!/usr/bin/env python3
"""Compares DDP, PowerSGD, DeMo, DiLoCo, SparseLoCo and gossip on a small GPT and a slow link.

pytorch/language_model.py learns the King James Bible, from Debian's package bible-kjv. This is one
command of `chorale study`, and resumes like it. PYTHON selects the torch."""

from __future__ import annotations

import math
import os
import pathlib
from typing import Any, Iterable

from chorale._places import ROOT
from chorale.lab import king_james
from chorale.lab.options import FLAG, Command, Option, Values, whole
from chorale.lab.tables import Row, Rows, markdown
from chorale.plots import canvas, curves
from chorale.results.training import scored_models
from chorale.results.training.traces import Point, Trace
from chorale.study import grid, report, verdicts
from chorale.study.grid import Cell
from chorale.study.grid.controls import SYNCHRONOUS
from chorale.study.run import Described
from chorale.study.run.published import MOST_SEEDS
from chorale.study.subjects import Outcome
from chorale.study.tuning import Setting

SCRIPT = ROOT / "examples/pytorch/language_model.py"
SCORE = "validation_loss"
WORKERS = 4
LINK = "50Mbit/s"
PASS = "10ms"
# The methods that send whole vectors do so in 16 bits, except for the plain baseline.
ENTRIES = {
    "DDP": "synchronous",
    "PowerSGD": "powersgd:rank={rank}",
    "DeMo": "demo:k={k}",
    "DiLoCo": "diloco --wire=f16",
    "SparseLoCo": "sparseloco:period={period},rate={rate},k={top}",
    "gossip": "gossip --wire=f16",
}
# Tuning starts at these values. `rate` and `momentum` are those of the outer optimizer.
STARTS = ("lr=0.008", "rank=4", "k=32", "period=8", "rate=0.7", "momentum=0.8", "top=256")

# These could overturn the order of the entries. Their options come from a search outside of this
# study, so only the learning rate is tuned. SparseLoCo's compression was timed on one CPU core.
RIVALS = {
    "SparseLoCo, charged for compression": "sparseloco:period=4,rate=1.4,k=64,seconds=0.0034",
    "DiLoCo, overlapped, top-k": (
        "diloco:inner=one-shot,period=2,late=1,keep=0.5,rate=1.2,momentum=0.2 "
        "--wire=top-k:ratio=0.0156,bits=2,decay=0.95"
    ),
    "gossip, overlapped, int8": "gossip:order=overlapped --wire=int8",
}
RIVAL_STARTS = ("lr=0.008",)

# These separate SparseLoCo's update rule from what it gains from the other workers.
ALONE = "SparseLoCo on one worker"
ALONE_STARTS = ("lr=0.008", "period=2", "rate=1.4", "top=64")
FREE = "DDP with free communication"
ALL_ENTRIES = {**ENTRIES, **RIVALS}
ORDER = [*ALL_ENTRIES, ALONE, FREE]

OPTION_OF_KEY = {"top": "k"}  # DeMo's k needs another first value, so SparseLoCo's has its own key.


def name_of(row: Row, column: str) -> str:
    """Return the method in this column of a run or a summary, with a control's tuned format."""
    name = str(row[column])
    return f"{name}, {row['wire']}" if name == SYNCHRONOUS.name else name


def settings_of(summary: Row) -> dict[str, str]:
    pairs = [pair.partition("=") for pair in " ".join(summary["tuned"]).split()]
    return {OPTION_OF_KEY.get(key, key): value for key, _, value in pairs if key != "wire"}


def line_of(summary: Row) -> list[Any]:
    settings = settings_of(summary)
    steps = str(summary["steps"])
    if "period" in settings:
        steps += f" ({math.ceil(summary['steps'] / int(settings['period']))} outer)"
    tuned = ", ".join(f"`{key}={value}`" for key, value in settings.items())
    if summary["at_edge"]:
        tuned += ", at the edge of the search"
    sent = f"{summary['bytes_per_worker'] / 1e6:.1f}"
    return [name_of(summary, "allreduce"), tuned, report.mean_and_range(summary), steps, sent]


def trace_of(run: Row) -> Trace:
    """The figure's x axis is the time, so the points need no steps and no bytes."""
    pairs = [map(float, pair.split(":")) for pair in run["curve"].split()]
    return Trace(
        source="",
        panel=f"{WORKERS} workers on {LINK}",
        quantity="validation loss",
        method=name_of(run, "method"),
        settings=(
            f"A GPT learns text for {run['budget_s']:g} simulated seconds, with {PASS} of compute "
            "per step. Compression counts as free",
        ),
        seed=str(run["seed"]),
        status=run["status"],
        points=tuple(Point(math.nan, seconds, math.nan, value) for seconds, value in pairs),
        is_control=run["purpose"] == verdicts.CONTROL,
        model=scored_models.words(run["scored_model"]),
    )


def figure_of(rows: Rows) -> Any:
    """Draw the curves. The figure depends on nothing but the rows."""
    found = [trace_of(run) for run in verdicts.reported(rows)]
    return curves.figure(found, y_range=curves.LATE)


class GptStudy(Described):
    pictures = {"gpt-study.png": "plots/gpt-study.png"}
    options = [
        Option("budget", "5s", "simulated time of each training"),
        Option("seeds", "6", "reported trainings of each method", whole(1, MOST_SEEDS)),
        king_james.OPTION,
        Option("untuned", None, "keep the values at which tuning would start", FLAG),
        Option("rivals", None, "run three variants of the methods, without the controls", FLAG),
        Option("bounds", None, f"run {ALONE}, and {FREE}", FLAG, since=(0, 7)),
    ]

    @property
    def section(self) -> str:
        if self.args.bounds:
            return "gpt-bounds"
        return "gpt-rivals" if self.args.rivals else "gpt-study"

    def text(self) -> pathlib.Path:
        return king_james.text_of(self)

    def commands(self) -> Iterable[tuple[str, Values]]:
        slow = [f"-n{WORKERS}", f"--platform={LINK}"]
        free = ["--platform=ideal", "--no-controls"]
        if self.args.rivals and self.args.bounds:
            self.command.refuse("--rivals and --bounds are separate studies: pass one of them")
        if self.args.bounds:
            yield ALONE, self.study([ENTRIES["SparseLoCo"]], ALONE_STARTS, ["-n1", *free])
            yield FREE, self.study([ENTRIES["DDP"]], RIVAL_STARTS, [f"-n{WORKERS}", *free])
        elif self.args.rivals:
            yield "", self.study(RIVALS.values(), RIVAL_STARTS, [*slow, "--no-controls"])
        else:
            yield "", self.study(ENTRIES.values(), STARTS, slow)

    def study(self, entries: Iterable[str], starts: Iterable[str], options: list[str]) -> Values:
        words = [f"--entry={entry}" for entry in entries]
        words += [*options, f"--pass={PASS}"]
        words += [f"--budget={self.args.budget}", f"--seeds={self.args.seeds}"]
        words += [f"--score={SCORE}", "--tune-by=tuning_loss"]
        # The workers of one training wait for each other, so a second one uses the idle time.
        words.append(f"--jobs={max(2, len(os.sched_getaffinity(0)) // WORKERS)}")
        if self.args.untuned:
            words += ["--tune=none", *(f"--vary={start}" for start in starts)]
        else:
            words.append(f"--tune={','.join(starts)}")
        words += ["--", str(SCRIPT), str(self.text())]
        words += ["--lr={lr}", "--seed={seed}", "--max_iters={steps}"]
        return Command("chorale study", "", grid.OPTIONS, words=True).parse(words)

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        """Keep each run's curve, and drop the text's folder, which belongs to this machine."""
        samples = outcome.series.get(SCORE, [])
        names = {entry: name for name, entry in ALL_ENTRIES.items()}
        return {
            "method": names.get(cell.name, cell.name),
            "subject": cell.subject.title.replace(str(self.text()), self.text().name),
            "curve": " ".join(f"{each.seconds:.4f}:{each.value:.4f}" for each in samples),
        }

    def finish(self, rows: Rows) -> None:
        if not self.args.bounds:
            canvas.save(figure_of(rows), str(self.out / "gpt-study.png"))

    def record(self, rows: Rows) -> None:
        if self.args.rivals or self.args.bounds:
            self.pictures = {}  # The manual's figure shows the main entries.
        super().record(rows)

    @staticmethod
    def table(rows: Rows) -> str:
        summaries = []
        for panel in verdicts.panels(rows).values():
            in_order = sorted(panel.methods, key=lambda row: ORDER.index(row["allreduce"]))
            summaries += [row for row in [*in_order, *panel.controls] if row["mean"] is not None]
        budget = f"{rows[0]['budget_s']:g} simulated seconds"
        setting = f"{WORKERS} workers train for {budget}, on links of {LINK} and"
        if rows[0]["method"] in (ALONE, FREE):
            setting = f"Each training lasts {budget},"
        legend = (
            f"{setting} with {PASS} of compute per step. Each method had up to "
            f"{max(row['trials'] for row in summaries)} tuning runs. The validation loss is that "
            f"of the average model in nats per character, as the mean of "
            f"{len(verdicts.distinct(verdicts.reported(rows), 'seed'))} seeds with the smallest "
            "and largest in parentheses."
        )
        head = ["method", "tuned values", "validation loss", "steps", "MB sent per worker"]
        return f"{legend}\n\n{markdown(head, map(line_of, summaries), texts=2)}"


if __name__ == "__main__":
    GptStudy.main()
