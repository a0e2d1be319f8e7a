#!/usr/bin/env python3
"""Trains pytorch/gpt.py on 16 simulated workers by four methods. PYTHON selects the torch."""

from __future__ import annotations

import re

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, markdown

SETTINGS = (
    "-n16 --platform=ethernet-1g,ethernet-10g --pass=5ms --method=synchronous --method=gossip "
    "--method=diloco:period=50 --method=ad-psgd"
)


class SmallGpt(Experiment):
    kind, timed, pictures = "Simulated", False, {"gpt.png": "experiments/pytorch/gpt.png"}

    def measure(self) -> Rows:
        printed = self.output(
            self.python("torch", "matplotlib"),
            "-m",
            "chorale.simulate",
            *SETTINGS.split(),
            f"--figure={self.out}/gpt.png",
            f"--csv={self.out}/curves.csv",
            EXPERIMENTS / "pytorch/gpt.py",
        )
        head, *lines = (
            re.split("  +", line)
            for line in re.findall(r"^(?:platform|ethernet-\w+)  .*", printed, re.M)
        )
        return [dict(zip(head, line)) for line in lines]

    @staticmethod
    def table(rows: Rows) -> str:
        target = next(key for key in rows[0] if key.startswith("s to "))
        head = ["platform", "method", "steps", "final", "simulated s", target, "MB/worker"]
        return f"The options of `chorale.simulate` are `{SETTINGS}`.\n\n" + markdown(
            head, ([row[key] for key in head] for row in rows), texts=2
        )


if __name__ == "__main__":
    SmallGpt.main()
