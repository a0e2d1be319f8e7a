"""Ranks the cells of one network and worker count.

Each cell gets a score with an interval. A cell beats another only if its whole interval lies
above the other's. So a cell's place is a range: at best it follows only those that beat it, and
at worst also all those whose intervals overlap its own.

Simulated cells share the error of their platform. Two cells that were also simulated at both ends
of the same error are compared at these ends, and not by their intervals.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from chorale.results.cells import Cell

# A simulation is never accurate enough to rank two efficiencies that are closer than this.
RESOLUTION = 0.01
CLEAR_LEAD = 0.05  # A loser's step is longer by over this share, at both ends of a common error.
MOST_STEP_ERROR = 0.99  # At 1, a simulated step could take no time, and its score had no limit.


class Place(NamedTuple):
    """The position of one result in a ranking.

    The position is a range, because results whose confidence intervals overlap cannot be ordered.
    For example, a result that could be second, third or fourth has `best=2` and `worst=4`.
    """

    cell: Cell  # the result
    best: int = 0  # the best possible position, from 1; 0 for failed cells and the algorithm `none`
    worst: int = 0  # the worst possible position
    ties: tuple[Cell, ...] = ()  # the cells whose intervals overlap this one's, best first

    @property
    def is_ranked(self) -> bool:
        """False for failed cells and for the algorithm `none`, which does not communicate."""
        return self.best > 0

    @property
    def text(self) -> str:
        """The position as text, such as "1" or "2-4"."""
        if not self.is_ranked:
            return ""
        return str(self.best) if self.best == self.worst else f"{self.best}-{self.worst}"


class Score(NamedTuple):
    """A cell's merit with its interval. More is better."""

    cell: Cell
    value: float
    low: float
    high: float

    def beats(self, other: Score) -> bool:
        if not _share_their_error(self.cell, other.cell):
            return self.low > other.high
        ends = zip(self.cell.steps_at_ends, other.cell.steps_at_ends)
        leads_at_both_ends = all(theirs > (1 + CLEAR_LEAD) * ours for ours, theirs in ends)
        return leads_at_both_ends and self.value > other.value

    def overlaps(self, other: Score) -> bool:
        return not self.beats(other) and not other.beats(self)


def _share_their_error(one: Cell, other: Cell) -> bool:
    have_ends = bool(one.steps_at_ends and other.steps_at_ends)
    return have_ends and one.number("network_error") == other.number("network_error")


def _needs_ranking_by_time(cell: Cell) -> bool:
    """True if step times rank this cell better than efficiencies do."""
    lacks_baseline = math.isnan(cell.efficiency)
    # Trainings over limited links share one baseline, whose error cannot change their order.
    shares_baseline = bool(cell.row["link"]) and cell.row["mode"] == "measured"
    return lacks_baseline or shares_baseline


def _simulated_score(cell: Cell, value: float) -> Score:
    """Only the exposed communication of a simulated step is uncertain."""
    step_error = 0.0
    if cell.row["exposed_ms"]:
        error_ms = cell.prediction_error * cell.number("exposed_ms")
        step_error = min(MOST_STEP_ERROR, error_ms / cell.step)
    low = min(value / (1 + step_error), value - RESOLUTION / 2)
    high = max(value / (1 - step_error), value + RESOLUTION / 2)
    return Score(cell, value, low, high)


def _score(cell: Cell, value: float, measured_error: float) -> Score:
    if cell.simulated:
        return _simulated_score(cell, value)
    if math.isnan(measured_error):
        return Score(cell, value, -math.inf, math.inf)
    return Score(cell, value, value - measured_error, value + measured_error)


def scores_of(cells: list[Cell]) -> list[Score]:
    """Score by efficiency, or else by the speed relative to the quickest cell."""
    if not any(map(_needs_ranking_by_time, cells)):
        return [_score(cell, cell.efficiency, cell.error) for cell in cells]
    quickest_ms = min(cell.step for cell in cells)
    scores = []
    for cell in cells:
        speed = quickest_ms / cell.step
        scores.append(_score(cell, speed, speed * cell.step_error / cell.step))
    return scores


def ranked(cells: list[Cell]) -> list[Place]:
    """Return the best cell first. The control and the cells without a result come last."""
    rivals = [cell for cell in cells if cell.ok and not cell.control]
    scores = sorted(scores_of(rivals), key=lambda score: score.value, reverse=True)
    places = []
    for score in scores:
        beaten_by = sum(other.beats(score) for other in scores)
        ties = [other.cell for other in scores if other is not score and other.overlaps(score)]
        best = beaten_by + 1
        places.append(Place(score.cell, best, best + len(ties), tuple(ties)))
    places += [Place(cell) for cell in cells if cell.ok and cell.control]
    places += [Place(cell) for cell in cells if not cell.ok]
    return places
