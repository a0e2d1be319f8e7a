#!/usr/bin/env python3
"""Runs the default sweep for the manual: its figure, and its emulated steps beside simulated ones."""

from __future__ import annotations

from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, from_csv, markdown, where

KEPT = "mode allreduce workers link launcher nodes step_ms predicted_step_ms efficiency efficiency_ci95 doubt".split()


class DefaultSweep(Experiment):
    kind, pictures = "Emulated", {"default/efficiency.png": "plots/efficiency-default.png"}

    def measure(self) -> Rows:
        self.output(self.program, "sweep", f"--results={self.out}")
        rows = from_csv((self.out / "default/runs.csv").read_text(encoding="utf-8"))
        return [{key: row[key] for key in KEPT} for row in where(rows, status="ok", program=rows[-1]["program"])]

    @staticmethod
    def table(rows: Rows) -> str:
        emulated = where(rows, mode="emulated")
        largest = sorted(where(emulated, workers=max(row["workers"] for row in emulated)), key=lambda row: float(row["step_ms"]))
        return ("Steps of {workers} workers on hosts of {nodes}, linked at {link} by {launcher}.\n\n".format(**largest[0])
                + markdown(["algorithm", "emulated, ms", "simulated, ms"],
                           ([row["allreduce"], *(f"{float(row[key]):.0f}" for key in ("step_ms", "predicted_step_ms"))]
                            for row in largest)))  # fmt: skip


if __name__ == "__main__":
    DefaultSweep.main()
