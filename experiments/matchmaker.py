#!/usr/bin/env python3
"""Measures how many iterations one matchmaker can serve, and whether its memory grows in a run.

Its mock workers report each iteration and exchange at once, over loopback TCP. One thread runs
all of them."""

from __future__ import annotations

import json
import tempfile
from statistics import median
from typing import Iterator

from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown

METHODS = ("ad-psgd", "diloco:period=8,inner=quorum")
LONGER = 10  # The long run has this many times the steps of the short one.


class Matchmaker(Experiment):
    options = (
        Option("workers", "128", "mock workers", whole(1, 1024)),
        Option("steps", "200", "steps of the short run", whole(1)),
        Option("rounds", "3", "repetitions", whole(1)),
    )

    def cases(self) -> Iterator[Row]:
        lengths = (self.args.steps, LONGER * self.args.steps)
        runs = [(method, steps) for method in METHODS for steps in lengths]
        for number, (method, steps) in alternate(self.args.rounds, runs):
            yield {"round": number, "method": method, "workers": self.args.workers, "steps": steps}

    def measure(self, round: int, method: str, workers: int, steps: int) -> Row:
        program = self.program.parent / "experiments/bench_matchmaker"
        with tempfile.TemporaryDirectory() as folder:
            output = self.output(program, method, workers, steps, f"{folder}/meetings.txt")
        return dict(json.loads(output))

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for method, of_method in groups(rows, "method").items():
            for steps, runs in groups(of_method, "steps").items():
                lines.append(
                    [
                        f"`{method}`",
                        str(steps),
                        spread(column(runs, "passes_per_s"), ",.0f"),
                        f"{median(column(runs, 'processor_us')):.0f}",
                        f"{max(column(runs, 'peak_kib')) / 1024:.1f}",
                    ]
                )
        head = ["method", "steps", "iterations/s", "CPU µs per iteration", "peak memory, MiB"]
        legend = (
            f"The matchmaker serves {rows[0]['workers']} mock workers. "
            f"{spread_legend(max(column(rows, 'round')))} "
            "The peak memory is that of the whole process.\n\n"
        )
        return legend + markdown(head, lines)


if __name__ == "__main__":
    Matchmaker.main()
