#!/usr/bin/env python3
"""Trains pytorch/gpt.py on 16 simulated workers by four methods. PYTHON selects the torch."""

# The rows are the lines of the summary that chorale.simulate prints, and its headings are the
# names of their columns.

from __future__ import annotations

import re

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, markdown

PLATFORMS = ("ethernet-1g", "ethernet-10g")
METHODS = ("synchronous", "gossip", "diloco:period=50", "ad-psgd")
OPTIONS = (
    "-n16",
    f"--platform={','.join(PLATFORMS)}",
    "--pass=5ms",
    *(f"--method={method}" for method in METHODS),
)


def summary_rows(printed: str) -> Rows:
    """Find the summary among the script's own output. Two or more spaces separate its cells."""
    lines = []
    for line in printed.splitlines():
        cells = re.split("  +", line)
        if len(cells) > 1 and cells[0] in ("platform", *PLATFORMS):
            lines.append(cells)
    head, *body = lines
    return [dict(zip(head, cells)) for cells in body]


class SmallGpt(Experiment):
    kind = "Simulated"
    timed = False
    pictures = {"gpt.png": "experiments/pytorch/gpt.png"}

    def measure(self) -> Rows:
        printed = self.output(
            self.python("torch", "matplotlib"),
            "-m",
            "chorale.simulate",
            *OPTIONS,
            f"--figure={self.out}/gpt.png",
            f"--csv={self.out}/curves.csv",
            EXPERIMENTS / "pytorch/gpt.py",
        )
        return summary_rows(printed)

    @staticmethod
    def table(rows: Rows) -> str:
        # This column's name includes the loss that chorale.simulate chose as the target.
        time_to_target = next(key for key in rows[0] if key.startswith("s to "))
        head = ["platform", "method", "steps", "final", "simulated s", time_to_target, "MB/worker"]
        lines = [[row[key] for key in head] for row in rows]
        legend = f"The options of `chorale.simulate` are `{' '.join(OPTIONS)}`.\n\n"
        return legend + markdown(head, lines, texts=2)


if __name__ == "__main__":
    SmallGpt.main()
