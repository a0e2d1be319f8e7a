#!/usr/bin/env python3
"""Runs the default sweep for the manual: its figures, and the step times between emulated hosts."""

from __future__ import annotations

import pathlib

from harness.recordable import Recordable

from chorale.lab.tables import Row, Rows, column, from_csv, markdown, where
from chorale.results import runs
from chorale.results.cells import name_of

KEPT_COLUMNS = (  # of the sweep's runs.csv
    "mode",
    "allreduce",
    "workers",
    "link",
    "launcher",
    "nodes",
    "step_ms",
    "predicted_step_ms",
    "efficiency",
    "efficiency_ci95",
    "doubt",
    "schedule",
    "gossip_over",
    "step_ms_ci95",
    "platform",
    "entry_options",
)


def rows_of_last_sweep(table: pathlib.Path) -> Rows:
    """runs.csv also keeps the rows of other builds. provenance.json lists the last sweep's keys."""
    keys = runs.provenance(table)["keys"]
    return [row for row in from_csv(table.read_text(encoding="utf-8")) if row["key"] in keys]


def algorithm_name(row: Row) -> str:
    """Name the algorithm, with the form that it chose at run time."""
    if row.get("schedule"):
        return f"{name_of(row)} ({row['schedule']})"
    if row.get("gossip_over"):
        return f"{name_of(row)} (between {row['gossip_over']})"
    return name_of(row)


def step_table(rows: Rows, activity: str, headings: dict[str, str]) -> str:
    """Tabulate the largest worker count, fastest first. Return "" if no row ran between hosts.

    `activity` says what the workers do, and `headings` has the heading of each column to show.
    """
    between_hosts = [row for row in rows if row["link"]]
    if not between_hosts:
        return ""
    workers = max(column(between_hosts, "workers"))
    shown = sorted(where(between_hosts, workers=workers), key=lambda row: float(row["step_ms"]))
    lines = []
    for row in shown:
        times = [f"{float(row[key]):.0f}" for key in headings]
        lines.append([algorithm_name(row), *times])
    first = shown[0]
    legend = (
        f"In the next table, {workers} workers {activity}. The hosts are emulated with "
        f"{first['launcher']} on one machine, and have links of {first['link']}. The layout is "
        f"{first['nodes']} (hosts x workers per host). Parentheses after a training method "
        "name the allreduce algorithm that it used, or say whether gossip ran between nodes or "
        "between workers.\n\n"
    )
    return legend + markdown(["algorithm", *headings.values()], lines)


class DefaultSweep(Recordable):
    kind = "Emulated"
    pictures = {
        "default/scaling.png": "plots/scaling-default.png",
        "default/efficiency.png": "plots/efficiency-default.png",
    }

    def measure(self) -> Rows:
        self.output(self.program, "sweep", f"--results={self.out}")
        rows = where(rows_of_last_sweep(self.out / "default/runs.csv"), status="ok")
        return [{key: row[key] for key in KEPT_COLUMNS} for row in rows]

    @staticmethod
    def table(rows: Rows) -> str:
        emulated = step_table(
            where(rows, mode="emulated"),
            "exchange real messages, but sleep for a GPU's compute times",
            {"step_ms": "emulated step, ms", "predicted_step_ms": "simulated step, ms"},
        )
        real = step_table(
            where(rows, mode="measured"),
            "really train on the CPU",
            {"step_ms": "step, ms", "step_ms_ci95": "95 % confidence interval, ± ms"},
        )
        return "\n".join(table for table in (emulated, real) if table)


if __name__ == "__main__":
    DefaultSweep.main()
