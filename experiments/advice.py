#!/usr/bin/env python3
"""Checks the advice of chorale plan by running it on emulated hosts.

On each rate and layout, chorale calibrate measures the hosts several times, and chorale plan
ranks the ways to train each model on each of these platforms. Workers with --device=replay then
run the four leading algorithms of every plan, its winner without overlap, every schedule that
calibrate found close, and the winners and the usual algorithms with each of --buckets. All of
them make a short run. The winners, and all that may be the fastest, then take turns at
--repeats longer runs. Finished runs are not repeated."""

from __future__ import annotations

import itertools
import json
import pathlib
import re
from statistics import median
from typing import Any, Iterator, NamedTuple

from chorale.lab import emulated, stats
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import SIZES, Option, choice, plain, whole
from chorale.lab.tables import Row, Rows, groups, markdown, size_name, write

# Each layer's parameters, and its milliseconds for forward. Backward takes twice as long.
MODELS = {
    "even": [(1 << 16, 1.25)] * 16,  # like a transformer
    "top-heavy": [(1 << 14, 4.0)] * 4
    + [(1 << 16, 2.0)] * 4
    + [(1 << 20, 1.0), (1 << 18, 0.5)],  # like VGG
}
USUAL = ("ring", "recursive-halving-doubling", "double-binary-tree", "hierarchical")
LEADERS = 4  # algorithms from the top of plan's ranking
SKIPPED = 1  # The first step opens connections and touches memory.
SHORT = 3  # timed steps of a candidate's first run
BEHIND = 1.02  # A candidate stops once even its best step exceeds this multiple of the best median.
GOOD = 5  # A winner may lose this many percent against the fastest run.


class Choice(NamedTuple):
    allreduce: str
    bucket: int | str  # bytes, or "all", which runs without overlap

    def words(self) -> list[str]:
        overlap = "none" if self.bucket == "all" else "bucket"
        return [f"--allreduce={self.allreduce}", f"--bucket={self.bucket}", f"--overlap={overlap}"]


def layouts(text: str) -> list[str]:
    if not re.fullmatch(r"[1-9][0-9]?x[1-9](,[1-9][0-9]?x[1-9])*", text):
        raise ValueError("use hosts x workers, as in 4x1,2x2")
    return text.split(",")


def profile_of(model: str) -> str:
    layers = MODELS[model]
    lines = [
        f"model {model} parameters={sum(size for size, _ in layers)} batch=1",
        "device emulated",
    ]
    lines += [
        f"layer l{k} parameters={size} forward={ms}ms backward={2 * ms}ms"
        for k, (size, ms) in enumerate(layers)
    ]
    return "\n".join(lines) + "\n"


def named(row: Row) -> str:
    return f"`{row['allreduce']}` {size_name(row['bucket']) if row['bucket'] != 'all' else 'all'}"


def errors(rows: Rows) -> tuple[str, str]:
    return stats.errors((row["predicted_ms"], row["measured_ms"]) for row in rows)


def verdicts(rows: Rows) -> Iterator[tuple[str, Row, Row, float]]:
    """Yield each case's name, one of its winners, its fastest candidate, and the percent that this winner loses."""
    for case, runs in groups(rows, "rate", "layout", "model").items():
        fastest = min(runs, key=lambda row: row["measured_ms"])
        for row in runs:
            if row["wins"]:
                yield (
                    ", ".join(case),
                    row,
                    fastest,
                    100 * (row["measured_ms"] / fastest["measured_ms"] - 1),
                )


def summary(rows: Rows) -> tuple[str, float]:
    """Return how many plans were good, in words, and the largest loss."""
    losses = [loss for _, winner, _, loss in verdicts(rows) for _ in range(winner["wins"])]
    return (
        f"within {GOOD} % of the fastest in {sum(loss <= GOOD for loss in losses)} of {len(losses)} plans",
        max(losses),
    )


def leaders(plan: Rows) -> list[Choice]:
    """Return the leading algorithms, each with its best bucket."""
    best: dict[str, Choice] = {}
    for row in plan:
        best.setdefault(
            row["allreduce"],
            Choice(row["allreduce"], row["bucket_bytes"] if row["overlap"] == "bucket" else "all"),
        )
    return list(best.values())[:LEADERS]


class Advice(Experiment):
    options = (
        Option(
            "rates",
            "300Mbit/s",
            "rates of the hosts' links",
            lambda text: list(map(float, plain("rates", text))),
        ),
        Option("layouts", "2x3,3x3,4x2", "hosts x workers per host", layouts),
        Option(
            "models",
            "even,top-heavy",
            "models to train",
            lambda text: list(map(choice(*MODELS), text.split(","))),
        ),
        Option("buckets", "256K,1M", "bucket sizes of the usual algorithms", SIZES),
        Option("calibrations", "5", "calibrations of each rate and layout", whole(1, 99)),
        Option("repeats", "2", "longer runs of each close candidate", whole(1, 99)),
        Option("steps", "5", "timed steps per longer run", whole(1, 9999)),
    )
    kind, patience_s = "Emulated", 600

    def cases(self) -> Iterator[Row]:
        self.way, _ = emulated.choose("auto")
        for rate, layout, model in itertools.product(
            self.args.rates, self.args.layouts, self.args.models
        ):
            yield {"rate": emulated.link_name(rate), "layout": layout, "model": model}

    def measure(self, rate: str, layout: str, model: str) -> Rows:
        nodes, per_host = map(int, layout.split("x"))
        hosts, workers = self.way(float(plain("rate", rate)[0]), per_host), nodes * per_host
        platforms = [
            self.out / f"{hosts.rates()[0]:.0f}-{layout}-{k + 1}.txt"
            for k in range(self.args.calibrations)
        ]
        profile = self.out / f"{model}.txt"

        def launch(number: int, *words: str) -> tuple[str, pathlib.Path]:
            def compute(folder: pathlib.Path) -> str:
                filled = [f"--out={folder}" if word == "--out" else word for word in words]
                return self.output(*hosts.command(str(self.program), filled, workers))

            return self.cached([hosts, layout, number, words], compute)

        def ask(platform: pathlib.Path, *words: str) -> Any:
            return self.chorale(
                *words,
                f"--platform={platform}",
                f"--profile={profile}",
                f"--nodes={layout}",
                f"-n{workers}",
                "--batch=1",
            )

        def run(one: Choice, number: int, count: int) -> list[float]:
            _, folder = launch(
                number,
                "train",
                *one.words(),
                f"--device=replay:{profile}",
                "--batch=1",
                "--threads=1",
                "--eval=never",
                f"--steps={SKIPPED + count}",
                "--checkpoint=never",
                "--out",
            )
            lines = (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines()[SKIPPED:]
            return [json.loads(line)["step_ms"] for line in lines]

        write(profile, profile_of(model))
        for number, platform in enumerate(platforms):
            write(
                platform, launch(number, "calibrate", "--force")[0]
            )  # A poor fit must count, too.
        plans = [leaders(ask(platform, "plan")["exact"]) for platform in platforms]
        winners = [plan[0] for plan in plans]
        usual = itertools.product(
            [name for name in USUAL if name != "hierarchical" or per_host > 1], self.args.buckets
        )
        wanted = [
            *winners,
            *itertools.chain(*plans),
            *(one._replace(bucket="all") for one in winners),
        ]
        close = [
            name
            for platform in platforms
            for name in re.findall(r"^schedule (\S+)", platform.read_text("utf-8"), re.M)
        ]
        wanted += [winners[0]._replace(allreduce=name) for name in close]
        wanted += [one._replace(bucket=bucket) for one in winners for bucket in self.args.buckets]
        wanted += itertools.starmap(Choice, usual)
        steps = {one: run(one, 0, min(SHORT, self.args.steps)) for one in dict.fromkeys(wanted)}
        medians: dict[Choice, list[float]] = {one: [] for one in steps}
        for number, one in alternate(self.args.repeats, list(steps)):
            if one in winners or min(steps[one]) <= BEHIND * min(map(median, steps.values())):
                more = run(one, number, self.args.steps)
                steps[one] += more
                medians[one].append(median(more))
        return [
            {
                **one._asdict(),
                "wins": winners.count(one),
                "measured_ms": median(times),
                "predicted_ms": ask(platform, "sim", "train", *one.words())["step_ms"],
                "spread": max(medians[one]) / min(medians[one]) - 1
                if len(medians[one]) > 1
                else None,
                "hosts": hosts.name,
                "steps": len(times),
            }
            for (one, times), platform in zip(steps.items(), itertools.cycle(platforms))
        ]

    @staticmethod
    def table(rows: Rows) -> str:
        head = "case|plan's winner|fastest measured|plans|winner, predicted ms|winner, ms|fastest, ms|winner loses"
        lines = (
            [
                name,
                named(winner),
                named(fastest),
                winner["wins"],
                f"{winner['predicted_ms']:.1f}",
                f"{winner['measured_ms']:.1f}",
                f"{fastest['measured_ms']:.1f}",
                f"{loss:.1f} %",
            ]
            for name, winner, fastest, loss in verdicts(rows)
        )
        spreads = [100 * row["spread"] for row in rows if isinstance(row["spread"], (int, float))]
        noise = (
            f" The longer runs of one candidate differ by {median(spreads):.1f} % in the median."
            if spreads
            else ""
        )
        return (
            f"Hosts: {rows[0]['hosts']}. A winner's time is the median of {rows[0]['steps']} steps.{noise} The calibrations "
            f"take turns at predicting the candidates.\n\n{markdown(head.split('|'), lines, texts=3)}\n"
            + "Plan's winner is {}, and loses at most {:.1f} %. ".format(*summary(rows))
            + "The step times of the {} candidates have a median error of {}, and a 95th percentile of {}.\n".format(
                len(rows), *errors(rows)
            )
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        good, worst = summary(rows)
        return [
            (
                "`plan`'s winner, emulated hosts",
                good,
                f"loses up to **{worst:.0f} %**; the fit was developed on such hosts",
            ),
            (
                "simulator against emulated hosts",
                f"{errors(rows)[0]} median error of a step",
                f"95th percentile: {errors(rows)[1]}; the same hosts",
            ),
        ]


if __name__ == "__main__":
    Advice.main()
