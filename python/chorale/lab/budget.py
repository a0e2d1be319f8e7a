"""Turns a cell and a setting into a training: it finds the fastest schedule, and the steps that fill the simulated time."""

from __future__ import annotations

import functools
import json
import math
from typing import Any, Callable

from . import schedules
from .experiment import Experiment, Failure
from .grid import Cell, filled, in_python, open_options, pieces, placeholders, with_option
from .subjects import Outcome, Refused, Run, identity
from .tuning import DECAYS, Axis, Setting

TOLERANCE = 0.05  # the largest share by which a training may miss its budget
CLOSE = 0.01  # The search for the steps ends this far below the budget.
CORRECTIONS = 3  # A script's training is repeated with other steps at most this often.
GUESSED_RATE = 0.003  # for a script; it lies between the usual rates of Adam and of SGD


class TooShort(Refused):
    """No number of steps ends near the budget."""


def steps_for(budget_s: float, seconds: Callable[[int], float]) -> int:
    """Return the most steps within the budget, or one more if only that is near enough. `seconds` must be rising."""
    seconds, fits, exceeds, steps = functools.lru_cache(maxsize=None)(seconds), 0, math.inf, 1
    while exceeds - fits > 1 and not (fits and seconds(fits) >= (1 - CLOSE) * budget_s):
        fits, exceeds = (steps, exceeds) if seconds(steps) <= budget_s else (fits, steps)
        steps = int(min(max(steps * budget_s / seconds(steps), fits + 1), exceeds - 1, 2**31 - 1))
    for steps in filter(None, (fits, fits + 1)):
        if abs(seconds(steps) / budget_s - 1) <= TOLERANCE:
            return steps
    gap_s = seconds(fits + 1) - (seconds(fits) if fits else 0)
    raise TooShort(
        f"no training ends within {TOLERANCE:.0%} of {budget_s:g} s, because one more step takes {gap_s:.3g} s: "
        f"use --budget={math.ceil(gap_s / TOLERANCE / 2)}s or more",
        2,
    )


def method_option(cell: Cell, key: str) -> dict[str, Any] | None:
    """Return the catalogue's entry if the key means an option of the method. A placeholder of that name comes first."""
    option = (
        None
        if key in placeholders(cell.spec, *cell.args.words)
        else open_options(cell.spec).get(key)
    )
    # A period would make gossip another method, and the `momentum` of local SGD is no number.
    return (
        None
        if option and (key, option["default"]) in (("period", "0"), ("momentum", "keep"))
        else option
    )


def uses(cell: Cell, key: str) -> bool:
    return bool(
        key in placeholders(cell.spec, *cell.args.words)
        or method_option(cell, key)
        or cell.subject.accepts(key)
    )


def axis_of(cell: Cell, key: str, typed: list[str]) -> Axis:
    """Without typed values, the axis starts at the default."""
    option, start = method_option(cell, key), cell.subject.start(key) if cell.subject else None
    if option:
        try:
            start = (int if option["type"] == "int" else float)(option["default"])
        except ValueError:
            raise Failure(
                f"--tune={key}: this option of {cell.name} is no number: use --vary={key}=A,B", 2
            ) from None
    if typed:
        whole = (
            isinstance(start, int)
            if start is not None
            else key not in ("lr", *DECAYS) and all(map(str.isdecimal, typed))
        )
        return Axis(key, sorted(set(map(float, typed))), whole)
    if start or (start == 0 and key in DECAYS):
        return Axis(key, [start], isinstance(start, int))
    if key == "lr":
        return Axis(key, [GUESSED_RATE], guessed=True)
    raise Failure(
        f"--tune={key}: it has no default above 0: name a first value, as in --tune={key}=0.1", 2
    )


def run_of(cell: Cell, setting: Setting) -> Run:
    """Distribute the varied and the tuned values. The steps and the seed are still open."""
    spec, values = cell.spec, {}
    for key, value in {**cell.varied, **dict(setting)}.items():
        if method_option(cell, key):
            spec = with_option(spec, key, value) if value != "" else spec
        elif key in placeholders(*cell.args.words) or (
            key not in placeholders(cell.spec) and cell.subject.accepts(key)
        ):
            values[key] = value
    return Run(cell, filled(spec, {**cell.varied, **dict(setting)}), values, 0, 1, False)


class Planner:
    """Asks the simulator. Its methods raise Refused if it does not accept a method, and may run in several threads."""

    def __init__(self, study: Experiment) -> None:
        self.study = study
        self.answer = functools.lru_cache(maxsize=None)(self.ask)

    def ask(self, *words: str) -> Any:
        done = self.study.attempt(self.study.program, *words, "--json")
        if done.returncode != 0:
            why = done.stderr.strip().rpartition("\n")[2].replace("chorale: ", "", 1)
            raise (
                Refused(why, 2)
                if done.returncode == 2
                else Failure(why or f"the simulator ended with code {done.returncode}")
            )
        return json.loads(done.stdout)

    @staticmethod
    def options(run: Run) -> list[str]:
        own: list[str] = run.cell.subject.simulated(run.values)
        return [
            *own,
            f"--platform={run.cell.platform}",
            *[f"--bucket={run.cell.bucket}"] * bool(run.cell.bucket),
        ]

    def predicted(self, run: Run, steps: int) -> float:
        """The simulator does not know a method in Python, whose exchanges thus count as extra time."""
        method = "none" if in_python(run.spec) else run.spec
        return float(
            self.answer(
                "sim",
                "train",
                f"--allreduce={method}",
                *self.options(run),
                f"--seed={run.seed}",
                f"--steps={steps}",
            )["run_s"]
        )

    def choose(self, cell: Cell) -> None:
        """Give the cell its schedule and bucket. All its trials share them."""
        first = cell.search.setting(cell.search.origin)
        run = run_of(cell, first)
        if not in_python(run.spec):
            words = self.options(run)
            deaths = [
                word for word in words if word.startswith("--inject") and "die=" in word
            ]  # They have no steady state.
            words = [word for word in words if word not in deaths]
            spec, bucket, _ = self.study.cached(
                identity([run.spec, *words]),
                lambda _: schedules.fastest(lambda query: self.answer(*query), run.spec, words),
                "plans",
            )[0]
            cell.bucket = bucket or ""
            inner = [
                piece[len("inner=") :]
                for piece in pieces(spec.partition(":")[2])
                if piece.startswith("inner=")
            ]
            if "inner" in open_options(run.spec) and inner:
                cell.spec = with_option(cell.spec, "inner", inner[0])
            elif run.spec == "synchronous":
                cell.spec = spec
        if cell.budget_s:
            run = run_of(cell, first)
            cell.extra_s = cell.subject.extra_s(run, functools.partial(self.predicted, run))

    def with_steps(self, run: Run, extra_s: float) -> Run:
        budget_s = run.cell.budget_s
        if not budget_s:
            return run._replace(steps=run.cell.args.steps)
        key = identity([run.spec, *self.options(run)]), run.seed, budget_s, extra_s
        return run._replace(
            steps=self.study.cached(
                key,
                lambda _: steps_for(
                    budget_s, lambda steps: self.predicted(run, steps) + extra_s * steps
                ),
                "plans",
            )[0]
        )

    def train(self, run: Run) -> Outcome:
        """A script may spend time that its first steps did not show. It then trains again with other steps."""
        budget_s, extra_s = run.cell.budget_s, run.cell.extra_s
        for _ in range(1 + CORRECTIONS):
            run = self.with_steps(run, extra_s)
            outcome: Outcome = run.cell.subject.run(run)
            if (
                not budget_s
                or not outcome.series
                or abs(outcome.seconds / budget_s - 1) <= TOLERANCE
            ):
                return outcome
            extra_s = (outcome.seconds - self.predicted(run, run.steps)) / run.steps
        raise Failure(
            f"{run.cell.name} on {run.cell.platform} ends after {outcome.seconds:.4g} s instead of {budget_s:g} s, "
            "because the times of its steps vary too much: use a longer --budget, or --steps"
        )
