"""What the two kinds of subject have in common."""

from __future__ import annotations

import abc
from typing import Callable

from ..experiment import Experiment
from ..grid import Cell
from .runs import Outcome, Run, Values
from .store import Stored

# The second probe has more steps than the first, but only a few more if the first was slow.
SLOW_PROBE_S = 10
FURTHER_STEPS = 40
FURTHER_STEPS_IF_SLOW = 4
# Noise can make the second probe the faster one. Its steps then count as this share of its time.
LEAST_SHARE_OF_STEPS = 0.05


def flags(values: Values) -> list[str]:
    """Spell values as options. True gives a bare flag, and an empty value gives no option."""
    words = []
    for key, value in values.items():
        if value is True:
            words.append(f"--{key}")
        elif value not in ("", None):
            words.append(f"--{key}={value}")
    return words


class Subject(abc.ABC):
    """One model with its data and its number of workers. Several cells can share a subject.

    A subclass's constructor runs the probes, and sets the attributes below.
    """

    title: str  # names the learnt and the timed model
    score: str  # the default of --score
    tune_by: str  # the default of --tune-by; empty for the score
    tuned_on: str  # the table's words for the data on which tuning scores a run
    fixed_warmup = 0  # steps of warm-up that do not follow the length of the run
    start_s: float  # processor time of a run without steps
    step_s: float  # processor time of a step

    def __init__(self, study: Experiment, cell: Cell) -> None:
        self.study = study
        self.workers = cell.workers
        self.words: list[str] = cell.args.words  # after `--`

    @staticmethod
    @abc.abstractmethod
    def takes(study: Experiment, key: str) -> bool:
        """True if a key is an option of this kind of subject."""

    @abc.abstractmethod
    def simulator_options(self, values: Values) -> list[str]:
        """Return the options of `chorale sim train` that describe a run with these values."""

    @abc.abstractmethod
    def run(self, run: Run) -> Outcome:
        """Train, or read the stored result. Raises Refused or Failure."""

    def accepts(self, key: str) -> bool:
        """True if a key is an option of this subject."""
        return self.takes(self.study, key)

    def untuned_value(self, key: str) -> float | None:
        """Return the value that a key has without tuning. A whole number has the type int."""
        return None

    def extra_s(self, run: Run, predicted_s: Callable[[int], float]) -> float:
        """Return the time per step that `chorale sim train` does not know.

        `predicted_s` gives the simulator's time for a number of steps. See Cell.extra_s.
        """
        return 0

    def cost_s(self, steps: int, tuning: bool) -> float:
        """Estimate the processor time of a run."""
        return self.start_s + steps * self.step_s

    def fit_cost(self, probe: Callable[[int], Stored], few_steps: int) -> int:
        """Set `start_s` and `step_s` from two probes. Return the steps of the longer one."""
        short_s = probe(few_steps).processor_s
        further = FURTHER_STEPS_IF_SLOW if short_s > SLOW_PROBE_S else FURTHER_STEPS
        more_steps = few_steps + further
        long_s = probe(more_steps).processor_s
        least_step_s = LEAST_SHARE_OF_STEPS * long_s / more_steps
        self.step_s = max((long_s - short_s) / further, least_step_s)
        self.start_s = max(0.0, short_s - few_steps * self.step_s)
        return more_steps
