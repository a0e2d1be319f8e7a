#!/usr/bin/env python3
"""Measures the simulator's error on this machine.

It fits a platform to every second vector size, and compares predictions with measurements at the
other sizes. It also writes measured.json, fit.json and platform.txt."""

from __future__ import annotations

import json
import pathlib
from typing import Iterator

from chorale._common import outputs
from chorale.lab import stats
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, groups, markdown, size_name


def errors(rows: Rows) -> tuple[str, str]:
    """Return the median and the 95th percentile of the simulator's error."""
    return stats.errors((row["simulated_us"], row["measured_us"]) for row in rows)


def error_table(rows: Rows) -> str:
    """Tabulate the signed errors, with a line for each size and a column for each algorithm."""
    algorithms = list(groups(rows, "allreduce"))
    by_size = groups(rows, "bytes")
    lines = []
    for size in sorted(by_size):
        cells = dict.fromkeys(algorithms, "-")
        for row in by_size[size]:
            error = row["simulated_us"] / row["measured_us"] - 1
            cells[row["allreduce"]] = f"{error:+.0%}"
        lines.append([size_name(size), *cells.values()])
    return markdown(["bytes", *algorithms], lines, texts=0)


class Simulator(Experiment):
    options = (
        Option("workers", "2", "workers on this host", whole(2)),
        Option("allreduce", "ring rd rhd binomial naive", "algorithms to measure"),
        Option("transport", "shm", "transport, as in chorale bench"),
        Option("iters", "50", "timed calls per size", whole(1)),
    )
    folder = "accuracy"

    def bench(self) -> Rows:
        """Time all algorithms at all sizes. Return the rows of chorale bench that have a time."""
        result = self.chorale(
            "bench",
            f"-n{self.args.workers}",
            f"--allreduce={self.args.allreduce}",
            f"--transport={self.args.transport}",
            "--sizes=1K..64M:x2",
            "--in-place=only",
            f"--iters={self.args.iters}",
            "--check",
        )
        outputs.write_measured(self.out / "measured.json", json.dumps(result))
        return [row for row in result["rows"] if row["time_us"]]

    def fit(self, rows: Rows) -> pathlib.Path:
        """Fit a platform to these rows of chorale bench, and return its file."""
        source = self.out / "fit.json"
        platform = outputs.make_room(self.out / "platform.txt")
        outputs.write(source, json.dumps({"rows": rows}))
        options = [f"--from={source}", f"--out={platform}", f"--name={self.args.transport}"]
        self.output(self.program, "calibrate", *options, "--force")  # A bad fit is a result here.
        return platform

    def simulated_us(self, platform: pathlib.Path, allreduce: str, size: int) -> float:
        result = self.chorale(
            "sim",
            "allreduce",
            f"-n{self.args.workers}",
            f"--platform={platform}",
            f"--nodes=1x{self.args.workers}",
            f"--allreduce={allreduce}",
            f"--bytes={size}",
        )
        return result["time_us"]

    def measure(self) -> Iterator[Row]:
        measured = self.bench()
        sizes = sorted({row["bytes"] for row in measured})
        held_out = sizes[1::2]
        platform = self.fit([row for row in measured if row["bytes"] not in held_out])
        for row in measured:
            if row["bytes"] in held_out:
                yield {
                    "workers": self.args.workers,
                    "transport": self.args.transport,
                    "allreduce": row["allreduce"],
                    "bytes": row["bytes"],
                    "measured_us": row["time_us"],
                    "simulated_us": self.simulated_us(platform, row["allreduce"], row["bytes"]),
                }

    @staticmethod
    def table(rows: Rows) -> str:
        median_error, tail_error = errors(rows)
        return (
            f"The simulated allreduce times have a median absolute error of {median_error} over "
            f"these {len(rows)} cases, and a 95th percentile of {tail_error}. Each cell is "
            f"simulated ÷ measured − 1, for {rows[0]['workers']} workers with the transport "
            f"`{rows[0]['transport']}`, at a size that calibration did not use.\n\n"
            f"{error_table(rows)}"
        )


if __name__ == "__main__":
    Simulator.main()
