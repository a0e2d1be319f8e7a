#!/usr/bin/env python3
"""Simulates ChainerMN's experiment of 2017 beside its published efficiencies.

One column uses the bundled profile, whose `scaling` line is fitted to the run on 8 GPUs. The other
leaves that line out."""

from __future__ import annotations

import re

from chorale.lab import recorded
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, markdown, write
from chorale.plots import published

COLUMNS = {"fitted": "simulated, one point fitted", "unfitted": "simulated, without that point"}


class Chainermn(Experiment):
    page = recorded.PUBLISHED
    kind, timed = "Simulated", False

    def measure(self) -> Rows:
        profile = published.INPUTS["profile"].read_text(encoding="utf-8")
        rows = [
            {"workers": count, "published": round(share, 4)}
            for count, share in published.points().items()
        ]
        for key, text in zip(COLUMNS, (profile, re.sub(r"(?m)^scaling.*", "", profile))):
            write(self.out / f"{key}.txt", text)
            one, *many = self.chorale(
                "sim",
                "train",
                *published.SETTINGS,
                f"--platform={published.PLATFORM}",
                f"--profile={self.out}/{key}.txt",
                "-n1," + ",".join(map(str, published.points())),
            )["rows"]
            rows = [
                {**row, key: round(one["step_ms"] / step["step_ms"], 4)}
                for row, step in zip(rows, many)
            ]
        return rows

    @staticmethod
    def table(rows: Rows) -> str:
        return "Parallel efficiency, and the error of the simulated step time.\n\n" + markdown(
            ["GPUs", "published", *COLUMNS.values()],
            (
                [
                    row["workers"],
                    f"{100 * row['published']:.0f} %",
                    *(
                        f"{100 * row[key]:.0f} % ({100 * (row['published'] / row[key] - 1):+.1f} %)"
                        for key in COLUMNS
                    ),
                ]
                for row in rows
            ),
            texts=0,
        )


if __name__ == "__main__":
    Chainermn.main()
