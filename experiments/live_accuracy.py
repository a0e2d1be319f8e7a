#!/usr/bin/env python3
"""Trains with a straggler for equal wall-clock time, with AD-PSGD and synchronously.

Four real workers train the small cnn on Fashion-MNIST, and one is four times slower. Each sleeps
after its backward pass, so that two cores can stand for four devices. A short run gives each
method's speed, and so its steps. Its learning rate is chosen on held-out training images, with
another seed."""

from __future__ import annotations

import json
import pathlib
import tempfile
from statistics import median
from typing import Iterator, NamedTuple

from chorale._common.errors import Failure
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

TRAINING = (
    "--model=cnn",
    "--image-size=14",
    "--batch=32",
    "--threads=1",
    "--lr-batch=0",
    "--lr-schedule=cosine",
    "--bn=averaged",
    "--checkpoint=never",
)
RATES = (0.025, 0.06, 0.15, 0.4, 1.0)
WARMUP_SHARE = 0.1
HELD_OUT_IMAGES = 5000
TUNING_SEED = 100
TRIAL_STEPS = 200
STRETCH = 4  # A normal worker's pass takes this many times its computation.
SLOWDOWN = 4


class Entry(NamedTuple):
    allreduce: str
    slowdowns: tuple[int, ...]  # of each worker


ENTRIES = {
    "`ring`": Entry("ring", (1, 1, 1, SLOWDOWN)),
    "`ring` without the slow worker": Entry("ring", (1, 1, 1)),
    "`ad-psgd`": Entry("ad-psgd", (1, 1, 1, SLOWDOWN)),
}
# The keys of ENTRIES are values in the rows. The table shows this one in other words.
TITLES = {"`ring` without the slow worker": "`ring` without the straggler"}


class LiveAccuracy(Experiment):
    options = (
        Option("seconds", "15", "training time of each run", whole(1)),
        Option("seeds", "3", "runs of each entry", whole(1)),
    )

    def prepare(self) -> None:
        self.chosen: dict[str, tuple[int, float]] = {}

    def cases(self) -> Iterator[Row]:
        for seed, entry in alternate(self.args.seeds, list(ENTRIES)):
            yield {"entry": entry, "seed": seed}

    def train(self, entry: Entry, steps: int, rate: float, *more: str) -> Row:
        """Return the accuracy in % and the training time. A diverged run has an accuracy of 0."""
        stragglers = [
            f"straggler={rank}:{STRETCH * slowdown}"
            for rank, slowdown in enumerate(entry.slowdowns)
        ]
        words = [f"--allreduce={entry.allreduce}", f"-n{len(entry.slowdowns)}", *TRAINING, *more]
        words += [f"--steps={steps}", f"--lr={rate}", f"--inject={','.join(stragglers)}"]
        words.append(f"--warmup-steps={round(WARMUP_SHARE * steps)}")
        with tempfile.TemporaryDirectory() as folder:
            try:
                summary = self.chorale("train", *words, f"--out={folder}")
            except Failure:
                if not pathlib.Path(folder, "failure.json").exists():
                    raise
                return {"top1": 0.0, "seconds": 0.0, "step_ms": 0.0}
            log = pathlib.Path(folder, "metrics.jsonl").read_text().splitlines()
        return {
            "top1": 100 * (summary["top1_average"] or summary["top1"] or 0),
            "seconds": sum(json.loads(line)["step_ms"] for line in log) / 1e3,
            "step_ms": summary["step_ms"],
        }

    def choose(self, entry: Entry) -> tuple[int, float]:
        """Return the steps that fill the time, and the best learning rate for them."""
        trial = self.train(entry, TRIAL_STEPS, RATES[0], "--eval=never")
        steps = max(1, round(1e3 * self.args.seconds / trial["step_ms"]))
        held_out = [f"--holdout={HELD_OUT_IMAGES}", f"--seed={TUNING_SEED}", "--eval=end"]
        runs = {rate: self.train(entry, steps, rate, *held_out) for rate in RATES}
        taken_s = median(run["seconds"] for run in runs.values() if run["seconds"] > 0)
        best = max(runs, key=lambda rate: runs[rate]["top1"])
        return max(1, round(steps * self.args.seconds / taken_s)), best

    def measure(self, entry: str, seed: int) -> Row:
        if entry not in self.chosen:
            self.chosen[entry] = self.choose(ENTRIES[entry])
        steps, rate = self.chosen[entry]
        run = self.train(ENTRIES[entry], steps, rate, f"--seed={seed}", "--eval=end")
        passes = steps * len(ENTRIES[entry].slowdowns)
        return {"lr": rate, "passes": passes, "seconds": run["seconds"], "top1": run["top1"]}

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for entry in ENTRIES:
            runs = where(rows, entry=entry)
            rate = runs[0]["lr"]
            is_at_edge = rate in (RATES[0], RATES[-1])
            lines.append(
                [
                    TITLES.get(entry, entry),
                    spread(column(runs, "top1"), ".1f"),
                    spread(column(runs, "seconds"), ".1f"),
                    str(runs[0]["passes"]),
                    f"{rate:g}" + (", at the edge of the range" if is_at_edge else ""),
                ]
            )
        legend = (
            "The model `cnn` trains on Fashion-MNIST at 14 x 14 pixels, with a batch of 32 per "
            "worker. The accuracy is that of the workers' averaged model on the test set, as the "
            f"median of {len(groups(rows, 'seed'))} seeds with the smallest and largest in "
            "parentheses. Each method tried the learning rates "
            f"{', '.join(map(str, RATES))}.\n\n"
        )
        head = ["method", "top-1, %", "seconds", "iterations of all workers", "learning rate"]
        return legend + markdown(head, lines)


if __name__ == "__main__":
    LiveAccuracy.main()
