#!/usr/bin/env python3
"""Compares training methods by the accuracy that they reach in equal simulated time.

The tiny lenet learns Fashion-MNIST, while the simulator times ResNet-50 on P100 GPUs. Each network
has a short and a long budget. `chorale study` tunes the learning rate, momentum and period, and
then checks its ranking with twice the tuning and new seeds. The figures are time.png and
time-short.png."""

# Each scenario and method is one command of chorale study. A panel of the study is one scenario
# with one budget, and becomes one line of each table. verdicts.panels() summarises the seeds of
# each method in a panel. A summary has the method's name in its field `allreduce`.

from __future__ import annotations

import math
from statistics import mean
from typing import Collection, Iterator, NamedTuple

from chorale.lab.options import Option, choice
from chorale.lab.tables import Row, Rows, column, groups, markdown, where
from chorale.plots import canvas, curves
from chorale.results.training.traces import load as load_traces
from chorale.study import report, verdicts
from chorale.study.grid import Cell
from chorale.study.run import Described, accuracies, options_of
from chorale.study.subjects import Outcome
from chorale.study.tuning import Setting


class Scenario(NamedTuple):
    platform: str
    budgets: str
    inject: str = ""


class Method(NamedTuple):
    """A spec, and the values at which its tuning starts."""

    spec: str  # {quorum} stands for QUORUM_SHARE of the workers.
    rate: float
    momentum: float  # For DiLoCo and NoLoCo, this is the outer momentum.
    period: int | None = None

    def tuning_start(self) -> str:
        start = f"lr={self.rate},momentum={self.momentum}"
        if self.period is not None:  # It must come last, because steps_cell() reads to the end.
            start += f",period={self.period}"
        return start


BATCH = 8
STRAGGLER_SLOWDOWN = 4
# Budgets must rise, because the short figure takes a scenario's last one as its longest.
SCENARIOS = (  # A slower network needs more time for as many synchronous steps.
    Scenario("ethernet-1g", budgets="40s,120s"),
    Scenario("ethernet-10g", budgets="10s,30s"),
    Scenario("ethernet-100g", budgets="8s,24s"),
    Scenario("ethernet-10g", budgets="30s", inject=f"straggler=0:{STRAGGLER_SLOWDOWN}"),
)
BASELINE = "synchronous"
# This worker computes the whole batch, and shows what the outer optimizer gains by itself.
ALONE = "diloco-1-worker"
METHODS = {
    BASELINE: Method("synchronous", 0.1, 0.9),
    "double-buffered": Method("double-buffered:predict=none", 0.1, 0.6),
    "gossip": Method("gossip", 0.1, 0.9),
    "ad-psgd": Method("ad-psgd", 0.1, 0.9),
    "diloco": Method("diloco", 0.05, 0.8, period=10),
    "quorum-diloco": Method(
        "diloco:inner=[quorum:count={quorum},grace=100ms]", 0.05, 0.8, period=10
    ),
    "noloco": Method("noloco", 0.05, 0.5, period=10),
    ALONE: Method("diloco", 0.05, 0.8, period=10),
}
DEFAULT_METHODS = (BASELINE, "double-buffered", "gossip", "ad-psgd", "diloco")
QUORUM_SHARE = 0.75
# runs.csv has the times to two accuracies: this target, and this margin below the baseline's.
FIXED_TARGET = 0.78
CLOSE_MARGIN = 0.01


def first_point_at(curve: Rows, accuracy: float) -> Row:
    """Return the first point that reaches this accuracy. Without one, the costs are infinite."""
    for point in curve:
        if point["value"] >= accuracy:
            return point
    return {"simulated_s": math.inf, "bytes_per_worker": math.inf}


def costs_of_targets(curve: Rows, close_target: float) -> Row:
    """Return the columns with the time and the bytes that one run needs for the two targets."""
    at_fixed = first_point_at(curve, FIXED_TARGET)
    at_close = first_point_at(curve, close_target)
    return {
        "seconds": at_fixed["simulated_s"],
        "gigabytes": at_fixed["bytes_per_worker"] / 1e9,
        "close_target": round(100 * close_target, 1),
        "close_seconds": at_close["simulated_s"],
    }


# ---- The tables ----


def network_text(row: Row) -> str:
    """Turn a platform such as ethernet-10g into "10 Gbit/s", and mention the straggler."""
    rate = row["platform"].replace("ethernet-", "").replace("g", " Gbit/s")
    if row["vary"]:  # A scenario injects nothing but that straggler.
        return f"{rate}, one worker {STRAGGLER_SLOWDOWN} times slower"
    return rate


def budget_text(row: Row) -> str:
    return f"{row['budget_s']:g} s" if row["budget_s"] else "equal steps"


def score_cell(summary: Row) -> str:
    text = report.mean_and_range(summary)
    if summary["verdict"] in (verdicts.BEST, verdicts.NO_DIFFERENCE, verdicts.AHEAD):
        return f"**{text}**"
    if not verdicts.is_ranked(summary):
        return f"{text}, {summary['verdict']}"
    return text


def steps_cell(summary: Row) -> str:
    """Show the steps, and each period that tuning chose. The period ends a setting's text."""
    periods = []
    for setting in summary["tuned"]:
        _, _, period = setting.partition("period=")
        if period and period not in periods:
            periods.append(period)
    if not periods:
        return str(summary["steps"])
    return f"{summary['steps']}, period {' or '.join(periods)}"


class TimeToAccuracy(Described):
    heading = "Accuracy with the step times of ResNet-50"
    options = [
        *options_of(METHODS, workers=16, steps=None),
        Option("wire", "f16", "wire format of all methods", choice("f16", "f32"), since=(0, 4)),
    ]
    folder = "time"

    def shown_methods(self) -> Collection[str]:
        return self.args.only or DEFAULT_METHODS

    def study_options(self, scenario: Scenario, name: str) -> str:
        method = METHODS[name]
        workers = 1 if name == ALONE else self.args.workers
        global_batch = BATCH * self.args.workers
        spec = method.spec.format(quorum=math.ceil(QUORUM_SHARE * workers))
        words = [f"--allreduce={spec}", f"-n {workers}", f"--platform={scenario.platform}"]
        if self.args.steps:
            words.append(f"--steps={self.args.steps}")
        else:
            words += [f"--budget={scenario.budgets}", "--recheck"]
        if name != BASELINE:  # A panel needs the controls only once.
            words.append("--no-controls")
        if scenario.inject:
            words.append(f"--vary=inject={scenario.inject}")
        words += [f"--wire={self.args.wire}", f"--tune={method.tuning_start()}"]
        training = [
            f"--batch={global_batch // workers}",
            "--warmup-steps={steps/20}",  # The study fills this in.
            "--eval-workers=4",
        ]
        return " ".join([*words, "--", *training])

    def described(self) -> Iterator[tuple[str, str]]:
        """The baseline always runs, because it sets the second target."""
        names = dict.fromkeys([BASELINE, *self.shown_methods()])
        for scenario in SCENARIOS:
            for name in names:
                yield name, self.study_options(scenario, name)

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        spec = outcome.summary.get("allreduce", "")
        _, _, inner = spec.partition("inner=")
        return {
            "allreduce": spec,
            **dict(setting),
            "case": "+".join([cell.platform, *cell.varied.values()]),
            **accuracies(outcome),
            "schedule": spec if cell.name == BASELINE else inner,
        }

    def measure_all(self) -> Rows:
        """Return the reported runs. Those of the methods have their costs for the two targets."""
        rows = super().measure_all()
        results = where(rows, purpose=verdicts.RESULT)
        for panel, runs in groups(results, "panel").items():
            baseline_accuracy = mean(column(runs, "averaged", method=BASELINE)) / 100
            # The call of measure_all() above has filled self.points with the points of all curves.
            points = where(self.points, panel=panel, status="ok")
            for run in runs:
                curve = where(points, method=run["method"], seed=run["seed"])
                run.update(costs_of_targets(curve, baseline_accuracy - CLOSE_MARGIN))
        shown = [row for row in results if row["method"] in self.shown_methods()]
        return [*shown, *where(rows, purpose=verdicts.CONTROL)]

    @staticmethod
    def table(rows: Rows) -> str:
        names = list(groups(rows, "method"))
        score_lines = []
        step_lines = []
        conclusions = []
        for title, panel in verdicts.panels(rows).items():
            conclusions += [f"{title}: {report.conclusion(panel)}.", *report.remarks(panel)]
            everyone = [*panel.methods, *panel.controls]
            summaries = [where(everyone, allreduce=name)[0] for name in names]
            first = summaries[0]
            labels = [network_text(first), budget_text(first)]
            score_lines.append([*labels, *map(score_cell, summaries)])
            step_lines.append([*labels, *map(steps_cell, summaries), first["trials"]])
        scores = markdown(["network", "budget", *names], score_lines, texts=2)
        steps = markdown(["steps made", "budget", *names, "tuning runs"], step_lines, texts=2)
        workers = max(column(rows, "workers"))
        return (
            f"{workers} workers with {BATCH} images each. {report.method_of(rows)}"
            f"Bold methods are not behind any other.\n\n{scores}\n{steps}\n"
            + "\n".join([*conclusions, report.limits(rows), ""])
        )

    def draw(self, rows: Rows, picture: str) -> None:
        """Draw the curves of these rows' methods, in their panels and in their order."""
        titles = {row["panel"]: f"{network_text(row)}, {budget_text(row)}" for row in rows}
        methods = set(column(rows, "method"))
        traces = load_traces(str(self.out / "curves.csv"))
        shown = []
        for panel, title in titles.items():
            for trace in traces:
                if trace.panel == panel and trace.method in methods:
                    shown.append(trace._replace(panel=title))
        canvas.save(curves.figure(shown), str(self.out / picture))

    def finish(self, rows: Rows) -> None:
        self.draw(rows, "time.png")
        # The short figure has each network once: without a straggler, and with its last budget.
        short = []
        for runs in groups(where(rows, vary=""), "platform").values():
            short += where(runs, panel=runs[-1]["panel"])
        self.draw(short, "time-short.png")


if __name__ == "__main__":
    TimeToAccuracy.main()
