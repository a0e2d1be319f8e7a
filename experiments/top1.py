#!/usr/bin/env python3
"""Compares top-1 accuracy with PyTorch's, for the same recipe and several seeds.

Each finished training is appended to accuracy.csv, and is not repeated later. Exits with 1 if the
means differ by more than one point, and with 77 without PyTorch."""

from __future__ import annotations

import json
import tempfile
import time
from statistics import mean, stdev
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import SKIPPED, Experiment, Failure
from chorale.lab.options import REAL, Option, whole
from chorale.lab.tables import (
    Row,
    Rows,
    column,
    from_csv,
    groups,
    markdown,
    to_csv,
    value_of,
    where,
    write,
)

SIDES = "chorale", "pytorch"


def differences(rows: Rows) -> dict[str, float]:
    """Return our mean minus PyTorch's for each recipe, in points."""
    return {
        recipe: 100
        * (mean(column(own, "top1", by="chorale")) - mean(column(own, "top1", by="pytorch")))
        for recipe, own in groups(rows, "recipe").items()
    }


class Top1(Experiment):
    options = (
        Option("seeds", "3", "trainings per recipe and system", whole(1)),
        Option(
            "data",
            None,
            "folder with WebDataset shards of 32 x 32 pixels; adds the recipe cifar-resnet18 to fashion-cnn",
        ),
        Option(
            "epochs",
            None,
            "length of each training (default: the recipe's)",
            lambda text: value_of(f"{REAL(text):g}"),
        ),
        Option("threads", "1", "threads of each training", whole(1)),
    )
    timed, folder, rows_file, table_file = False, "accuracy", "top1.csv", "top1.md"

    def prepare(self) -> None:
        try:
            self.torch = self.python("torch", "torchvision")
        except Failure:
            raise Failure(
                "skipped: no PyTorch (Debian: python3-torch, python3-torchvision)", SKIPPED
            ) from None

    def cases(self) -> Iterator[Row]:
        recipes = ["fashion-cnn", *["cifar-resnet18"] * bool(self.args.data)]
        return (
            {"recipe": recipe, "by": by, "seed": seed + 1, "epochs": self.args.epochs or ""}
            for seed in range(self.args.seeds)
            for by in SIDES
            for recipe in recipes
        )

    def measure(self, **case: object) -> Row:
        path = self.out / "accuracy.csv"
        finished = from_csv(path.read_text(encoding="utf-8")) if path.exists() else []
        if not where(finished, **case):
            given = {
                "recipe": EXPERIMENTS / f"recipes/{case['recipe']}.txt",
                "seed": case["seed"],
                "threads": self.args.threads,
                "epochs": case["epochs"],
                "data": case["recipe"] != "fashion-cnn" and self.args.data,
            }
            words = [f"--{key}={value}" for key, value in given.items() if value]
            began = time.monotonic()
            with tempfile.TemporaryDirectory() as folder:
                summary = (
                    self.chorale("train", "-n1", *words, "--eval=end", f"--out={folder}")
                    if case["by"] == "chorale"
                    else json.loads(
                        self.output(self.torch, EXPERIMENTS / "bench/torch_train.py", *words)
                    )
                )
            finished.append(
                {**case, "top1": summary["top1"], "seconds": round(time.monotonic() - began)}
            )
            write(path, to_csv(finished))
        return {"top1": where(finished, **case)[0]["top1"]}

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for recipe, difference in differences(rows).items():
            sides = [
                [100 * value for value in column(rows, "top1", recipe=recipe, by=by)]
                for by in SIDES
            ]
            cells = (
                f"{mean(values):.2f}" + (f" ± {stdev(values):.2f}" if values[1:] else "")
                for values in sides
            )
            bold = "**" * (abs(difference) > 1)
            lines.append([recipe, len(sides[0]), *cells, f"{bold}{difference:+.2f}{bold}"])
        return markdown(
            ["recipe", "seeds", "chorale, top-1 %", "PyTorch, top-1 %", "difference"], lines
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        return [
            (
                "top-1, same recipe, measured",
                f"within {max(map(abs, differences(rows).values())):.2f} points of PyTorch",
                f"only the recipe {' and '.join(differences(rows))}; means of {rows[-1]['seed']} seeds",
            )
        ]

    def finish(self, rows: Rows) -> None:
        if max(map(abs, differences(rows).values())) > 1:
            if self.args.record:  # A bad result is published too.
                self.record(rows)
            raise Failure(
                "the means differ by more than one point: more --seeds show whether that is chance"
            )


if __name__ == "__main__":
    Top1.main()
