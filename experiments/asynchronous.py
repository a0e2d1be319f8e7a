#!/usr/bin/env python3
"""Shows how deaths, and outer momentum without synchronisation, affect accuracy.

The workers train the tiny lenet on Fashion-MNIST in one process, and time is simulated.
  deaths    Three workers die and two of them return, with AD-PSGD and with quorum DiLoCo.
  momentum  Four unequal workers run DiLoCo together, each alone, or with a delayed update."""

from __future__ import annotations

from statistics import median
from typing import Iterator

from chorale.lab.grid import Cell
from chorale.lab.stats import spread
from chorale.lab.study import Described, accuracies, options_of
from chorale.lab.subjects import Outcome
from chorale.lab.tables import Row, Rows, column, groups, markdown
from chorale.lab.tuning import Setting

COMMON = "--platform=ethernet-100g --tune=none -- --batch=16 --lr=0.03 --warmup-steps=20 --eval=end --bucket=4M"
PASS_S = 0.1  # The profile needs this time for a batch.
SURVIVORS = {"AD-PSGD": "ad-psgd", "quorum DiLoCo": "diloco:period=10,momentum=0.6,inner=quorum"}
EVENTS = (
    ("die", 1, 0.2),
    ("die", 2, 0.3),
    ("die", 3, 0.4),
    ("join", 1, 0.6),
    ("join", 2, 0.7),
)  # at shares of the run
OUTER = {
    "rate 1, no momentum": "rate=1,momentum=0",
    "rate 0.7, Nesterov 0.9": "rate=0.7,momentum=0.9",
}
FORMS = {
    "synchronous": "inner=ring",
    "asynchronous": "inner=newest",
    "asynchronous, delayed update": "inner=newest,update=delayed",
}
STEP_S = (0.58, 0.75, 1.51, 3.33)  # The code of arXiv:2401.09135 uses these step times.


def cell(runs: Rows) -> str:
    accuracy, seconds = (
        spread(column(runs, "averaged"), ".1f"),
        [time for time in column(runs, "seconds") if time],
    )
    return f"{accuracy}, {median(seconds):.0f} s" if seconds else accuracy


def deaths(workers: int, steps: int) -> Iterator[tuple[str, str, str, str]]:
    """Yield the table's title, row, column and options of each cell."""
    events = "".join(f",{kind}={rank}@{share * steps * PASS_S:g}s" for kind, rank, share in EVENTS)
    run = f"-n {workers} --steps={steps} --inject=vary=0.1"
    for name, spec in SURVIVORS.items():
        for title, more in ("undisturbed", ""), ("three die, two return", events):
            yield (
                f"{workers} workers, {steps} steps",
                name,
                title,
                f"--allreduce={spec} {run}{more}",
            )


def momentum(workers: int, steps: int) -> Iterator[tuple[str, str, str, str]]:
    steps = steps * workers // len(STEP_S)  # Both tables train on equally many images.
    speeds = ",".join(
        f"straggler={rank}:{time / STEP_S[0]:.3g}" for rank, time in enumerate(STEP_S) if rank > 0
    )
    run = f"-n {len(STEP_S)} --steps={steps} --inject={speeds} --allreduce=diloco:period=50"
    for name, outer in OUTER.items():
        for title, form in FORMS.items():
            yield f"DiLoCo, 4 unequal workers, {steps} steps", name, title, f"{run},{outer},{form}"


PARTS = {"deaths": deaths, "momentum": momentum}


class Asynchronous(Described):
    options = options_of(PARTS, workers=16, steps=300)

    def described(self) -> Iterator[tuple[str, str]]:
        for part in self.args.only or PARTS:
            for *place, options in PARTS[part](self.args.workers, self.args.steps):
                yield ": ".join(place), f"{options} {COMMON}"

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        return {
            **dict(zip(("table", "row", "column"), cell.name.split(": "))),
            "averaged": accuracies(outcome)["averaged"],
            "seconds": outcome.seconds if outcome.series else "",
        }

    def finish(self, rows: Rows) -> None:
        """The tables have only final accuracies, so there is no figure."""

    @staticmethod
    def table(rows: Rows) -> str:
        head = (
            "Learnt: lenet on Fashion-MNIST at 16 pixels. Timed: ResNet-50 on a P100 with 100 Gbit/s Ethernet.\n"
            f"Test accuracy of the averaged model in %, median (range) of {rows[-1]['seed']} seeds, and simulated time.\n"
            "A diverged run counts as 0.\n"
        )
        return "\n".join(
            [
                head,
                *(
                    markdown(
                        [title, *groups(own, "column")],
                        (
                            [name, *map(cell, groups(runs, "column").values())]
                            for name, runs in groups(own, "row").items()
                        ),
                    )
                    for title, own in groups(rows, "table").items()
                ),
            ]
        )


if __name__ == "__main__":
    Asynchronous.main()
