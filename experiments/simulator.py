#!/usr/bin/env python3
"""Measures the simulator's error on this machine.

It fits a platform to every second vector size, and compares predictions with measurements at the
other sizes. It also writes measured.json, fit.json and platform.txt."""

from __future__ import annotations

import json

from chorale.lab import stats
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.tables import Rows, groups, markdown, size_name, write


def errors(rows: Rows) -> tuple[str, str]:
    return stats.errors((row["simulated_us"], row["measured_us"]) for row in rows)


class Simulator(Experiment):
    options = (
        Option("workers", "2", "workers on this host", whole(2)),
        Option("allreduce", "ring rd rhd binomial naive", "algorithms to measure"),
        Option("transport", "shm", "transport, as in chorale bench"),
        Option("iters", "50", "timed calls per size", whole(1)),
    )
    folder = "accuracy"

    def measure(self) -> Rows:
        workers, transport, platform = (
            self.args.workers,
            self.args.transport,
            self.out / "platform.txt",
        )
        measured = self.chorale(
            "bench",
            f"-n{workers}",
            f"--allreduce={self.args.allreduce}",
            f"--transport={transport}",
            "--sizes=1K..64M:x2",
            "--in-place=only",
            f"--iters={self.args.iters}",
            "--check",
        )
        rows = [row for row in measured["rows"] if row["time_us"]]
        held_out = sorted({row["bytes"] for row in rows})[1::2]
        write(self.out / "measured.json", json.dumps(measured))
        write(
            self.out / "fit.json",
            json.dumps({"rows": [row for row in rows if row["bytes"] not in held_out]}),
        )
        words = [f"--from={self.out}/fit.json", f"--out={platform}", f"--name={transport}"]
        self.output(self.program, "calibrate", *words, "--force")  # A bad fit is a result here.
        simulate = (
            "sim",
            "allreduce",
            f"-n{workers}",
            f"--platform={platform}",
            f"--nodes=1x{workers}",
        )
        return [
            {
                "workers": workers,
                "transport": transport,
                "allreduce": row["allreduce"],
                "bytes": row["bytes"],
                "measured_us": row["time_us"],
                "simulated_us": self.chorale(
                    *simulate, f"--allreduce={row['allreduce']}", f"--bytes={row['bytes']}"
                )["time_us"],
            }
            for row in rows
            if row["bytes"] in held_out
        ]

    @staticmethod
    def table(rows: Rows) -> str:
        names = list(groups(rows, "allreduce"))
        error = {
            (row["allreduce"], row["bytes"]): f"{row['simulated_us'] / row['measured_us'] - 1:+.0%}"
            for row in rows
        }
        lines = (
            [size_name(size), *(error.get((name, size), "-") for name in names)]
            for size in sorted(groups(rows, "bytes"))
        )
        return (
            f"Simulated / measured - 1 for {rows[0]['workers']} workers over {rows[0]['transport']}, at sizes that the "
            f"platform was not fitted to.\n\n{markdown(['bytes', *names], lines, texts=0)}\n"
            "The {} errors have a median size of {}, and a 95th percentile of {}.\n".format(
                len(rows), *errors(rows)
            )
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        middle, tail = errors(rows)
        return [
            (
                "simulator against one host",
                f"{middle} median error of an allreduce",
                f"95th percentile: **{tail}**",
            )
        ]


if __name__ == "__main__":
    Simulator.main()
