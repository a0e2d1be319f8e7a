#!/usr/bin/env python3
"""Checks that the length of an epoch does not change the step time that a training reports.

Each method trains on Fashion-MNIST without evaluations and checkpoints, once with epochs of 4 steps
and once within one long epoch. A slow link sets the pace, which keeps the noise low."""

from __future__ import annotations

import tempfile
from statistics import median
from typing import Iterator

from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

IMAGES = 60000  # in Fashion-MNIST's training set
WORKERS = 2
SHORT_EPOCH_STEPS = 4
PERIOD = 6  # of periodic methods, so that some epochs end within a period
FURTHER_METHODS = ("gossip:order=overlapped", "ad-psgd")


class Epochs(Experiment):
    options = (
        Option("model", "cnn", "model to train"),
        Option("inject", "bandwidth=2MB/s", "the link, as in chorale train"),
        Option("batch", "2", "images per worker and step", whole(1, 256)),
        Option("steps", "26", "steps of each training", whole(1, 100)),
        Option("rounds", "3", "repetitions", whole(1)),
    )

    def methods(self) -> Iterator[str]:
        for entry in where(self.chorale("list")["algorithms"], kind="method"):
            has_period = any(option["key"] == "period" for option in entry["options"])
            is_periodic = has_period and entry["name"] != "gossip"
            yield entry["name"] + (f":period={PERIOD}" if is_periodic else "")
        yield from FURTHER_METHODS

    def cases(self) -> Iterator[Row]:
        for method in self.methods():
            for number, epochs in alternate(self.args.rounds, ["short", "long"]):
                yield {"method": method, "round": number, "epochs": epochs}

    def measure(self, method: str, round: int, epochs: str) -> Row:
        batch = self.args.batch
        held_out = IMAGES - SHORT_EPOCH_STEPS * WORKERS * batch if epochs == "short" else 0
        options = [
            *(f"-n{WORKERS}", f"--method={method}", f"--inject={self.args.inject}"),
            *(f"--model={self.args.model}", f"--batch={batch}", "--threads=1"),
            *(f"--steps={self.args.steps}", f"--holdout={held_out}", "--lr=0.01"),
            *("--eval=never", "--checkpoint=never"),
        ]
        with tempfile.TemporaryDirectory() as folder:
            summary = self.chorale("train", *options, f"--out={folder}")
        return {"step_ms": summary["step_ms"]}

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for method, runs in groups(rows, "method").items():
            short_ms = column(runs, "step_ms", epochs="short")
            long_ms = column(runs, "step_ms", epochs="long")
            ratios = [short / long for short, long in zip(short_ms, long_ms)]
            times = [f"{median(short_ms):.2f}", f"{median(long_ms):.2f}"]
            lines.append([f"`{method}`", *times, spread(ratios, ".3f")])
        head = ["method", "step in short epochs, ms", "step in a long epoch, ms", "short ÷ long"]
        legend = spread_legend(max(column(rows, "round")))
        return f"{legend}\n\n{markdown(head, lines)}"


if __name__ == "__main__":
    Epochs.main()
