#!/usr/bin/env python3
"""Times one exchange between two emulated sites at 500 Mbit/s and a round trip of 200 ms.

It compares chorale with plain TCP and with torchft's DiLoCo. It needs namespaces, torchft, and 17
times the model's size in memory."""

from __future__ import annotations

import sys
from statistics import median
from typing import Iterator

from chorale._common.emulated import HOSTS_SCRIPT
from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

SITE = EXPERIMENTS / "bench/long_link_site.py"
LINK_MBIT = 500
ROUND_TRIP_MS = 200
SYSTEMS = {
    "tcp": "plain TCP",
    "local": "chorale, `local`",
    "diloco": "chorale, `diloco`",
    "torchft": "torchft's DiLoCo over Gloo",
}


class LongLink(Experiment):
    options = (
        Option("rounds", "3", "repetitions", whole(1)),
        Option("megabytes", "1000", "size of the model", whole(1)),
        Option("connections", "8", "between the two sites", whole(1, 16)),
    )
    kind = "Emulated"

    def prepare(self) -> None:
        self.torchft = self.python("torch", "torchft")

    def cases(self) -> Iterator[Row]:
        for number, system in alternate(self.args.rounds, list(SYSTEMS)):
            yield {"round": number, "system": system}

    def measure(self, round: int, system: str) -> Row:
        connections = self.args.connections
        link = [f"--rate={LINK_MBIT}mbit", f"--round-trip={ROUND_TRIP_MS}ms"]
        python = self.torchft if system == "torchft" else sys.executable
        site = [python, SITE, system, self.args.megabytes * 10**6, connections]
        printed = self.output(
            *["bash", HOSTS_SCRIPT, "once", 2, *link, "--", *site],
            CHORALE=self.program,
            GLOO_SOCKET_IFNAME=",".join(["eth0"] * connections),
            OMP_NUM_THREADS=1,
        )
        seconds = float(printed.split()[-1])
        return {"megabytes": self.args.megabytes, "connections": connections, "seconds": seconds}

    @staticmethod
    def table(rows: Rows) -> str:
        plain_s = median(column(rows, "seconds", system="tcp"))
        lines = []
        for system, name in SYSTEMS.items():
            seconds = column(rows, "seconds", system=system)
            connections = where(rows, system=system)[0]["connections"]
            share = f"{100 * plain_s / median(seconds):.0f} %"
            lines.append([name, connections, spread(seconds, ".1f"), share])
        legend = (
            f"Each site sends and receives {rows[0]['megabytes']} MB, at {LINK_MBIT} Mbit/s and a "
            f"round trip of {ROUND_TRIP_MS} ms. {spread_legend(len(groups(rows, 'round')))}"
        )
        head = ["system", "connections", "seconds", "speed ÷ plain TCP"]
        return f"{legend}\n\n{markdown(head, lines)}"


if __name__ == "__main__":
    LongLink.main()
