#!/usr/bin/env python3
"""Runs the default sweep for the manual: its figure, and the step times between emulated hosts."""

from __future__ import annotations

from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, from_csv, markdown, where

KEPT = "mode allreduce workers link launcher nodes step_ms predicted_step_ms efficiency efficiency_ci95 doubt".split()
KEPT += ["schedule", "gossip_over", "step_ms_ci95"]


def steps(rows: Rows, heading: str, columns: dict[str, str]) -> str:
    """Return a table of the largest worker count, or nothing if no row ran between hosts."""
    linked = [row for row in rows if row["link"]]
    if not linked:
        return ""
    largest = sorted(
        where(linked, workers=max(row["workers"] for row in linked)),
        key=lambda row: float(row["step_ms"]),
    )
    lines = []
    for row in largest:
        form = row.get("schedule") or (row.get("gossip_over") and f"between {row['gossip_over']}")
        lines.append(
            [
                row["allreduce"] + (f" ({form})" if form else ""),
                *(f"{float(row[key]):.0f}" for key in columns),
            ]
        )
    title = (
        "{} of {workers} workers on hosts of {nodes}, linked at {link} by {launcher}.\n\n".format(
            heading, **largest[0]
        )
    )
    return title + markdown(["algorithm", *columns.values()], lines)


class DefaultSweep(Experiment):
    kind, pictures = "Emulated", {"default/efficiency.png": "plots/efficiency-default.png"}

    def measure(self) -> Rows:
        self.output(self.program, "sweep", f"--results={self.out}")
        rows = from_csv((self.out / "default/runs.csv").read_text(encoding="utf-8"))
        return [
            {key: row[key] for key in KEPT}
            for row in where(rows, status="ok", program=rows[-1]["program"])
        ]

    @staticmethod
    def table(rows: Rows) -> str:
        emulated = steps(
            where(rows, mode="emulated"),
            "Steps",
            {"step_ms": "emulated, ms", "predicted_step_ms": "simulated, ms"},
        )
        real = steps(
            where(rows, mode="measured"),
            "Real training",
            {"step_ms": "step, ms", "step_ms_ci95": "±, ms"},
        )
        return "\n".join(filter(None, (emulated, real)))


if __name__ == "__main__":
    DefaultSweep.main()
