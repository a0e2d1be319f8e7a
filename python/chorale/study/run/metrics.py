"""The value by which a study scores a training: --score, or --tune-by during the tuning."""

from __future__ import annotations

import math
import re
from typing import NamedTuple

from chorale._common.errors import WRONG_USAGE, Failure
from chorale.lab.experiment import Experiment

from ..grid import Cell
from ..subjects import Outcome
from ..subjects.subject import VALIDATION
from .budget import TOLERANCE

ACCURACY = re.compile("acc|top.?[15]", re.IGNORECASE)  # within the name of a value


class Metric(NamedTuple):
    name: str
    higher_is_better: bool

    def as_score(self, value: float) -> float:
        """Return the value with a sign that makes the higher score the better one."""
        return value if self.higher_is_better else -value


def option_of(tuning: bool) -> str:
    """Return the key of the option that names the metric."""
    return "tune-by" if tuning else "score"


def _parse(text: str) -> Metric:
    """Read NAME, max:NAME or min:NAME. Without a prefix, higher is better only for an accuracy."""
    if text.startswith(("max:", "min:")):
        prefix, _, name = text.rpartition(":")
        return Metric(name, higher_is_better=prefix == "max")
    return Metric(text, higher_is_better=bool(ACCURACY.search(text)))


def _text_of(cell: Cell, tuning: bool) -> str:
    subject = cell.subject
    score: str = cell.args.score or subject.score
    if not tuning:
        return score
    may_read_test_set = _parse(score).name != "training_loss" and not VALIDATION.search(score)
    in_place_of_score = subject.validation if may_read_test_set else None
    return cell.args.tune_by or subject.tune_by or in_place_of_score or score


def metric_of(cell: Cell, tuning: bool) -> Metric:
    """Return the metric of a cell's tuning runs, or of its reported runs."""
    return _parse(_text_of(cell, tuning))


def has_given_direction(cell: Cell, tuning: bool) -> bool:
    """True if the user has said whether higher or lower values of the metric are better."""
    return ":" in _text_of(cell, tuning)


def check_metrics(study: Experiment, cell: Cell) -> None:
    """Refuse a --score or --tune-by that the subject lacks, or warn if that is not certain."""
    is_tuned = bool(cell.search.axes)
    for tuning in [False, True] if is_tuned or cell.args.tune_by else [False]:
        option = option_of(tuning)
        name = metric_of(cell, tuning).name
        scores = cell.subject.scores(tuning)
        if name in scores:
            continue
        known = ", ".join(scores)
        if not cell.subject.has_other_scores:
            raise Failure(
                f"the training has no values of {name}: choose --{option} from {known}",
                WRONG_USAGE,
            )
        study.note(
            f"warning: --{option}={name}: the script's first steps give only {known}, "
            "and the study stops if a whole training lacks it too"
        )


def final_value(cell: Cell, outcome: Outcome, tuning: bool) -> float | None:
    """Return a run's last value, or None if it has diverged."""
    if not outcome.series:
        return None
    name = metric_of(cell, tuning).name
    if not outcome.series.get(name):
        known = ", ".join(other for other, series in outcome.series.items() if series)
        raise Failure(
            f"the training has no values of {name}: choose --{option_of(tuning)} from {known}",
            WRONG_USAGE,
        )
    last = outcome.series[name][-1]
    is_early_in_time = last.seconds < (1 - TOLERANCE) * outcome.seconds
    is_early_in_steps = last.step < (1 - TOLERANCE) * outcome.steps
    if is_early_in_time and is_early_in_steps:
        raise Failure(
            f"the last {name} is from step {last.step} of {outcome.steps}: "
            "compute it after the last step too, or pass {steps/40} as its interval",
            WRONG_USAGE,
        )
    return last.value if math.isfinite(last.value) else None
