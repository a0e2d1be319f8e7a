"""The cells of a study. A cell is one method under one set of conditions.

The conditions are a platform, a length and the varied values. Cells with equal conditions form a
panel, and only they are compared.
"""

from __future__ import annotations

import dataclasses
import itertools
from typing import Any, Iterator, Sequence

from ..options import Values, whole
from ..tuning import Search


@dataclasses.dataclass(eq=False)
class Cell:
    name: str
    spec: str  # It may still have placeholders. Planning adds the fastest schedule.
    workers: int
    platform: str
    budget_s: float | None  # None if all methods take args.steps
    varied: dict[str, str]  # by the key of --vary; an empty value leaves the option out
    args: Values  # of the command that describes the cell

    # study.preparation.set_up() sets these two.
    subject: Any = None  # a subjects.Subject, which this module must not import
    search: Search = dataclasses.field(default_factory=lambda: Search([]))

    # study.budget.Planner.choose() then sets these two.
    bucket: str = ""  # empty if the study has not chosen one
    # The time per step that `chorale sim train` does not know. Its repr() is part of a cache key,
    # so the default must remain the int 0.
    extra_s: float = 0

    # The reason why this method cannot run here. Planning and any training may set it.
    refused: str = ""

    @property
    def panel(self) -> str:
        """The conditions, as a title."""
        length = f"{self.budget_s:g} s" if self.budget_s else f"equal steps ({self.args.steps})"
        varied = [f"{key}={value or 'none'}" for key, value in self.varied.items()]
        return ", ".join([self.platform, length, *varied])


def _variations(args: Values) -> list[dict[str, str]]:
    """Return each combination of the varied values. A list of worker counts is varied too."""
    lists: dict[str, Sequence[str]] = {}
    if len(args.workers) > 1:
        lists["workers"] = [str(count) for count in args.workers]
    lists.update(args.vary or {})
    for key in args.tune or {}:
        if key in lists:
            raise ValueError(
                f"{key} is both varied and tuned: remove it from --vary or from --tune"
            )
    return [dict(zip(lists, values)) for values in itertools.product(*lists.values())]


def cells_of(args: Values, name: str = "") -> Iterator[Cell]:
    """Yield the cells of one command. `name` replaces the methods' names. Raises ValueError."""
    if bool(args.budget) == bool(args.steps):
        raise ValueError(
            "choose the length of a training: "
            "--budget=60s for equal simulated time, or --steps=N for equal steps"
        )
    worker_count = whole(1)
    budgets = args.budget or [None]
    for varied, budget_s, platform in itertools.product(_variations(args), budgets, args.platform):
        workers = worker_count(varied["workers"]) if "workers" in varied else args.workers[0]
        for typed, spec in args.allreduce.items():
            yield Cell(name or typed, spec, workers, platform, budget_s, varied, args)
