"""A study made of commands of `chorale study`, in which a small model learns Fashion-MNIST."""

from __future__ import annotations

import shlex
from typing import Iterable

from chorale._common.errors import Failure
from chorale.lab.options import Command, Option, Values, whole
from chorale.lab.tables import Row, Rows
from chorale.study import grid, verdicts
from chorale.study.run import TUNING_SEED, Study
from chorale.study.subjects import Outcome

from .recordable import Recordable

FASHION_MNIST = "/usr/share/datasets/fashion-mnist"
RATE_OPTIONS = ("--lr-batch=0", "--lr-schedule=cosine")
MOST_SEEDS = (TUNING_SEED - 1) // 2  # Even after --recheck, no reported run has the tuning's seed.


class Described(Recordable, Study):
    """Runs one command for each method."""

    model_options = ("--model=lenet", "--image-size=16")
    profile = "p100-fp32"

    def described(self) -> Iterable[tuple[str, str]]:
        """Yield a method's name, and its options of `chorale study`, which must include `--`."""
        raise NotImplementedError

    def commands(self) -> Iterable[tuple[str, Values]]:
        # Packing saves each run from decompressing the images.
        data = self.out / "fashion-mnist.pack"
        if not data.exists():
            self.output(self.program, "data", "pack", FASHION_MNIST, f"--out={data}")
        parser = Command("chorale study", "", grid.OPTIONS, words=True)
        study_options = [f"--seeds={self.args.seeds}", f"--profile={self.profile}"]
        for name, text in self.described():
            training = [f"--data={data}", *self.model_options, *RATE_OPTIONS]
            yield name, parser.parse([*study_options, *shlex.split(text), *training])

    def check_refusals(self) -> None:
        """A published table must be complete."""
        for cell in self.cells:
            if cell.refused:
                raise Failure(cell.refused)

    def record(self, rows: Rows) -> None:
        """Keep only the reported runs, and not their folders, which exist only on this machine."""
        kept = []
        for row in verdicts.reported(rows):
            kept.append({key: value for key, value in row.items() if key != "folder"})
        super().record(kept)


def options_of(methods: Iterable[str], workers: int, steps: int | None) -> list[Option]:
    """Return the options of a published study with these methods and defaults."""
    known = list(methods)
    listed = ", ".join(known)

    def chosen_methods(text: str) -> list[str]:
        names = text.split(",") if text else []
        if any(name not in known for name in names):
            raise ValueError(f"unknown method: choose from {listed}")
        return list(dict.fromkeys(names))

    default_steps = str(steps) if steps else None
    return [
        Option("workers", str(workers), "workers in each training run", whole(1)),
        Option("steps", default_steps, "number of steps for every method", whole(1)),
        Option("seeds", "3", "number of seeds for each case", whole(1, MOST_SEEDS)),
        Option("only", "", f"run only some of {listed}", chosen_methods),
    ]


def accuracies(outcome: Outcome) -> Row:
    """Return the final accuracies of the averaged model, the mean worker and the worst one.

    They are in percent. A training that has diverged has 0.
    """

    def percent(field: str) -> float:
        # A method whose workers all have one model reports only top1.
        share = outcome.summary.get(field) or outcome.summary.get("top1") or 0
        return round(100 * share, 6)

    return {
        "averaged": percent("top1_average"),
        "mean": percent("top1"),
        "worst": percent("top1_worst"),
    }
