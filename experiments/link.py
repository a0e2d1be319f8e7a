#!/usr/bin/env python3
"""Measures the share of a slow link that a ring allreduce of 16 MiB reaches, beside plain sockets.

It makes two hosts with hosts.sh. Other options go to chorale bench. A frame of 1514 bytes carries
1448 bytes of payload, so the limit is 95.6 % of the rate."""

from __future__ import annotations

import json
import re
import sys
from statistics import median
from typing import Iterator, Sequence

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, plain, whole
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown


def bits_per_s(text: str) -> float:
    found = re.fullmatch(r"([1-9][0-9]*)([kmg]?)bit", text)  # as tc spells rates
    return (
        int(found[1]) * 1000.0 ** ("", "k", "m", "g").index(found[2])
        if found
        else float(plain("rate", text)[0])
    )


class Link(Experiment):
    options = (
        Option("rate", "1gbit", "the link's rate in each direction", bits_per_s),
        Option("mtu", "1500", "bytes per packet", whole(68)),
        Option("rounds", "5", "repetitions", whole(1)),
    )
    kind, arguments = "Emulated", "[BENCH OPTION...]"
    folder, rows_file, table_file = "peers", "link.csv", "link.md"

    def __init__(self, arguments: Sequence[str]) -> None:
        own = [
            word
            for word in arguments
            if re.match(r"--(rate|mtu|rounds|out|program)=|--record$|--help|-h$", word)
        ]
        others = [word for word in arguments if word not in own]
        super().__init__([*own, "--", *others] if others else own)

    def cases(self) -> Iterator[Row]:
        return (
            {"round": number, "sender": sender}
            for number, sender in alternate(self.args.rounds, ["stream", "ring"])
        )

    def measure(self, round: int, sender: str) -> Row:
        hosts = (
            EXPERIMENTS / "hosts.sh",
            "once",
            2,
            f"--rate={self.args.rate:.0f}bit",
            f"--mtu={self.args.mtu}",
            "--",
        )
        if sender == "stream":
            speed = float(self.output(*hosts, sys.executable, EXPERIMENTS / "bench/stream.py"))
        else:
            bench = (
                "bench --allreduce=ring --sizes=16M --iters=8 -w2 --in-place=only --json".split()
            )
            speed = (
                json.loads(self.output(*hosts, self.program, *bench, *self.args.words))["rows"][0][
                    "busbw"
                ]
                * 1e3
            )
        return {"mb_per_s": f"{speed:.2f}", "link_mb_per_s": self.args.rate / 8e6}

    @staticmethod
    def table(rows: Rows) -> str:
        link = rows[0]["link_mb_per_s"]
        speeds = {
            sender: list(map(float, column(own, "mb_per_s")))
            for sender, own in groups(rows, "sender").items()
        }
        return markdown(
            ["sender", "MB/s per direction", f"share of {link:g} MB/s"],
            (
                [sender, spread(own, ".1f"), f"{100 * median(own) / link:.1f} %"]
                for sender, own in speeds.items()
            ),
        )


if __name__ == "__main__":
    Link.main()
