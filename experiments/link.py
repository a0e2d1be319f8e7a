#!/usr/bin/env python3
"""Measures the share of a slow link that a ring allreduce of 16 MiB reaches, versus plain sockets.

It makes two hosts with hosts.sh. Other options go to chorale bench. A frame of 1514 bytes carries
1448 bytes of payload, so the limit is 95.6 % of the rate."""

from __future__ import annotations

import json
import sys
from statistics import median
from typing import Any, Iterator, Sequence

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, plain, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown

BENCH = "bench --allreduce=ring --sizes=16M --iters=8 -w2 --in-place=only --json".split()
# The arguments that this script keeps. All others go to chorale bench.
OWN_FLAGS = ("--record", "-h")
OWN_PREFIXES = ("--rate=", "--mtu=", "--rounds=", "--out=", "--program=", "--help")


def parse_rate(text: str) -> float:
    """Return bit/s."""
    return float(plain("rate", text)[0])


def is_own_argument(word: str) -> bool:
    return word in OWN_FLAGS or word.startswith(OWN_PREFIXES)


class Link(Experiment):
    options = (
        Option("rate", "1gbit", "the link's rate in each direction", parse_rate),
        Option("mtu", "1500", "bytes per packet", whole(68)),
        Option("rounds", "5", "repetitions", whole(1)),
    )
    arguments = "[BENCH OPTION...]"
    kind = "Emulated"
    folder = "peers"
    rows_file = "link.csv"
    table_file = "link.md"

    def __init__(self, arguments: Sequence[str]) -> None:
        """Move the options of chorale bench behind `--`, so that they arrive in args.words."""
        reordered = [word for word in arguments if is_own_argument(word)]
        for_bench = [word for word in arguments if not is_own_argument(word)]
        if for_bench:
            reordered += ["--", *for_bench]
        super().__init__(reordered)

    def cases(self) -> Iterator[Row]:
        for number, sender in alternate(self.args.rounds, ["stream", "ring"]):
            yield {"round": number, "sender": sender}

    def on_two_hosts(self, *command: Any) -> str:
        link = [f"--rate={self.args.rate:.0f}bit", f"--mtu={self.args.mtu}"]
        return self.output(EXPERIMENTS / "hosts.sh", "once", 2, *link, "--", *command)

    def stream_mb_per_s(self) -> float:
        return float(self.on_two_hosts(sys.executable, EXPERIMENTS / "bench/stream.py"))

    def ring_mb_per_s(self) -> float:
        """The bus bandwidth, which bench prints in GB/s, is the rate in each direction."""
        result = json.loads(self.on_two_hosts(self.program, *BENCH, *self.args.words))
        return 1e3 * result["rows"][0]["busbw"]

    def measure(self, round: int, sender: str) -> Row:
        mb_per_s = self.stream_mb_per_s() if sender == "stream" else self.ring_mb_per_s()
        return {"mb_per_s": f"{mb_per_s:.2f}", "link_mb_per_s": self.args.rate / 8e6}

    @staticmethod
    def table(rows: Rows) -> str:
        link_mb_per_s = rows[0]["link_mb_per_s"]
        lines = []
        for sender, sender_rows in groups(rows, "sender").items():
            speeds = [float(speed) for speed in column(sender_rows, "mb_per_s")]
            percent = 100 * median(speeds) / link_mb_per_s
            lines.append([sender, spread(speeds, ".1f"), f"{percent:.1f} %"])
        legend = (
            'The row "stream" uses plain sockets, and the row "ring" is the allreduce of chorale. '
            + spread_legend(max(column(rows, "round")))
        )
        head = ["sender", "MB/s per direction", f"share of {link_mb_per_s:g} MB/s"]
        return f"{legend}\n\n{markdown(head, lines)}"


if __name__ == "__main__":
    Link.main()
