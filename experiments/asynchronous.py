#!/usr/bin/env python3
"""Shows how worker failures, and outer momentum without synchronisation, affect accuracy.

The workers train the tiny lenet on Fashion-MNIST in one process, and time is simulated.
  deaths    Three workers die and two of them return, with AD-PSGD and with quorum DiLoCo.
  momentum  Four workers of different speeds run DiLoCo synchronously, asynchronously, or with
            a delayed update."""

# Each part is one table. Each of its cells is one command of chorale study, without tuning.

from __future__ import annotations

from statistics import median
from typing import Iterator, NamedTuple

from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown
from chorale.study.grid import Cell
from chorale.study.run import Described, accuracies, options_of
from chorale.study.subjects import Outcome
from chorale.study.tuning import Setting


class Entry(NamedTuple):
    """The place of a cell in the tables, and its own options of chorale study."""

    table: str
    row: str
    column: str
    options: str


class Event(NamedTuple):
    kind: str  # as in --inject
    rank: int
    share: float  # of the run's nominal time that has passed


SHARED_OPTIONS = (
    "--platform=ethernet-100g --tune=none --no-controls -- "
    "--batch=16 --lr=0.03 --warmup-steps=20 --eval=end --bucket=4M"
)
# The study knows a cell only by its name, so the name joins the table, the row and the column.
# None of the three may contain this text.
NAME_SEPARATOR = ": "

PASS_S = 0.1  # The profile that Described chooses, p100-fp32, needs this time for a batch.
TOLERANT_METHODS = {
    "AD-PSGD": "ad-psgd",
    "quorum DiLoCo": "diloco:period=10,momentum=0.6,inner=quorum",
}
EVENTS = (
    Event("die", rank=1, share=0.2),
    Event("die", rank=2, share=0.3),
    Event("die", rank=3, share=0.4),
    Event("join", rank=1, share=0.6),
    Event("join", rank=2, share=0.7),
)

OUTER_OPTIMIZERS = {
    "rate 1, no momentum": "rate=1,momentum=0",
    "rate 0.7, Nesterov 0.9": "rate=0.7,momentum=0.9",
}
DILOCO_FORMS = {
    "synchronous": "inner=ring",
    "asynchronous": "inner=newest",
    "asynchronous, delayed update": "inner=newest,update=delayed",
}
STEP_S = (0.58, 0.75, 1.51, 3.33)  # The code of arXiv:2401.09135 gives its workers these times.

# Recorded rows hold the keys, in the columns `table` and `row`. The tables print the values.
LABELS = {
    "DiLoCo, 4 unequal workers": "DiLoCo, 4 workers of different speeds",
    "rate 1, no momentum": "outer learning rate 1, no momentum",
    "rate 0.7, Nesterov 0.9": "outer learning rate 0.7, Nesterov 0.9",
}


def deaths(workers: int, steps: int) -> Iterator[Entry]:
    table = f"{workers} workers, {steps} steps"
    events = [f"{event.kind}={event.rank}@{event.share * steps * PASS_S:g}s" for event in EVENTS]
    injections = {"undisturbed": ["vary=0.1"], "three die, two return": ["vary=0.1", *events]}
    for method, spec in TOLERANT_METHODS.items():
        for heading, injected in injections.items():
            inject = ",".join(injected)
            options = f"--allreduce={spec} -n {workers} --steps={steps} --inject={inject}"
            yield Entry(table, method, heading, options)


def momentum(workers: int, steps: int) -> Iterator[Entry]:
    """These runs have four workers, but train on as many images as `workers` do in `steps`."""
    own_workers = len(STEP_S)
    own_steps = steps * workers // own_workers
    table = f"DiLoCo, {own_workers} unequal workers, {own_steps} steps"
    stragglers = [
        f"straggler={rank}:{STEP_S[rank] / STEP_S[0]:.3g}" for rank in range(1, own_workers)
    ]
    run = f"-n {own_workers} --steps={own_steps} --inject={','.join(stragglers)}"
    for name, outer in OUTER_OPTIMIZERS.items():
        for heading, form in DILOCO_FORMS.items():
            yield Entry(table, name, heading, f"{run} --allreduce=diloco:period=50,{outer},{form}")


PARTS = {"deaths": deaths, "momentum": momentum}


def cell_text(seeds: Rows) -> str:
    accuracy = spread(column(seeds, "averaged"), ".1f")
    # A run that has diverged may have no time.
    times = [seconds for seconds in column(seeds, "seconds") if seconds]
    if not times:
        return accuracy
    return f"{accuracy}, {median(times):.0f} s"


def title_label(title: str) -> str:
    """A title is a setup and a length, as in "16 workers, 300 steps"."""
    setup, length = title.rsplit(", ", 1)
    return f"{LABELS.get(setup, setup)}, {length}"


def part_table(title: str, rows: Rows) -> str:
    lines = []
    for name, runs in groups(rows, "row").items():
        cells = [cell_text(seeds) for seeds in groups(runs, "column").values()]
        lines.append([LABELS.get(name, name), *cells])
    return markdown([title_label(title), *groups(rows, "column")], lines)


class Asynchronous(Described):
    options = options_of(PARTS, workers=16, steps=300)

    def described(self) -> Iterator[tuple[str, str]]:
        for part in self.args.only or PARTS:
            for entry in PARTS[part](self.args.workers, self.args.steps):
                name = NAME_SEPARATOR.join([entry.table, entry.row, entry.column])
                yield name, f"{entry.options} {SHARED_OPTIONS}"

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        table, row, heading = cell.name.split(NAME_SEPARATOR)
        return {
            "table": table,
            "row": row,
            "column": heading,
            "averaged": accuracies(outcome)["averaged"],
            "seconds": outcome.seconds if outcome.series else "",
        }

    def finish(self, rows: Rows) -> None:
        """The tables have only final accuracies, so there is no figure."""

    @staticmethod
    def table(rows: Rows) -> str:
        legend = (
            "The model `lenet` trains on Fashion-MNIST at 16 x 16 pixels, while the simulated time "
            "is that of ResNet-50 on P100 GPUs with 100 Gbit/s Ethernet. Each cell shows the test "
            "accuracy of the workers' averaged model in percent, and then the simulated time. The "
            f"accuracy is the median of {max(column(rows, 'seed'))} seeds, with the smallest and "
            "largest in parentheses. A diverged run counts as 0.\n"
        )
        tables = [part_table(title, runs) for title, runs in groups(rows, "table").items()]
        return "\n".join([legend, *tables])


if __name__ == "__main__":
    Asynchronous.main()
