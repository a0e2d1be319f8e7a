"""The cells of a study. A cell is one entry or control under one set of conditions.

The conditions are a platform, a length and the varied values. Cells with equal conditions form a
panel, and only they are compared.
"""

from __future__ import annotations

import dataclasses
import itertools
from typing import Any, Iterator, Mapping, Sequence, TypeVar

from chorale.lab.options import Values, whole

from ..tuning import Search
from .controls import ONE_WORKER, Control, controls_of
from .entries import Entry, name_among
from .placeholders import placeholders

Value = TypeVar("Value")


@dataclasses.dataclass(eq=False)
class Cell:
    name: str
    spec: str  # It may still have placeholders, and may leave its schedule open.
    workers: int  # of the panel
    platform: str
    budget_s: float | None  # None if all methods take args.steps
    varied: dict[str, str]  # by the key of --vary; an empty value leaves the option out
    tuned: dict[str, list[str]] | None  # the first values by the key of --tune, if that is given
    args: Values  # of the command that describes the cell
    own: dict[str, str]  # the entry's or the control's own options, which win over all others
    control: Control | None = None
    is_baseline: bool = False  # All other cells of the panel are compared with this one.

    # study.preparation.set_up() sets these two.
    subject: Any = None  # a subjects.Subject, which this module must not import
    search: Search = dataclasses.field(default_factory=lambda: Search([]))

    # The reason why this method cannot run here. Planning and any training may set it.
    refused: str = ""

    @property
    def panel(self) -> str:
        """The conditions, as a title."""
        length = f"{self.budget_s:g} s" if self.budget_s else f"equal steps ({self.args.steps})"
        varied = [f"{key}={value or 'none'}" for key, value in self.varied.items()]
        return ", ".join([self.platform, length, *varied])

    @property
    def training_workers(self) -> int:
        return 1 if self.control is ONE_WORKER else self.workers


def plain_key(key: str) -> str:
    """Spell a key as an option."""
    return key.lower().replace("_", "-")


def _respelt(by_key: Mapping[str, Value], named: set[str]) -> dict[str, Value]:
    """Spell each key as an option, or as the placeholder among `named` that it means."""
    similar = {plain_key(name): name for name in sorted(named)}
    found = {}
    for typed, value in by_key.items():
        key = typed if typed in named else similar.get(plain_key(typed), plain_key(typed))
        if key in found:
            raise ValueError(f"{typed} is named twice, in two spellings: remove one")
        found[key] = value
    return found


def _entries_of(args: Values) -> dict[str, Entry]:
    """The default of --allreduce counts only without --entry."""
    listed = args.allreduce if "allreduce" in args.given or not args.entry else {}
    return {**{name: Entry(spec, {}) for name, spec in listed.items()}, **(args.entry or {})}


def _baseline_of(args: Values, entries: Mapping[str, Entry]) -> str | None:
    if not args.baseline:
        return None
    name = name_among(args.baseline, entries)
    if name is None:
        listed = ", ".join(map(repr, entries))
        raise ValueError(f"--baseline={args.baseline}: the study has no such method: use {listed}")
    return name


def _variations(args: Values, varied: Mapping[str, Sequence[str]]) -> list[dict[str, str]]:
    """Return each combination of the varied values. A list of worker counts is varied too."""
    lists: dict[str, Sequence[str]] = {}
    if len(args.workers) > 1:
        lists["workers"] = [str(count) for count in args.workers]
    lists.update(varied)
    return [dict(zip(lists, values)) for values in itertools.product(*lists.values())]


def cells_of(args: Values, name: str = "") -> Iterator[Cell]:
    """Yield the cells of one command. `name` replaces the entries' names. Raises ValueError."""
    if bool(args.budget) == bool(args.steps):
        raise ValueError(
            "choose the length of a training: "
            "--budget=60s for equal simulated time, or --steps=N for equal steps"
        )
    entries = _entries_of(args)
    baseline = _baseline_of(args, entries)
    named = placeholders(*args.words, *(entry.spec for entry in entries.values()))
    tuned = None if args.tune is None else _respelt(args.tune, named)
    variations = _variations(args, _respelt(args.vary or {}, named))
    for key in tuned or {}:
        if key in variations[0]:
            raise ValueError(
                f"{key} is both varied and tuned: remove it from --vary or from --tune"
            )

    budgets = args.budget or [None]
    for varied, budget_s, platform in itertools.product(variations, budgets, args.platform):
        workers = whole(1)(varied["workers"]) if "workers" in varied else args.workers[0]
        shared = (workers, platform, budget_s, varied, tuned, args)
        for typed, entry in entries.items():
            own = _respelt(entry.own, named)
            yield Cell(name or typed, entry.spec, *shared, own, is_baseline=typed == baseline)
        for control in [] if args.no_controls else controls_of(workers):
            yield Cell(control.name, "synchronous", *shared, control.own, control)
