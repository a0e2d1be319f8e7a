#!/usr/bin/env python3
"""Measures the gain of exchanging during backward: ResNet-50, 64 pixels, batch 16, one thread each.

The defaults are 5 rounds, 8 steps and 2 workers. Efficiency refers to one worker in the same round.
The variables ALLREDUCE (default ring), BUCKET and CHORALE (the program) change the runs."""

from __future__ import annotations

import os
import tempfile
from statistics import median
from typing import Iterator

from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

ALLREDUCE = os.environ.get("ALLREDUCE") or "ring"
BUCKET = os.environ.get("BUCKET") or "4M"
POSITIONAL_DEFAULTS = (5, 8, 2)  # rounds, steps and workers

ALONE = "1 worker"
RUNS = {  # each run's name, and its options of chorale train
    ALONE: ["--allreduce=none"],
    "none: no exchange": ["--allreduce=none"],
    f"{ALLREDUCE}, all at once after backward": [
        f"--allreduce={ALLREDUCE}",
        "--overlap=none",
        "--bucket=all",
    ],
    f"{ALLREDUCE}, buckets after backward": [
        f"--allreduce={ALLREDUCE}",
        "--overlap=none",
        f"--bucket={BUCKET}",
    ],
    f"{ALLREDUCE}, buckets during backward": [
        f"--allreduce={ALLREDUCE}",
        "--overlap=bucket",
        f"--bucket={BUCKET}",
    ],
}
TRAINING = (
    "--model=resnet50",
    "--image-size=64",
    "--batch=16",
    "--threads=1",
    "--data=synthetic",
    "--eval=never",
    "--checkpoint=never",
)
TIMES = {  # fields of a training's summary, and their headings
    "step_ms_p50": "step, ms",
    "compute_ms": "compute, ms",
    "comm_ms": "in flight, ms",
    "exposed_ms": "exposed, ms",
}


def is_positive_number(word: str) -> bool:
    return word.isdecimal() and int(word) > 0


class Overlap(Experiment):
    options = (
        Option(
            "program",
            os.environ.get("CHORALE"),
            "chorale to run (default: builds build/release/chorale)",
        ),
    )
    arguments = "[ROUNDS [STEPS [WORKERS]]]"

    def prepare(self) -> None:
        # An interrupted command resumes only with the same values in `args`, so a variable that
        # changes the runs must be there. ALLREDUCE needs no entry, because the cases name it.
        self.args["bucket"] = BUCKET

    def positional_values(self) -> list[int]:
        """Return the rounds, steps and workers. A missing or empty word selects the default."""
        words = self.args.words
        values = list(POSITIONAL_DEFAULTS)
        are_numbers = all(is_positive_number(word) for word in words if word)
        if len(words) > len(values) or not are_numbers:
            self.command.refuse(
                f"{' '.join(words)}: use up to three positive numbers: {self.arguments}"
            )
        for position, word in enumerate(words):
            if word:
                values[position] = int(word)
        return values

    def cases(self) -> Iterator[Row]:
        rounds, steps, workers = self.positional_values()
        for number, run in alternate(rounds, list(RUNS)):
            run_workers = 1 if run == ALONE else workers
            yield {"round": number, "run": run, "steps": steps, "workers": run_workers}

    def measure(self, round: int, run: str, steps: int, workers: int) -> Row:
        options = [f"-n{workers}", f"--steps={steps}", *RUNS[run], *TRAINING]
        with tempfile.TemporaryDirectory() as folder:
            summary = self.chorale("train", *options, f"--out={folder}")
        return {key: summary[key] for key in ("global_batch", *TIMES)}

    @staticmethod
    def table(rows: Rows) -> str:
        alone_ms = {row["round"]: row["step_ms_p50"] for row in where(rows, run=ALONE)}
        lines = []
        for run, rounds in groups(rows, "run").items():
            images_per_s = [1e3 * row["global_batch"] / row["step_ms_p50"] for row in rounds]
            efficiencies = [alone_ms[row["round"]] / row["step_ms_p50"] for row in rounds]
            times = [f"{median(column(rounds, key)):.1f}" for key in TIMES]
            lines.append([run, f"{median(images_per_s):.1f}", spread(efficiencies, ".2f"), *times])
        head = ["run", "images/s", "efficiency", *TIMES.values()]
        legend = (
            f'{spread_legend(len(alone_ms))} "In flight" is the time per step during which an '
            'exchange is under way, and "exposed" is the part that the workers wait for.\n\n'
        )
        return legend + markdown(head, lines)


if __name__ == "__main__":
    Overlap.main()
