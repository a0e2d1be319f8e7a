#!/usr/bin/env python3
"""Compares top-1 accuracy with PyTorch's, for the same recipe and several seeds.

Each finished training is appended to accuracy.csv, and is not repeated later. Exits with 1 if the
means differ by more than one point, and with 77 without PyTorch."""

from __future__ import annotations

import itertools
import json
import tempfile
import time
from statistics import mean, stdev
from typing import Any, Iterator

from chorale._common.errors import SKIPPED, Failure
from chorale._places import EXPERIMENTS
from chorale.lab import tables
from chorale.lab.experiment import Experiment
from chorale.lab.options import REAL, Option, whole
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

SYSTEMS = ("chorale", "pytorch")  # the values of the column `by`
DEFAULT_RECIPE = "fashion-cnn"  # It names its own data.
RECIPE_FOR_DATA = "cifar-resnet18"  # It trains on --data.
TOLERANCE_POINTS = 1


def parse_epochs(text: str) -> Any:
    """Return the number as it will be read from accuracy.csv, so that 2.0 finds the row of 2."""
    return tables.value_of(f"{REAL(text):g}")


def difference_points(rows: Rows) -> float:
    """Return our mean minus PyTorch's, for the rows of one recipe."""
    ours = mean(column(rows, "top1", by="chorale"))
    theirs = mean(column(rows, "top1", by="pytorch"))
    return 100 * (ours - theirs)


def largest_difference_points(rows: Rows) -> float:
    return max(abs(difference_points(runs)) for runs in groups(rows, "recipe").values())


def accuracy_cell(rows: Rows) -> str:
    """Format the mean in percent, with the standard deviation if there are several seeds."""
    percents = [100 * top1 for top1 in column(rows, "top1")]
    if len(percents) == 1:
        return f"{percents[0]:.2f}"
    return f"{mean(percents):.2f} ± {stdev(percents):.2f}"


def difference_cell(rows: Rows) -> str:
    points = difference_points(rows)
    if abs(points) > TOLERANCE_POINTS:
        return f"**{points:+.2f}**"
    return f"{points:+.2f}"


class Top1(Experiment):
    options = (
        Option("seeds", "3", "trainings per recipe and system", whole(1)),
        Option(
            "data",
            None,
            "folder with WebDataset shards of 32 x 32 pixels; "
            f"adds the recipe {RECIPE_FOR_DATA} to {DEFAULT_RECIPE}",
        ),
        Option("epochs", None, "length of each training (default: the recipe's)", parse_epochs),
        Option("threads", "1", "threads of each training", whole(1)),
    )
    timed = False
    folder = "accuracy"
    rows_file = "top1.csv"
    table_file = "top1.md"

    torch: str  # prepare() finds this interpreter.

    def prepare(self) -> None:
        try:
            self.torch = self.python("torch", "torchvision")
        except Failure:
            raise Failure(
                "skipped: no PyTorch (Debian: python3-torch, python3-torchvision)", SKIPPED
            ) from None

    def cases(self) -> Iterator[Row]:
        recipes = [DEFAULT_RECIPE]
        if self.args.data:
            recipes.append(RECIPE_FOR_DATA)
        seeds = range(1, self.args.seeds + 1)
        epochs = self.args.epochs or ""  # An empty cell stands for the recipe's length.
        for seed, system, recipe in itertools.product(seeds, SYSTEMS, recipes):
            yield {"recipe": recipe, "by": system, "seed": seed, "epochs": epochs}

    def training_options(self, case: Row) -> list[str]:
        """Return the options that both trainers take."""
        recipe = EXPERIMENTS / f"recipes/{case['recipe']}.txt"
        options = [f"--recipe={recipe}", f"--seed={case['seed']}", f"--threads={self.args.threads}"]
        if case["epochs"]:
            options.append(f"--epochs={case['epochs']}")
        if case["recipe"] == RECIPE_FOR_DATA:
            options.append(f"--data={self.args.data}")
        return options

    def train(self, case: Row) -> float:
        """Return the top-1 accuracy of one training, as a share."""
        options = self.training_options(case)
        if case["by"] == "pytorch":
            printed = self.output(self.torch, EXPERIMENTS / "bench/torch_train.py", *options)
            return json.loads(printed)["top1"]
        with tempfile.TemporaryDirectory() as folder:
            return self.chorale("train", "-n1", *options, "--eval=end", f"--out={folder}")["top1"]

    def measure(self, **case: Any) -> Row:
        path = self.out / "accuracy.csv"
        finished = tables.from_csv(path.read_text(encoding="utf-8")) if path.exists() else []
        earlier = where(finished, **case)
        if earlier:
            return {"top1": earlier[0]["top1"]}
        began = time.monotonic()
        top1 = self.train(case)
        finished.append({**case, "top1": top1, "seconds": round(time.monotonic() - began)})
        tables.write(path, tables.to_csv(finished))
        return {"top1": top1}

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for recipe, runs in groups(rows, "recipe").items():
            ours = where(runs, by="chorale")
            theirs = where(runs, by="pytorch")
            cells = [accuracy_cell(ours), accuracy_cell(theirs), difference_cell(runs)]
            lines.append([recipe, len(ours), *cells])
        head = ["recipe", "seeds", "chorale, top-1 %", "PyTorch, top-1 %", "difference"]
        return markdown(head, lines)

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        recipes = " and ".join(groups(rows, "recipe"))
        seeds = max(column(rows, "seed"))
        return [
            (
                "top-1, same recipe, measured",
                f"within {largest_difference_points(rows):.2f} points of PyTorch",
                f"only the recipe {recipes}; means of {seeds} seeds",
            )
        ]

    def finish(self, rows: Rows) -> None:
        if largest_difference_points(rows) <= TOLERANCE_POINTS:
            return
        if self.args.record:  # A bad result is published too.
            self.record(rows)
        raise Failure(
            "the means differ by more than one point: more --seeds show whether that is chance"
        )


if __name__ == "__main__":
    Top1.main()
