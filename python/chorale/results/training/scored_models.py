"""Names the model to which a score belongs, for the files and for people.

A file has one of the three constants, or "worker N" if only that worker has scored its own model.
Files of releases up to 0.5.0 do not say, which is the empty text.
"""

from __future__ import annotations

from typing import Mapping, Sequence

AVERAGE = "average"  # of all workers' models; also if all workers hold the same one
SHARED = "shared"  # the model of a method's last outer step, as under --shared-model
OWN = "own"  # Each worker has scored its own model, and the value is their mean.

_WORDS = {AVERAGE: "average model", SHARED: "shared model", OWN: "workers' own models"}


def of_mean(by_rank: Mapping[int, str]) -> str:
    """Return the model of a value that is the mean over these workers' values."""
    models = set(by_rank.values())
    if OWN not in models:
        return SHARED if SHARED in models else AVERAGE
    return OWN if len(by_rank) > 1 else f"worker {min(by_rank)}"


def words(model: str) -> str:
    """Return a model's name for a sentence or a label, without an article."""
    return _WORDS.get(model, f"model of {model}") if model else ""


def words_for_curve(models: Sequence[str]) -> str:
    """Like words(), for the models of a curve's points. It is empty if one of them is unknown.

    Single points at which the workers happen to agree do not count, except for the last one.
    """
    if not models or not all(models):
        return ""
    others = [words(model) for model in dict.fromkeys(models) if model != AVERAGE]
    if not others:
        return words(AVERAGE)
    ending = f", finally the {words(AVERAGE)}" if models[-1] == AVERAGE else ""
    return " or ".join(others) + ending
