#!/usr/bin/env python3
"""Compares the step times of chorale.simulate with those of the same script on four emulated hosts.

`chorale calibrate` fits each network, and chorale.simulate measures the pass itself. The script is
pytorch/paced.py. PYTHON selects the interpreter, and thus the torch."""

from __future__ import annotations

import pathlib
import re
from typing import Any, Iterator

from chorale._common import outputs
from chorale._places import EXPERIMENTS, ROOT
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option
from chorale.lab.tables import Row, Rows, from_csv, markdown

HOSTS = 4
SCRIPT = ROOT / "examples/pytorch/paced.py"
# The script prints its mean time per step between the ends of these steps, in this form. It has its
# own copy of the two numbers, which must agree with these.
FIRST_STEP = 5
LAST_STEP = 25
PRINTED_TIME = r"seconds per step: (\S+)"


def on_hosts(link: str) -> list[Any]:
    """Return the words that run a command on every emulated host."""
    return [EXPERIMENTS / "hosts.sh", "once", HOSTS, f"--rate={link}", "--"]


def milliseconds(seconds: float) -> float:
    return round(1e3 * seconds, 1)


def simulated_step_s(steps: Rows, method: str) -> float:
    ends = {row["step"]: float(row["simulated_s"]) for row in steps if row["method"] == method}
    return (ends[LAST_STEP] - ends[FIRST_STEP]) / (LAST_STEP - FIRST_STEP)


class Scripts(Experiment):
    options = (
        Option("rates", "200mbit,600mbit", "bandwidths of the links", lambda text: text.split(",")),
        Option(
            "methods", "synchronous gossip diloco:period=5", "specs, separated by spaces", str.split
        ),
    )
    kind = "Emulated"

    def cases(self) -> Iterator[Row]:
        for rate in self.args.rates:
            yield {"link": rate}

    def calibrate(self, link: str) -> pathlib.Path:
        platform = outputs.make_room(self.out / "platform.txt")
        options = ["--largest=4M", "--force", f"--out={platform}"]
        self.output(*on_hosts(link), self.program, "calibrate", *options)
        return platform

    def simulate(self, python: str, platform: pathlib.Path) -> Rows:
        """Simulate the script under all methods. Return one row for each method and step."""
        curves = self.out / "curves.csv"
        methods = [f"--method={method}" for method in self.args.methods]
        options = [f"-n{HOSTS}", *methods, f"--platform={platform}", f"--csv={curves}"]
        self.output(python, "-m", "chorale.simulate", *options, SCRIPT, OMP_NUM_THREADS=1)
        return from_csv(curves.read_text(encoding="utf-8"))

    def emulated_step_s(self, python: str, link: str, method: str) -> float:
        launch = [python, "-m", "chorale.launch", f"--method={method}", SCRIPT]
        # Gloo cannot resolve the hosts' names, so it gets their interface.
        printed = self.output(
            *on_hosts(link), *launch, OMP_NUM_THREADS=1, GLOO_SOCKET_IFNAME="eth0"
        )
        return float(re.findall(PRINTED_TIME, printed)[0])

    def measure(self, link: str) -> Iterator[Row]:
        python = self.python("torch")
        steps = self.simulate(python, self.calibrate(link))
        for method in self.args.methods:
            yield {
                "method": method,
                "pass_ms": milliseconds(float(steps[0]["pass_s"])),
                "emulated_ms": milliseconds(self.emulated_step_s(python, link, method)),
                "simulated_ms": milliseconds(simulated_step_s(steps, method)),
            }

    @staticmethod
    def table(rows: Rows) -> str:
        head = ["link", "method", "compute, ms", "emulated step, ms", "simulated step, ms"]
        lines = []
        for row in rows:
            times = [row["pass_ms"], row["emulated_ms"], row["simulated_ms"]]
            error_percent = 100 * (row["simulated_ms"] / row["emulated_ms"] - 1)
            lines.append([row["link"], f"`{row['method']}`", *times, f"{error_percent:+.1f}"])
        legend = (
            'The column "compute" is the time of one forward and backward pass. '
            "The error is simulated ÷ emulated − 1.\n\n"
        )
        return legend + markdown([*head, "error, %"], lines, texts=2)


if __name__ == "__main__":
    Scripts.main()
