"""The rule by which one result beats another. It looks only at these two.

A result beats a rival whose step is over 5 % longer, unless that rival could catch up. A simulation
is judged on its stated network. A real run could catch up within its interval, by a drift of the
machine's speed, or without what has disturbed it.

Two results of one training method that are about as fast do not tie if the sums of one have a far
larger rounding error.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from chorale.results import doubts
from chorale.results.cells import Cell

CLEAR_LEAD = 0.05  # of the shorter step
CLEAR_ERROR_RATIO = 2
NEGLIGIBLE_ERROR = 0.01  # a difference of relative squared errors


class Place(NamedTuple):
    """How one result compares with the others of its network and worker count."""

    cell: Cell  # the result
    beats: tuple[Cell, ...] = ()  # the clearly slower cells, fastest first
    ties: tuple[Cell, ...] = ()  # the cells that are neither clearly slower nor clearly faster
    leads: tuple[Cell, ...] = ()  # the slower cells whose runs are uncertain, and could catch up
    noisier: tuple[Cell, ...] = ()  # the cells that are about as fast, with a far larger error

    @property
    def is_ranked(self) -> bool:
        """False for failed cells, for `none`, and for an algorithm that the trainer rejects."""
        return self.cell.is_rival


def is_clearly_shorter(step_ms: float, rival_ms: float) -> bool:
    return rival_ms > (1 + CLEAR_LEAD) * step_ms


def _may_be_drift(cell: Cell, rival: Cell) -> bool:
    """True if the lead vanishes against each run's own baseline. A limited link does not drift."""
    ours, theirs = cell.number("efficiency"), rival.number("efficiency")
    if cell.row["link"] or math.isnan(ours) or math.isnan(theirs):
        return False
    errors = cell.number("efficiency_ci95") + rival.number("efficiency_ci95")
    return not ours - theirs > errors


def is_ahead(cell: Cell, rival: Cell) -> bool:
    """True if the figures show a clear lead. A real run without an interval shows none."""
    if not is_clearly_shorter(cell.step, rival.step):
        return False
    if cell.simulated:
        return True
    are_apart = rival.step - cell.step > cell.step_error + rival.step_error
    return are_apart and not _may_be_drift(cell, rival)


def beats(cell: Cell, rival: Cell) -> bool:
    """Only the rival's doubts count, because a disturbed leader could only be faster."""
    could_catch_up = bool(rival.mark) and doubts.least_step_ms(rival) <= cell.step + cell.step_error
    return is_ahead(cell, rival) and not could_catch_up


def is_noisier(cell: Cell, rival: Cell) -> bool:
    """Different methods also differ in ways that this error does not measure."""
    error, other = cell.sum_error, rival.sum_error
    is_far_larger = error > CLEAR_ERROR_RATIO * other and error > other + NEGLIGIBLE_ERROR
    return is_far_larger and cell.method == rival.method


def _place_of(cell: Cell, rivals: list[Cell]) -> Place:
    behind = [rival for rival in rivals if is_ahead(cell, rival)]
    others = [rival for rival in rivals if rival is not cell and rival not in behind]
    level = [rival for rival in others if not is_ahead(rival, cell)]
    noisier = [rival for rival in level if is_noisier(rival, cell)]
    return Place(
        cell,
        beats=tuple(rival for rival in behind if beats(cell, rival)),
        ties=tuple(one for one in level if one not in noisier and not is_noisier(cell, one)),
        leads=tuple(rival for rival in behind if not beats(cell, rival)),
        noisier=tuple(noisier),
    )


def ranked(cells: list[Cell]) -> list[Place]:
    """Return the shortest step first. The cells that are not ranked come last."""
    rivals = sorted((cell for cell in cells if cell.is_rival), key=lambda cell: cell.step)
    places = [_place_of(cell, rivals) for cell in rivals]
    places += [Place(cell) for cell in cells if cell.ok and not cell.is_rival]
    places += [Place(cell) for cell in cells if not cell.ok]
    return places
