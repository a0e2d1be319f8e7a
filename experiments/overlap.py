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
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown

ALLREDUCE, BUCKET = os.environ.get("ALLREDUCE") or "ring", os.environ.get("BUCKET") or "4M"
ALONE = "1 worker"
RUNS = {
    ALONE: "--allreduce=none",
    "none: no exchange": "--allreduce=none",
    f"{ALLREDUCE}, all at once after backward": f"--allreduce={ALLREDUCE} --overlap=none --bucket=all",
    f"{ALLREDUCE}, buckets after backward": f"--allreduce={ALLREDUCE} --overlap=none --bucket={BUCKET}",
    f"{ALLREDUCE}, buckets during backward": f"--allreduce={ALLREDUCE} --overlap=bucket --bucket={BUCKET}",
}
TIMES = {
    "step_ms_p50": "step, ms",
    "compute_ms": "compute, ms",
    "comm_ms": "in flight, ms",
    "exposed_ms": "exposed, ms",
}


class Overlap(Experiment):
    options = [
        Option(
            "program",
            os.environ.get("CHORALE"),
            "chorale to run (default: builds build/release/chorale)",
        )
    ]
    arguments = "[ROUNDS [STEPS [WORKERS]]]"

    def cases(self) -> Iterator[Row]:
        words = self.args.words
        if len(words) > 3 or not all(word.isdigit() and int(word) > 0 for word in words if word):
            self.command.refuse(
                f"{' '.join(words)}: use up to three positive numbers: {self.arguments}"
            )
        rounds, steps, workers = (
            int(word or usual) for word, usual in zip([*words, "", "", ""], (5, 8, 2))
        )
        return (
            {"round": number, "run": run, "steps": steps, "workers": 1 if run == ALONE else workers}
            for number, run in alternate(rounds, list(RUNS))
        )

    def measure(self, round: int, run: str, steps: int, workers: int) -> Row:
        with tempfile.TemporaryDirectory() as folder:
            summary = self.chorale(
                *f"train -n{workers} --steps={steps} {RUNS[run]} --model=resnet50 --image-size=64 --batch=16 "
                "--threads=1 --data=synthetic --eval=never --checkpoint=never".split(),
                f"--out={folder}",
            )
        return {key: summary[key] for key in ("global_batch", *TIMES)}

    @staticmethod
    def table(rows: Rows) -> str:
        alone, lines = column(rows, "step_ms_p50", run=ALONE), []
        for run, own in groups(rows, "run").items():
            lines.append(
                [
                    run,
                    f"{median(1e3 * row['global_batch'] / row['step_ms_p50'] for row in own):.1f}",
                    spread([alone[row["round"] - 1] / row["step_ms_p50"] for row in own], ".2f"),
                    *(f"{median(column(own, key)):.1f}" for key in TIMES),
                ]
            )
        return f"Medians of {len(alone)} rounds.\n\n" + markdown(
            ["run", "images/s", "efficiency", *TIMES.values()], lines
        )


if __name__ == "__main__":
    Overlap.main()
