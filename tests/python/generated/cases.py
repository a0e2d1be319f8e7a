"""Draws a case from a seed."""

import random
from typing import FrozenSet, NamedTuple

from . import habits

ROUTES = {"launch": 35, "method": 17, "backend": 15, "simulate": 15, "sites": 18}
METHODS = {"synchronous": 25, "diloco": 35, "gossip": 20, "powersgd": 15, "local": 5}
POWERSGD_RANK = 2

_TOP_K = "top-k:ratio=0.3"
_ROUNDING_WIRES = {"f32": 70, "bf16": 8, "f16": 4}
_WIRES = {
    "synchronous": {**_ROUNDING_WIRES, "int8": 15, _TOP_K: 35, "sign": 5, "random-k:ratio=0.5": 4},
    "diloco": {**_ROUNDING_WIRES, "int8": 6, _TOP_K: 6, "sign": 2},
    # Sparse formats are too coarse for weights.
    "gossip": {**_ROUNDING_WIRES, "int8": 8},
    "local": {**_ROUNDING_WIRES, "int8": 8},
    "powersgd": _ROUNDING_WIRES,  # Its ring sends partial sums, which rules out error feedback.
}
_DRAINING_STEPS = 10
_FEWEST_HABITS = 3


class Case(NamedTuple):
    """A script and the way to run it. The route "plain" is DDP on gloo, without chorale."""

    seed: int = 0
    route: str = "launch"
    method: str = "synchronous"
    wire: str = "f32"
    replicas: int = 2
    habits: FrozenSet[str] = frozenset()
    period: int = 3
    training_steps: int = 10
    change_step: int = 4  # Here the script freezes, unfreezes or replaces something.
    overflow_step: int = 5
    checkpoint_step: int = 6

    def has(self, *names):
        return not self.habits.isdisjoint(names)

    def without(self, *names):
        return self._replace(habits=self.habits.difference(names))

    def on_plain_ddp(self):
        case = self.without("communication_hook", "method_with_ddp", "replicas_of_two")
        case = case.without("skip_on_one_worker")
        return case._replace(route="plain", method="synchronous", wire="f32")

    @property
    def replica_size(self):
        return 2 if self.has("replicas_of_two") else 1

    @property
    def workers(self):
        return self.replicas * self.replica_size

    @property
    def has_ddp(self):
        return self.route != "method" or self.has("method_with_ddp")

    @property
    def is_ddp_alone(self):
        """No method takes part in the optimizer's step."""
        return self.route in ("backend", "plain")

    @property
    def has_local_models(self):
        return self.method in ("diloco", "gossip", "local")

    @property
    def has_error_feedback(self):
        return self.wire not in _ROUNDING_WIRES

    @property
    def has_ledger(self):
        """The script adds up the gradients that it computes and those that it receives.

        It ends with steps of zero loss, in which error feedback sends all that it has held back.
        sign and random-k would need too many of these steps.
        """
        hides_received = not self.has_ddp and self.has("clipping", "master_copies", "sam", "lbfgs")
        drains = self.wire in ("int8", _TOP_K)
        return self.method == "synchronous" and drains and not hides_received

    @property
    def steps(self):
        return self.training_steps + (_DRAINING_STEPS if self.has_ledger else 0)

    @property
    def allreduce(self):
        return "one-shot" if self.has_error_feedback else "ring"

    @property
    def spec(self):
        """The value of --method."""
        if self.method in ("diloco", "local"):
            inner = f",inner={self.allreduce}" if self.has_error_feedback else ""
            return f"{self.method}:period={self.period}{inner}"
        if self.method == "powersgd":
            return f"powersgd:rank={POWERSGD_RANK}"
        if self.method == "synchronous" and self.has_error_feedback:
            return self.allreduce
        return self.method

    @property
    def runs(self):
        """The values of the script's option --run. Each is a job of new processes."""
        runs = ["whole"]
        if self.has(*habits.RESUMES):
            runs.append("resumed")
        if self.has("loss_scaling") and self.method == "synchronous" and self.has_error_feedback:
            runs.append("other-skipped-batch")
        return runs

    def __str__(self):
        names = ",".join(sorted(self.habits))
        return f"seed {self.seed}: {self.route} {self.spec} {self.wire} n={self.workers} [{names}]"


def _choose(generator, weights):
    return generator.choices(list(weights), list(weights.values()))[0]


def _methods_of(route):
    if route == "backend":
        return {"synchronous": 1}
    if route == "sites":
        return {name: METHODS[name] for name in ("diloco", "gossip", "local")}
    return METHODS


def _add_habits(generator, case):
    """Each habit has its own random numbers, so a new habit leaves most seeds' scripts alone."""
    salt = generator.random()
    drawn = []
    for name, share in habits.HABITS.items():
        own = random.Random(f"{salt} {name}")
        if own.random() < share:
            drawn.append((name in habits.YIELDING, own.random(), name))
    for *_, name in sorted(drawn):
        extended = case._replace(habits=case.habits | {name})
        if habits.make_sense(extended):
            case = extended
    return case


def draw(seed):
    generator = random.Random(seed)
    route = _choose(generator, ROUTES)
    method = _choose(generator, _methods_of(route))
    case = Case(
        seed=seed,
        route=route,
        method=method,
        wire=_choose(generator, _ROUNDING_WIRES if route == "sites" else _WIRES[method]),
        replicas=_choose(generator, {2: 2, 3: 1}),
        period=generator.randint(2, 4),
        training_steps=generator.randint(9, 12),
        change_step=generator.randint(2, 6),
        overflow_step=generator.randint(0, 7),
        checkpoint_step=generator.randint(2, 7),
    )
    if route == "sites":
        # Any site's checkpoint may restart the job, so they save when their models are equal.
        case = case._replace(checkpoint_step=2 * case.period)
    while len(case.habits) < _FEWEST_HABITS:
        case = _add_habits(generator, case)
    return case
