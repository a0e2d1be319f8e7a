#!/usr/bin/env python3
"""Compares the step times of chorale.simulate with those of the same script on four emulated hosts.

`chorale calibrate` fits each network, and chorale.simulate measures the pass itself. The script is
pytorch/paced.py. PYTHON selects the interpreter, and thus the torch."""

from __future__ import annotations

import re
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option
from chorale.lab.tables import Row, Rows, from_csv, markdown

SCRIPT = EXPERIMENTS / "pytorch/paced.py"
FIRST, LAST = 5, 25  # The script times the steps between these.


class Scripts(Experiment):
    options = (
        Option(
            "rates", "200mbit,600mbit", "rates of the hosts' links", lambda text: text.split(",")
        ),
        Option(
            "methods", "synchronous gossip diloco:period=5", "specs, separated by spaces", str.split
        ),
    )
    kind = "Emulated"

    def cases(self) -> Iterator[Row]:
        return ({"link": rate} for rate in self.args.rates)

    def measure(self, link: str) -> Rows:
        python, platform, curves = (
            self.python("torch"),
            self.out / "platform.txt",
            self.out / "curves.csv",
        )
        hosts = EXPERIMENTS / "hosts.sh", "once", 4, f"--rate={link}", "--"
        self.output(
            *hosts, self.program, "calibrate", "--largest=4M", "--force", f"--out={platform}"
        )
        self.output(
            python,
            "-m",
            "chorale.simulate",
            "-n4",
            *(f"--method={spec}" for spec in self.args.methods),
            f"--platform={platform}",
            f"--csv={curves}",
            SCRIPT,
            OMP_NUM_THREADS=1,
        )
        steps, rows = from_csv(curves.read_text(encoding="utf-8")), []
        ends = {(row["method"], row["step"]): float(row["simulated_s"]) for row in steps}
        for (
            spec
        ) in self.args.methods:  # gloo cannot resolve the hosts' names, so it gets their interface.
            printed = self.output(
                *hosts,
                python,
                "-m",
                "chorale.launch",
                f"--method={spec}",
                SCRIPT,
                OMP_NUM_THREADS=1,
                GLOO_SOCKET_IFNAME="eth0",
            )
            seconds = {
                "pass_ms": steps[0]["pass_s"],
                "emulated_ms": re.findall(r"seconds per step: (\S+)", printed)[0],
                "simulated_ms": (ends[spec, LAST] - ends[spec, FIRST]) / (LAST - FIRST),
            }
            rows.append(
                {
                    "method": spec,
                    **{key: round(1e3 * float(value), 1) for key, value in seconds.items()},
                }
            )
        return rows

    @staticmethod
    def table(rows: Rows) -> str:
        return markdown(
            ["link", "method", "pass, ms", "emulated step, ms", "simulated step, ms", "error, %"],
            (
                [
                    row["link"],
                    f"`{row['method']}`",
                    row["pass_ms"],
                    row["emulated_ms"],
                    row["simulated_ms"],
                    f"{100 * (row['simulated_ms'] / row['emulated_ms'] - 1):+.1f}",
                ]
                for row in rows
            ),
            texts=2,
        )


if __name__ == "__main__":
    Scripts.main()
