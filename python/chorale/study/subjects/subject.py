"""What the two kinds of subject, the trainer and a script, have in common.

A probe is a short run with which a subject measures itself.
"""

from __future__ import annotations

import abc
import re
from typing import Callable, NamedTuple

from .runs import KeyValues, Outcome, Run
from .store import Store, Stored

# The second probe has more steps than the first, but only a few more if the first was slow.
SLOW_PROBE_S = 10
FURTHER_STEPS = 40
FURTHER_STEPS_IF_SLOW = 4
# Noise can make the second probe the faster one. Its steps then count as this share of its time.
LEAST_SHARE_OF_STEPS = 0.05

# This is part of the name of a value that a script has measured on a validation set.
VALIDATION = re.compile(r"(^|[\W_])(val|valid|validation|dev|eval)($|[\W_])", re.IGNORECASE)


def flags(values: KeyValues) -> list[str]:
    """Spell values as options. True gives a bare flag, and an empty value gives no option."""
    words = []
    for key, value in values.items():
        if value is True:
            words.append(f"--{key}")
        elif value not in ("", None):
            words.append(f"--{key}={value}")
    return words


def warnings_in(output: str, *prefixes: str) -> list[str]:
    """Return the distinct messages in the lines of an output that have these prefixes."""
    messages = []
    for line in output.splitlines():
        if line.startswith(prefixes):
            messages.append(re.sub(r"^[^ ]+: (warning: )?", "", line))
    return list(dict.fromkeys(messages))


class Description(NamedTuple):
    """What a subject is made from. Cells with equal descriptions share one subject.

    A constructor gets this instead of a cell, so that it cannot read an option in which these
    cells differ. If a subject needs another option of the study, add a field for it.
    """

    workers: int
    words: list[str]  # after `--`
    values: KeyValues  # for the probes: varied keys, own options, and a script's tuned keys
    # These are the study's --profile, --pass, --wire, --inject and --reduce-on.
    profile: str | None
    pass_time: str | None
    wire: str | None
    inject: str | None
    reduce_on: str | None = None
    own_model: bool = False
    shared_model: bool = False


class Subject(abc.ABC):
    """One model with its data and its number of workers. Several cells can share a subject.

    A subclass's constructor runs the probes, and sets the attributes below.
    """

    title: str  # names the learnt and the timed model
    model: str  # a short name of the learnt one
    score: str  # the default of --score
    shares_gpu = False  # All its workers compute on one GPU.
    makes_own_calls = False  # It may call collectives besides those of the method.
    has_other_scores = False  # A longer run may have values that the probes lack.
    tune_by: str | None  # the default of --tune-by, or None if tuning uses the score
    validation: str | None = None  # a value that tuning uses in place of a score on the test set
    tuned_on: str  # the table's words for the data on which tuning scores a run
    fixed_warmup = 0  # steps of warm-up that do not follow the length of the run
    start_s: float  # processor time of a run without steps
    step_s: float  # processor time of a step

    def __init__(self, store: Store, description: Description) -> None:
        self.store = store
        self.study = store.study
        self.workers = description.workers
        self.words = description.words

    @staticmethod
    @abc.abstractmethod
    def takes(store: Store, key: str) -> bool:
        """Like accepts(), for a caller that has no subject of this kind yet."""

    @abc.abstractmethod
    def simulator_options(self, values: KeyValues) -> list[str]:
        """Return the options of `chorale sim train` that describe a run with these values."""

    @abc.abstractmethod
    def scores(self, tuning: bool) -> list[str]:
        """Return the names of the values that a tuning run, or a reported one, is known to have."""

    @abc.abstractmethod
    def run(self, run: Run) -> Outcome:
        """Train, or read the stored result. Raises Refused or Failure."""

    def accepts(self, key: str) -> bool:
        """True if a key is an option of this subject."""
        return self.takes(self.store, key)

    def workers_with(self, values: KeyValues) -> int:
        """Return the workers of a run with these values. A control may have only one."""
        return 1 if values.get("workers") == "1" else self.workers

    def untuned_value(self, key: str) -> float | None:
        """Return the value that a key has without tuning. A whole number has the type int."""
        return None

    def extra_s(self, run: Run, predicted_s: Callable[[int], float]) -> float:
        """Return the time per step that `chorale sim train` does not know.

        `predicted_s` gives the simulator's time for a number of steps.
        """
        return 0

    def cost_s(self, steps: int, tuning: bool) -> float:
        """Estimate the processor time of a run."""
        return self.start_s + steps * self.step_s

    def fit_cost(self, probe: Callable[[int], Stored], few_steps: int) -> int:
        """Set `start_s` and `step_s` from two probes. Return the steps of the longer one.

        `probe` takes a number of steps. Its results are stored, so a second call costs nothing.
        """
        short_s = probe(few_steps).processor_s
        further = FURTHER_STEPS_IF_SLOW if short_s > SLOW_PROBE_S else FURTHER_STEPS
        more_steps = few_steps + further
        long_s = probe(more_steps).processor_s
        least_step_s = LEAST_SHARE_OF_STEPS * long_s / more_steps
        self.step_s = max((long_s - short_s) / further, least_step_s)
        self.start_s = max(0.0, short_s - few_steps * self.step_s)
        return more_steps
