#!/usr/bin/env python3
"""Times a DDP step of two workers on Gloo and on chorale, on one host and between emulated hosts."""

from __future__ import annotations

import json
import re
from statistics import median
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.peers import KEEP_FREED_MEMORY, PYTHON
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown


def ratios(rows: Rows) -> dict[str, list[float]]:
    return {
        link: [row["chorale_ms"] / row["gloo_ms"] for row in own]
        for link, own in groups(rows, "link").items()
    }


def place(link: str) -> str:
    return "on one host" if link == "host" else f"on two emulated hosts, {link}"


class Ddp(Experiment):
    options = (
        Option(
            "links",
            "host,10gbit,1gbit",
            "`host` for one host, or the rate of a link",
            lambda text: text.split(","),
        ),
        Option("rounds", "15", "repetitions; each starts with the other backend", whole(1, 9999)),
        Option("steps", "3", "steps per backend and round", whole(1, 9999)),
        PYTHON,
    )
    folder, rows_file, table_file = "peers", "ddp.csv", "ddp.md"

    def cases(self) -> Iterator[Row]:
        return ({"link": link} for link in self.args.links)

    def measure(self, link: str) -> Rows:
        start = (
            [self.program, "run", "-n2"]
            if link == "host"
            else [EXPERIMENTS / "hosts.sh", "once", 2, f"--rate={link}"]
        )
        printed = self.output(
            *start,
            "--",
            self.python("torch"),
            EXPERIMENTS / "peers/torch_ddp.py",
            "--json",
            f"--rounds={self.args.rounds}",
            f"--steps={self.args.steps}",
            **KEEP_FREED_MEMORY,
            GLOO_SOCKET_IFNAME="lo" if link == "host" else "eth0",
        )
        times = json.loads(re.findall(r'\{"gloo".*\}', printed)[0])
        return [
            {
                "round": number,
                "gloo_ms": round(gloo, 3),
                "chorale_ms": round(ours, 3),
                "steps": self.args.steps,
                "torch": times["torch"],
            }
            for number, (gloo, ours) in enumerate(zip(times["gloo"], times["chorale"]), 1)
        ]

    @staticmethod
    def table(rows: Rows) -> str:
        return (
            f"PyTorch {rows[0]['torch']}. Times are ms per step: medians of {rows[-1]['round']} rounds of {rows[0]['steps']} "
            "steps (smallest..largest).\n\n"
        ) + markdown(
            ["workers", "Gloo", "chorale", "chorale ÷ Gloo"],
            (
                [
                    place(link),
                    *(
                        spread(column(rows, key, link=link), ".1f")
                        for key in ("gloo_ms", "chorale_ms")
                    ),
                    spread(own, ".2f"),
                ]
                for link, own in ratios(rows).items()
            ),
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        first, *_, last = [(link, median(own)) for link, own in ratios(rows).items()] * 2
        return [
            (
                "DDP step, 2 CPU workers, measured",
                f"{first[1]:.2f} of Gloo's time {place(first[0])}",
                f"**{last[1]:.2f}** {place(last[0])}",
            )
        ]


if __name__ == "__main__":
    Ddp.main()
