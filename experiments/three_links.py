#!/usr/bin/env python3
"""Compares training methods in equal simulated time, on a slow, a medium and a fast link.

The cnn learns Fashion-MNIST, and its own passes are timed. An f32 allreduce costs about 10, 1 and
0.1 passes on the three links. This is one command of `chorale study`. The figure is study.png."""

from __future__ import annotations

import shlex
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab import report
from chorale.lab.grid import Cell
from chorale.lab.options import Option, whole
from chorale.lab.study import Described
from chorale.lab.study.published import MOST_SEEDS
from chorale.lab.subjects import Outcome
from chorale.lab.tables import Row, Rows
from chorale.lab.tuning import Setting

LINKS = EXPERIMENTS / "links"
# The title of each link's panel, by the link's file.
PANELS = {
    str(LINKS / "slow.txt"): "allreduce of 10 passes",
    str(LINKS / "medium.txt"): "allreduce of 1 pass",
    str(LINKS / "fast.txt"): "allreduce of 0.1 passes",
}
WORKERS = 8
BATCH = 32
ENTRIES = (
    "synchronous",
    "double-buffered --wire=f16",
    "gossip --wire=f16",
    "diloco --wire=f16",
)


class ThreeLinks(Described):
    options = [
        Option("budget", "0.75s", "simulated time of each training"),
        Option("seeds", "8", "reported trainings of each case", whole(1, MOST_SEEDS)),
        Option("tune", "lr=0.2,momentum,period=10", "what is tuned, as in chorale study"),
    ]
    model_options = ("--model=cnn", "--image-size=8")
    profile = str(LINKS / "cnn.txt")
    pictures = {"study.png": "plots/three-links.png"}

    def described(self) -> Iterator[tuple[str, str]]:
        words = [f"--entry={entry}" for entry in ENTRIES]
        words += [f"--platform={link}" for link in PANELS]
        words += [f"-n{WORKERS}", f"--budget={self.args.budget}", f"--tune={self.args.tune}"]
        words += ["--", f"--batch={BATCH}", "--warmup-steps={steps/20}"]
        yield "", shlex.join(words)

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        """Replace the paths of the links, which belong to this machine."""
        link = cell.platform.rpartition("/")[2]
        return {"platform": link, "panel": PANELS[cell.platform]}

    @staticmethod
    def table(rows: Rows) -> str:
        return f"{WORKERS} workers, {rows[0]['budget_s']:g} simulated s.\n{report.table(rows)}"


if __name__ == "__main__":
    ThreeLinks.main()
