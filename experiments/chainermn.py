#!/usr/bin/env python3
"""Simulates ChainerMN's experiment of 2017, and compares its published efficiencies.

One column uses the bundled profile, whose `scaling` line is fitted to the run on 8 GPUs. The other
leaves that line out."""

from __future__ import annotations

import re
from typing import Iterator

from chorale.lab import recorded
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, markdown, write
from chorale.results import published


def simulated_cell(efficiency: float, published_efficiency: float) -> str:
    # A step's time is inversely proportional to the efficiency.
    step_time_error = published_efficiency / efficiency - 1
    return f"{100 * efficiency:.0f} % ({100 * step_time_error:+.1f} %)"


class Chainermn(Experiment):
    kind = "Simulated"
    timed = False
    page = recorded.PUBLISHED

    def efficiencies(self, name: str, profile_text: str) -> dict[int, float]:
        """Simulate each published worker count. Return one worker's step time divided by its."""
        profile = self.out / f"{name}.txt"
        write(profile, profile_text)
        counts = list(published.points())
        result = self.chorale(
            "sim",
            "train",
            *published.SETTINGS,
            f"--platform={published.PLATFORM}",
            f"--profile={profile}",
            "-n" + ",".join(map(str, [1, *counts])),
        )
        alone_ms, *steps_ms = [row["step_ms"] for row in result["rows"]]
        return {workers: alone_ms / step_ms for workers, step_ms in zip(counts, steps_ms)}

    def measure(self) -> Iterator[Row]:
        bundled = published.INPUTS["profile"].read_text(encoding="utf-8")
        without_scaling = re.sub(r"^scaling.*", "", bundled, flags=re.MULTILINE)
        fitted = self.efficiencies("fitted", bundled)
        unfitted = self.efficiencies("unfitted", without_scaling)
        for workers, efficiency in published.points().items():
            yield {
                "workers": workers,
                "published": round(efficiency, 4),
                "fitted": round(fitted[workers], 4),
                "unfitted": round(unfitted[workers], 4),
            }

    @staticmethod
    def table(rows: Rows) -> str:
        head = ["GPUs", "published", "simulated, one point fitted", "simulated, without that point"]
        lines = [
            [
                row["workers"],
                f"{100 * row['published']:.0f} %",
                simulated_cell(row["fitted"], row["published"]),
                simulated_cell(row["unfitted"], row["published"]),
            ]
            for row in rows
        ]
        legend = (
            "The table shows the parallel efficiency of ChainerMN's experiment. The percentage in "
            "parentheses is the error of the simulated step time, which is negative where the "
            "simulation is too fast.\n\n"
        )
        return legend + markdown(head, lines, texts=0)


if __name__ == "__main__":
    Chainermn.main()
