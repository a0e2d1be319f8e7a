"""Gives the cells of one table a common baseline, so that a shorter step is a higher efficiency.

A row of runs.csv holds the efficiency against the one-worker runs before and after its own. Those
differ from row to row if the machine's speed drifts. The rows stay as they are, and only their
Cell objects change.
"""

from __future__ import annotations

import statistics
from typing import Sequence

from chorale.results.cells import Cell


def _timed(cells: Sequence[Cell]) -> list[Cell]:
    return [cell for cell in cells if not cell.simulated and cell.baseline > 0]


def _rebase(cell: Cell, baseline: float) -> None:
    own_efficiency = cell.efficiency
    factor = cell.baseline / baseline
    cell.baseline = baseline
    cell.efficiency *= factor
    cell.error *= factor
    # The step may have drifted with its own baseline, unless a limited link has set its time.
    if not cell.row["link"]:
        cell.error += abs(cell.efficiency - own_efficiency)


def unify(cells: Sequence[Cell]) -> None:
    """Refer the efficiencies to the median baseline of the undisturbed cells, or else of all.

    Workers with other hardware or another thread count have a baseline of their own.
    """
    by_worker: dict[tuple[str, str], list[Cell]] = {}
    for cell in _timed(cells):
        by_worker.setdefault((cell.row["processor"], cell.row["threads"]), []).append(cell)
    for alike in by_worker.values():
        runs = [cell for cell in alike if not cell.is_copy] or alike
        undisturbed = [cell for cell in runs if not cell.mark] or runs
        baseline = statistics.median(cell.baseline for cell in undisturbed)
        for cell in alike:
            _rebase(cell, baseline)


def phrase(cells: Sequence[Cell], noun: str) -> str:
    """State the baseline of real runs, or return "" if they record none."""
    rates = dict.fromkeys(f"{cell.baseline:.4g}" for cell in _timed(cells))
    return f"baseline {' or '.join(rates)} {noun}/s" if rates else ""
