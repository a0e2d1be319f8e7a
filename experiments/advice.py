#!/usr/bin/env python3
"""Checks the advice of chorale plan by running it on emulated hosts.

On each rate and layout, chorale calibrate measures the hosts, and chorale plan ranks the ways to
train each model. Workers with --device=replay then run plan's four leading algorithms, its winner
without overlap, and the usual algorithms with each of --buckets. Finished runs are not repeated."""

from __future__ import annotations

import itertools
import json
import pathlib
import re
from statistics import median
from typing import Any, Iterator, NamedTuple

from chorale.lab import emulated, stats
from chorale.lab.experiment import Experiment
from chorale.lab.options import SIZES, Option, choice, plain, whole
from chorale.lab.tables import Row, Rows, groups, markdown, size_name, write

# Each layer's parameters, and its milliseconds for forward. Backward takes twice as long.
MODELS = {
    "even": [(1 << 16, 1.25)] * 16,  # like a transformer
    "top-heavy": [(1 << 14, 4.0)] * 4 + [(1 << 16, 2.0)] * 4 + [(1 << 20, 1.0), (1 << 18, 0.5)],  # like VGG
}
USUAL = ("ring", "recursive-halving-doubling", "double-binary-tree", "hierarchical")
LARGEST = "2M"  # calibrate's largest vector; its default would take minutes on these links
LEADERS = 4  # algorithms from the top of plan's ranking
SKIPPED = 1  # The first step opens connections and touches memory.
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
    lines = [f"model {model} parameters={sum(size for size, _ in layers)} batch=1", "device emulated"]
    lines += [f"layer l{k} parameters={size} forward={ms}ms backward={2 * ms}ms" for k, (size, ms) in enumerate(layers)]
    return "\n".join(lines) + "\n"


def named(row: Row) -> str:
    return f"`{row['allreduce']}` {size_name(row['bucket']) if row['bucket'] != 'all' else 'all'}"


def errors(rows: Rows) -> tuple[str, str]:
    return stats.errors((row["predicted_ms"], row["measured_ms"]) for row in rows)


def verdicts(rows: Rows) -> Iterator[tuple[str, Rows, Row, float]]:
    """Yield each case's name, its runs with plan's winner first, its fastest run, and the percent that the winner loses."""
    for case, runs in groups(rows, "rate", "layout", "model").items():
        fastest = min(runs, key=lambda row: row["measured_ms"])
        yield ", ".join(case), runs, fastest, 100 * (runs[0]["measured_ms"] / fastest["measured_ms"] - 1)


class Advice(Experiment):
    options = (
        Option("rates", "250Mbit/s,1Gbit/s", "rates of the hosts' links", lambda text: list(map(float, plain("rates", text)))),
        Option("layouts", "4x1,2x2,3x2", "hosts x workers per host", layouts),
        Option("models", "even,top-heavy", "models to train", lambda text: list(map(choice(*MODELS), text.split(",")))),
        Option("buckets", "256K,1M", "bucket sizes of the usual algorithms", SIZES),
        Option("steps", "7", "timed steps per run", whole(1, 9999)),
    )
    kind, patience_s = "Emulated", 600

    def cases(self) -> Iterator[Row]:
        self.way, _ = emulated.choose("auto")
        for rate, layout, model in itertools.product(self.args.rates, self.args.layouts, self.args.models):
            yield {"rate": emulated.link_name(rate), "layout": layout, "model": model}

    def measure(self, rate: str, layout: str, model: str) -> Rows:
        nodes, per_host = map(int, layout.split("x"))
        hosts, workers = self.way(float(plain("rate", rate)[0]), per_host), nodes * per_host
        platform, profile = self.out / f"{hosts.bits_per_s:.0f}-{layout}.txt", self.out / f"{model}.txt"

        def launch(*words: str) -> tuple[str, pathlib.Path]:
            def compute(folder: pathlib.Path) -> str:
                filled = [f"--out={folder}" if word == "--out" else word for word in words]
                return self.output(*hosts.command(str(self.program), filled, workers))

            return self.cached([hosts, layout, words], compute)

        def ask(*words: str) -> Any:
            return self.chorale(*words, f"--platform={platform}", f"--profile={profile}", f"--nodes={layout}", f"-n{workers}",
                                "--batch=1")  # fmt: skip

        def run(one: Choice) -> Row:
            _, folder = launch("train", *one.words(), f"--device=replay:{profile}", "--batch=1", "--threads=1", "--eval=never",
                               f"--steps={SKIPPED + self.args.steps}", "--checkpoint=never", "--out")  # fmt: skip
            lines = (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines()[SKIPPED:]
            measured_ms = median(json.loads(line)["step_ms"] for line in lines)
            return {**one._asdict(), "predicted_ms": ask("sim", "train", *one.words())["step_ms"], "measured_ms": measured_ms,
                    "hosts": hosts.name, "steps": len(lines)}  # fmt: skip

        write(platform, launch("calibrate", f"--largest={LARGEST}")[0])
        write(profile, profile_of(model))
        best: dict[str, Choice] = {}
        for row in ask("plan")["exact"]:
            bucket = row["bucket_bytes"] if row["overlap"] == "bucket" else "all"
            best.setdefault(row["allreduce"], Choice(row["allreduce"], bucket))
        leaders = list(best.values())[:LEADERS]
        usual = itertools.product([name for name in USUAL if name != "hierarchical" or per_host > 1], self.args.buckets)
        return list(map(run, dict.fromkeys([*leaders, leaders[0]._replace(bucket="all"), *itertools.starmap(Choice, usual)])))

    @staticmethod
    def table(rows: Rows) -> str:
        head = "case|plan's winner|fastest measured|runs|winner, predicted ms|winner, ms|fastest, ms|winner loses|median error"
        lines = ([name, named(runs[0]), named(fastest), len(runs), f"{runs[0]['predicted_ms']:.1f}",
                  f"{runs[0]['measured_ms']:.1f}", f"{fastest['measured_ms']:.1f}", f"{loss:.1f} %", errors(runs)[0]]
                 for name, runs, fastest, loss in verdicts(rows))  # fmt: skip
        return (f"Hosts: {rows[0]['hosts']}. A measured time is the median of {rows[0]['steps']} steps. An error is the size of "
                f"predicted / measured - 1.\n\n{markdown(head.split('|'), lines, texts=3)}\n"
                f"Plan's winner loses at most {max(loss for *_, loss in verdicts(rows)):.1f} %. The {len(rows)} step times have "
                "a median error of {}, and a 95th percentile of {}.\n".format(*errors(rows)))

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        losses = [loss for *_, loss in verdicts(rows)]
        return [("`plan`'s winner, emulated hosts",
                 f"within {GOOD} % of the fastest in {sum(loss <= GOOD for loss in losses)} of {len(losses)} cases",
                 f"loses up to **{max(losses):.0f} %**; the model was adjusted on such hosts"),
                ("simulator against emulated hosts", f"{errors(rows)[0]} median error of a step",
                 f"95th percentile: {errors(rows)[1]}; the same hosts")]  # fmt: skip


if __name__ == "__main__":
    Advice.main()
