"""Fills a cell's simulated time: it finds the fastest schedule, and the steps that fit.

The answers are stored in the study's folder.
"""

from __future__ import annotations

import functools
import math
from typing import Any, Callable, NamedTuple

from chorale._common import inner, program
from chorale._common import spec as specs
from chorale._common.errors import WRONG_USAGE, Failure, Refused

from ..grid import Cell
from ..grid.options import MOST_STEPS, WIRE
from ..grid.placeholders import placeholders
from ..grid.specs import in_python, open_options
from ..subjects import Outcome, Run, RunFailed, Store
from ..subjects.store import PLANS, Computed
from ..tuning import WITHOUT_EFFECT_ON_TIME, Setting, first_setting
from . import keys

TOLERANCE = 0.05  # the largest share by which a training may miss its budget
CLOSE = 0.01  # The search for the steps ends this far below the budget.
CORRECTIONS = 3  # A script's training is repeated with other steps at most this often.
MOST_SIMULATED_STEPS = 100000  # the limit of `chorale sim train --steps`
USUAL_BUCKET = "4M"  # It stays unless another size is faster.
# A tuned value of one of these keys gets a schedule and a bucket of its own.
ROUTE_KEYS = (WIRE, "accumulate", "batch")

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
        f"no training run ends within {TOLERANCE:.0%} of {budget_s:g} s, "
        f"because one more step takes {step_s:.3g} s: use --budget={enough_s}s or more",
        TOO_SHORT,
    )


def stop_if_too_short(cell: Cell, refusal: Refused) -> None:
    """Raise Failure if the cause of a refusal is the budget, which the user must then raise.

    A control never stops a study.
    """
    if refusal.code == TOO_SHORT and not cell.control:
        raise Failure(f"{cell.name} on {cell.platform}: {refusal}", WRONG_USAGE) from None


def _simulator_options(run: Run) -> list[str]:
    cell = run.cell
    words = [*cell.subject.simulator_options(run.values), f"--platform={cell.platform}"]
    if run.bucket:
        words.append(f"--bucket={run.bucket}")
    return words


def _injects_death(word: str) -> bool:
    return word.startswith("--inject") and "die=" in word


class _Route(NamedTuple):
    """How a cell exchanges."""

    spec: str  # the cell's spec with its schedule
    bucket: str = ""
    extra_s: float = 0
    script_allreduce: str = ""


class _Choice(NamedTuple):
    """A study stores it as a list, so the order of the fields is fixed."""

    spec: str  # canonical
    bucket: str | None  # the value of --bucket, or None if it was not to be chosen
    step_s: float


def _bucket_text(size: int) -> str:
    if size == 0:
        return "all"
    return f"{size >> 20}M" if size % (1 << 20) == 0 else f"{size >> 10}K"


class _Questions:
    """Asks the simulator on behalf of one stored answer, and collects the files that it reads."""

    def __init__(self, store: Store, answers: dict[tuple[str, ...], Computed]) -> None:
        self.store = store
        self.answers = answers  # All questions of a study share them.
        self.paths: set[str] = set()

    def query(self, words: list[str]) -> Any:
        """Return the JSON of `chorale WORDS --json`."""
        key = tuple(words)
        if key not in self.answers:
            done, paths = self.store.attempt([str(self.store.study.program), *words, "--json"])
            self.answers[key] = program.json_of(done), paths
        answer, paths = self.answers[key]
        self.paths |= paths
        return answer

    def fastest(self, method: str, options: list[str]) -> _Choice:
        """Return the method with its best schedule and bucket. What the user has named stays."""
        has_bucket = any(word.startswith("--bucket=") for word in options)
        choice = (
            ["--choose=inner"] if has_bucket else ["--choose=bucket", f"--bucket={USUAL_BUCKET}"]
        )
        row = self.query(["sim", "train", f"--allreduce={method}", *options, *choice])
        bucket = None if has_bucket else _bucket_text(row["bucket_bytes"])
        return _Choice(row["allreduce"], bucket, row["step_ms"] / 1e3)

    def predicted_s(self, run: Run, steps: int) -> float:
        """The simulator does not know a method in Python, so its exchanges count as extra time."""
        method = "none" if in_python(run.spec) else run.spec
        simulated = min(steps, MOST_SIMULATED_STEPS)
        words = ["sim", "train", f"--allreduce={method}", *_simulator_options(run)]
        words += [f"--seed={run.seed}", f"--steps={simulated}"]
        return float(self.query(words)["run_s"]) * (steps / simulated)


class Planner:
    """Asks the simulator. Its methods may run in several threads.

    They raise Refused if the simulator does not accept a method, or if the budget is too short.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self._answers: dict[tuple[str, ...], Computed] = {}
        self._routes: dict[tuple[Cell, Setting], _Route] = {}

    def _questions(self) -> _Questions:
        return _Questions(self.store, self._answers)

    def _remember(self, key: list[Any], compute: Callable[[_Questions], Any]) -> Any:
        def with_inputs(_folder: object) -> Computed:
            questions = self._questions()
            return compute(questions), questions.paths

        value, _ = self.store.remember(key, with_inputs, PLANS)
        return value

    def run_of(self, cell: Cell, setting: Setting) -> Run:
        """Return a setting's run with its schedule, its bucket and its extra time."""
        route_keys = set(ROUTE_KEYS)
        if in_python(cell.spec):  # Only a probe shows its exchanges.
            route_keys |= placeholders(cell.spec) - WITHOUT_EFFECT_ON_TIME
        deciding = {key: value for key, value in setting if key in route_keys}
        start = tuple({**dict(first_setting(cell.search.axes)), **deciding}.items())
        if (cell, start) not in self._routes:
            self._routes[cell, start] = self._choose(cell, start)
        route = self._routes[cell, start]
        run = keys.run_of(cell, setting, route.spec)
        return run._replace(
            bucket=route.bucket, extra_s=route.extra_s, script_allreduce=route.script_allreduce
        )

    def _choose(self, cell: Cell, start: Setting) -> _Route:
        run = keys.run_of(cell, start)
        route = _Route(cell.spec) if in_python(run.spec) else self._fastest(run)
        route = route._replace(script_allreduce=self._script_allreduce(run))
        if not cell.budget_s:
            return route
        run = keys.run_of(cell, start, route.spec)
        run = run._replace(bucket=route.bucket, script_allreduce=route.script_allreduce)
        predicted_s = functools.partial(self._questions().predicted_s, run)
        return route._replace(extra_s=cell.subject.extra_s(run, predicted_s))

    def _script_allreduce(self, run: Run) -> str:
        """Return the algorithm for a script's own allreduces, or "" for the one that it has named.

        These calls are uncompressed under any method, so all methods get the fastest one for f32.
        """
        cell = run.cell
        if not cell.subject.makes_own_calls or cell.training_workers == 1:
            return ""
        wire = specs.without_brackets(str(run.values.get(WIRE) or cell.args.wire or "f32"))
        is_named = inner.names_allreduce(self._questions().query(["list"]), run.spec)
        if is_named and specs.parse(wire.lower())[0] in specs.FLOAT_WIRES:
            return ""
        plain = run._replace(spec="synchronous", values={**run.values, WIRE: "f32"})
        fastest = self._fastest_choice(plain).spec
        name, options = specs.parse(fastest)
        return (
            specs.without_brackets(options.get("inner", "ring")) if name == plain.spec else fastest
        )

    def _fastest_choice(self, run: Run) -> _Choice:
        # A run with deaths has no steady state whose speed could be compared.
        words = [word for word in _simulator_options(run) if not _injects_death(word)]
        fields = self._remember(
            [run.spec, *words],
            lambda questions: questions.fastest(run.spec, words),
        )
        return _Choice(*fields)

    def _fastest(self, run: Run) -> _Route:
        choice = self._fastest_choice(run)
        # The chosen spec has the first setting's values, so the cell takes only its schedule.
        spec = run.cell.spec
        _, chosen_options = specs.parse(choice.spec)
        if "inner" in chosen_options and "inner" in open_options(run.spec):
            spec = specs.with_option(spec, "inner", chosen_options["inner"])
        elif run.spec == "synchronous":
            spec = choice.spec  # Its canonical spec is the schedule's own name.
        return _Route(spec, choice.bucket or "")

    def steps_of(self, run: Run) -> int:
        """Return the steps with which a run fills its cell's budget."""
        budget_s = run.cell.budget_s
        if not budget_s:
            return int(run.cell.args.steps)

        def compute(questions: _Questions) -> int:
            def seconds(steps: int) -> float:
                return questions.predicted_s(run, steps) + run.extra_s * steps

            return steps_for(budget_s, seconds)

        # The key must have everything that predicted_s() passes to the simulator, except steps.
        key = [run.spec, *_simulator_options(run), run.seed, budget_s, run.extra_s]
        return int(self._remember(key, compute))

    def train(self, run: Run) -> Outcome:
        """Train with the steps that fill the budget.

        A script may spend time that its first steps did not show. It then trains again with other
        steps.
        """
        cell = run.cell
        for _ in range(1 + CORRECTIONS):
            run = run._replace(steps=self.steps_of(run))
            outcome: Outcome = cell.subject.run(run)
            diverged = not outcome.series
            if not cell.budget_s or diverged or _meets(outcome.seconds, cell.budget_s):
                return outcome
            unexplained_s = outcome.seconds - self._questions().predicted_s(run, run.steps)
            run = run._replace(extra_s=unexplained_s / run.steps)
        raise RunFailed(
            f"{cell.name} on {cell.platform} ends after {outcome.seconds:.4g} s "
            f"instead of {cell.budget_s:g} s, because the times of its steps vary too much: "
            "use a longer --budget, or --steps"
        )
