"""Fills a cell's simulated time: it finds the fastest schedule, and the steps that fit.

The answers are stored in the study's folder. Their keys must stay as they are, because an
interrupted study of an earlier release must find them.
"""

from __future__ import annotations

import functools
import math
from typing import Any, Callable

from chorale._common import program
from chorale._common import spec as specs
from chorale._common.errors import WRONG_USAGE, Failure, Refused

from .. import schedules
from ..experiment import Experiment
from ..grid import Cell
from ..grid.options import MOST_STEPS
from ..grid.specs import in_python, open_options
from ..subjects import Outcome, Run
from ..subjects.store import PLANS, identity
from ..tuning import first_setting
from .keys import run_of

TOLERANCE = 0.05  # the largest share by which a training may miss its budget
CLOSE = 0.01  # The search for the steps ends this far below the budget.
CORRECTIONS = 3  # A script's training is repeated with other steps at most this often.

# The `code` of a Refused if no number of steps ends near the budget. Tuning skips such a setting
# like any refused one. Elsewhere the study stops as after wrong usage, so no process exits with it.
TOO_SHORT = 3


def _meets(seconds: float, budget_s: float) -> bool:
    return abs(seconds / budget_s - 1) <= TOLERANCE


def _most_steps_within(budget_s: float, seconds: Callable[[int], float]) -> int:
    """Return the most steps within the budget, or any number that is CLOSE to it. It may be 0.

    Each guess assumes that the time is proportional to the steps. It stays between the most steps
    that are known to fit and the fewest that are known not to.
    """
    fitting = 0
    exceeding = MOST_STEPS + 1
    guess = 1
    while exceeding - fitting > 1:
        taken_s = seconds(guess)
        if taken_s > budget_s:
            exceeding = guess
        elif taken_s >= (1 - CLOSE) * budget_s:
            return guess
        else:
            fitting = guess
        proportional = guess * budget_s / taken_s
        guess = int(min(max(proportional, fitting + 1), exceeding - 1))
    return fitting


def steps_for(budget_s: float, seconds: Callable[[int], float]) -> int:
    """Return the most steps within the budget, or one more if only that is near enough.

    `seconds` gives the time of a number of steps, and must be rising. Raises Refused with the code
    TOO_SHORT if neither is near enough.
    """
    fitting = _most_steps_within(budget_s, seconds)
    fitting_s = seconds(fitting) if fitting > 0 else 0
    if _meets(fitting_s, budget_s):
        return fitting
    exceeding_s = seconds(fitting + 1)
    if _meets(exceeding_s, budget_s):
        return fitting + 1
    step_s = exceeding_s - fitting_s
    enough_s = math.ceil(step_s / TOLERANCE / 2)  # The tolerance extends to both sides.
    raise Refused(
        f"no training ends within {TOLERANCE:.0%} of {budget_s:g} s, "
        f"because one more step takes {step_s:.3g} s: use --budget={enough_s}s or more",
        TOO_SHORT,
    )


def stop_if_too_short(cell: Cell, refusal: Refused) -> None:
    """Raise Failure if the cause of a refusal is the budget, which the user must then raise."""
    if refusal.code == TOO_SHORT:
        raise Failure(f"{cell.name} on {cell.platform}: {refusal}", WRONG_USAGE) from None


def _simulator_options(run: Run) -> list[str]:
    cell = run.cell
    words = [*cell.subject.simulator_options(run.values), f"--platform={cell.platform}"]
    if cell.bucket:
        words.append(f"--bucket={cell.bucket}")
    return words


def _injects_death(word: str) -> bool:
    return word.startswith("--inject") and "die=" in word


class Planner:
    """Asks the simulator. Its methods may run in several threads.

    They raise Refused if the simulator does not accept a method, or if the budget is too short.
    """

    def __init__(self, study: Experiment) -> None:
        self.study = study
        self._answers: dict[tuple[str, ...], Any] = {}

    def _query(self, words: list[str]) -> Any:
        """Return the JSON of `chorale WORDS --json`."""
        key = tuple(words)
        if key not in self._answers:
            done = self.study.attempt(self.study.program, *words, "--json")
            self._answers[key] = program.json_of(done)
        return self._answers[key]

    def _predicted_s(self, run: Run, steps: int) -> float:
        """The simulator does not know a method in Python, so its exchanges count as extra time."""
        method = "none" if in_python(run.spec) else run.spec
        words = ["sim", "train", f"--allreduce={method}", *_simulator_options(run)]
        words += [f"--seed={run.seed}", f"--steps={steps}"]
        return float(self._query(words)["run_s"])

    def choose(self, cell: Cell) -> None:
        """Give the cell its schedule, its bucket and its extra time. All its trials share them.

        Call this once for each cell, before steps_of() and train(), which read these choices.
        """
        start = first_setting(cell.search.axes)
        run = run_of(cell, start)
        if not in_python(run.spec):
            self._choose_schedule(run)
        if cell.budget_s:
            run = run_of(cell, start)  # The spec may have a schedule by now.
            cell.extra_s = cell.subject.extra_s(run, functools.partial(self._predicted_s, run))

    def _choose_schedule(self, run: Run) -> None:
        # A run with deaths has no steady state whose speed could be compared.
        words = [word for word in _simulator_options(run) if not _injects_death(word)]
        fields, _ = self.study.cached(
            identity([run.spec, *words]),
            lambda _folder: schedules.fastest(self._query, run.spec, words),
            PLANS,
        )
        choice = schedules.Choice(*fields)

        cell = run.cell
        cell.bucket = choice.bucket or ""
        # The chosen spec has the first setting's values, so the cell takes only its schedule.
        _, chosen_options = specs.parse(choice.spec)
        if "inner" in chosen_options and "inner" in open_options(run.spec):
            cell.spec = specs.with_option(cell.spec, "inner", chosen_options["inner"])
        elif run.spec == "synchronous":
            cell.spec = choice.spec  # Its canonical spec is the schedule's own name.

    def steps_of(self, run: Run, extra_s: float) -> int:
        """Return the steps of a run, if each takes `extra_s` longer than the simulator predicts."""
        budget_s = run.cell.budget_s
        if not budget_s:
            return int(run.cell.args.steps)

        def seconds(steps: int) -> float:
            return self._predicted_s(run, steps) + extra_s * steps

        # The key must have everything that _predicted_s() passes to the simulator, except steps.
        key = (identity([run.spec, *_simulator_options(run)]), run.seed, budget_s, extra_s)
        steps, _ = self.study.cached(key, lambda _folder: steps_for(budget_s, seconds), PLANS)
        return int(steps)

    def train(self, run: Run) -> Outcome:
        """Train with the steps that fill the budget.

        A script may spend time that its first steps did not show. It then trains again with other
        steps.
        """
        cell = run.cell
        extra_s = cell.extra_s
        for _ in range(1 + CORRECTIONS):
            run = run._replace(steps=self.steps_of(run, extra_s))
            outcome: Outcome = cell.subject.run(run)
            diverged = not outcome.series
            if not cell.budget_s or diverged or _meets(outcome.seconds, cell.budget_s):
                return outcome
            extra_s = (outcome.seconds - self._predicted_s(run, run.steps)) / run.steps
        raise Failure(
            f"{cell.name} on {cell.platform} ends after {outcome.seconds:.4g} s "
            f"instead of {cell.budget_s:g} s, because the times of its steps vary too much: "
            "use a longer --budget, or --steps"
        )
