#!/usr/bin/env python3
"""Compares training methods by the accuracy that they reach in equal simulated time.

The tiny lenet learns Fashion-MNIST, while the simulator times ResNet-50 on P100 GPUs. Each network
has a short and a long budget. `chorale study` tunes rate, momentum and period, and then checks its
ranking with twice the tuning and new seeds. The figures are time.png and time-short.png."""

from __future__ import annotations

import math
from statistics import mean
from typing import Iterator

from chorale.lab import verdicts
from chorale.lab.grid import Cell
from chorale.lab.options import Option, choice
from chorale.lab.study import Described, accuracies, options_of
from chorale.lab.subjects import Outcome
from chorale.lab.tables import Row, Rows, column, groups, markdown, where
from chorale.lab.tuning import Setting
from chorale.plots import canvas, curves

BATCH = 8
STRAGGLER = "straggler=0:4"
# A network, what is injected, and the budgets. A slower network needs more time for as many synchronous steps.
CASES = [
    ("ethernet-1g", "", "40s,120s"),
    ("ethernet-10g", "", "10s,30s"),
    ("ethernet-100g", "", "8s,24s"),
    ("ethernet-10g", STRAGGLER, "30s"),
]
BASELINE, ALONE = "synchronous", "diloco-1-worker"
USUAL = (BASELINE, "double-buffered", "gossip", "ad-psgd", "diloco")
# Each method's spec, and the rate and momentum at which its tuning starts. DiLoCo and NoLoCo tune their outer momentum.
METHODS = {
    BASELINE: ("synchronous", 0.1, 0.9),
    "double-buffered": ("double-buffered", 0.1, 0.6),
    "gossip": ("gossip", 0.1, 0.9),
    "ad-psgd": ("ad-psgd", 0.1, 0.9),
    "diloco": ("diloco", 0.05, 0.8),
    "quorum-diloco": ("diloco:inner=[quorum:count={quorum},grace=100ms]", 0.05, 0.8),
    "noloco": ("noloco", 0.05, 0.5),
    ALONE: (
        "diloco",
        0.05,
        0.8,
    ),  # It computes the whole batch, and shows what the outer optimizer gains by itself.
}
TARGET, CLOSE = (
    0.78,
    0.01,
)  # runs.csv has the times to TARGET, and to CLOSE below the accuracy of synchronous training.


def conditions(row: Row) -> str:
    rate = row["platform"].replace("ethernet-", "").replace("g", " Gbit/s")
    return rate + ", one worker 4 times slower" * bool(row["vary"])


def length(row: Row) -> str:
    return f"{row['budget_s']:g} s" if row["budget_s"] else "equal steps"


def score_of(row: Row) -> str:
    mark = "**" * (row["verdict"] in ("best", "no difference"))
    return (
        mark + verdicts.spread(row) + mark + f", {row['verdict']}" * (not verdicts.is_ranked(row))
    )


def steps_of(row: Row) -> str:
    periods = dict.fromkeys(
        text.partition("period=")[2] for text in row["tuned"] if "period=" in text
    )
    return str(row["steps"]) + f", period {' or '.join(periods)}" * bool(periods)


def lasting(panels: list[Rows]) -> str:
    """Return what holds for one network with every budget. Synchronous training is the reference."""
    winners = {tuple(verdicts.leaders(panel)) for panel in panels}
    if len(winners) == 1 and len(names := winners.pop()) == 1:
        return f"{names[0]} ends highest"
    ahead = [
        {
            row["allreduce"]
            for row in panel
            for base in where(panel, allreduce=BASELINE)
            if verdicts.is_ranked(row) and verdicts.is_ranked(base) and verdicts.ahead(row, base)
        }
        for panel in panels
    ]
    always = sorted(set.intersection(*ahead))
    return f"{verdicts.joined(always) if always else 'no method'} stays ahead of {BASELINE}"


class TimeToAccuracy(Described):
    options = [
        *options_of(METHODS, workers=16, steps=None),
        Option("wire", "f16", "wire format of all methods", choice("f16", "f32")),
    ]
    folder, pictures = "time", {name: f"plots/{name}" for name in ("time.png", "time-short.png")}

    def described(self) -> Iterator[tuple[str, str]]:
        for platform, inject, budgets in CASES:
            for name in dict.fromkeys([BASELINE, *(self.args.only or USUAL)]):
                (spec, rate, momentum), workers = (
                    METHODS[name],
                    1 if name == ALONE else self.args.workers,
                )
                span = (
                    f"--steps={self.args.steps}"
                    if self.args.steps
                    else f"--budget={budgets} --recheck"
                )
                tune = f"lr={rate},momentum={momentum}" + ",period=10" * ("loco" in spec)
                yield (
                    name,
                    (
                        f"--allreduce={spec.format(quorum=math.ceil(0.75 * workers))} -n {workers} --platform={platform} "
                        f"{span} {inject and '--vary=inject=' + inject} --wire={self.args.wire} --tune={tune} -- "
                        f"--batch={BATCH * self.args.workers // workers} --warmup-steps={{steps/20}} --eval-workers=4"
                    ),
                )

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        spec = outcome.summary.get("allreduce", "")
        return {
            "allreduce": spec,
            **dict(setting),
            "case": "+".join([cell.platform, *cell.varied.values()]),
            **accuracies(outcome),
            "schedule": spec if cell.name == BASELINE else spec.partition("inner=")[2],
        }

    def measure_all(self) -> Rows:
        """Synchronous training always runs, because it sets the second target."""
        rows = where(super().measure_all(), purpose="result")
        for panel, runs in groups(rows, "panel").items():
            close = mean(column(runs, "averaged", method=BASELINE)) / 100 - CLOSE
            for run in runs:
                points = where(
                    self.points, panel=panel, method=run["method"], seed=run["seed"], status="ok"
                )
                first, second = (
                    next((at for at in points if at["value"] >= target), {})
                    for target in (TARGET, close)
                )
                run.update(
                    seconds=first.get("simulated_s", math.inf),
                    gigabytes=first.get("bytes_per_worker", math.inf) / 1e9,
                    close_target=round(100 * close, 1),
                    close_seconds=second.get("simulated_s", math.inf),
                )
        return [row for row in rows if row["method"] in (self.args.only or USUAL)]

    @staticmethod
    def table(rows: Rows) -> str:
        names, scores, steps = list(groups(rows, "method")), [], []
        for panel in verdicts.panels(rows).values():
            own = [where(panel, allreduce=name)[0] for name in names]
            scores.append([conditions(own[0]), length(own[0]), *map(score_of, own)])
            steps.append(
                [conditions(own[0]), length(own[0]), *map(steps_of, own), own[0]["trials"]]
            )
        return (
            f"{max(column(rows, 'workers'))} workers with {BATCH} images each. {verdicts.method_of(rows)}"
            f"Bold methods are not behind any other.\n\n{markdown(['network', 'budget', *names], scores, 2)}\n"
            + markdown(["steps made", "budget", *names, "tuning runs"], steps, 2)
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        networks: dict[str, list[Rows]] = {}
        for panel in verdicts.panels(where(rows, vary="")).values():
            networks.setdefault(conditions(panel[0]), []).append(panel)
        results: dict[str, list[str]] = {}
        for name, panels in networks.items():
            results.setdefault(lasting(panels), []).append(name)
        return [
            (
                "accuracy of lenet in equal simulated time",
                "; ".join(
                    f"at {verdicts.joined(names)}, {text}" for text, names in results.items()
                ),
                f"ResNet-50's times; {max(column(rows, 'workers'))} workers; short trainings; two budgets",
            )
        ]

    def finish(self, rows: Rows) -> None:
        traces = curves.load(str(self.out / "curves.csv"))
        titles = {row["panel"]: f"{conditions(row)}, {length(row)}" for row in rows}
        longest = {own[-1]["panel"] for own in groups(where(rows, vary=""), "platform").values()}
        for name, shown in ("time.png", titles), ("time-short.png", longest):
            chosen = [
                trace._replace(panel=titles[trace.panel])
                for trace in traces
                if trace.panel in shown and where(rows, method=trace.method)
            ]
            chosen.sort(key=lambda trace: list(titles.values()).index(trace.panel))
            canvas.save(curves.figure(chosen), str(self.out / name))


if __name__ == "__main__":
    TimeToAccuracy.main()
