"""Smooths a series of single batches' values, because one batch's loss says little."""

from __future__ import annotations

from typing import Callable, Mapping, Sequence


def _float_mean(values: Sequence[float]) -> float:
    return sum(values) / len(values)


def trailing_means(
    values: Sequence[float],
    widths: Mapping[int, int],
    mean: Callable[[Sequence[float]], float] = _float_mean,
) -> dict[int, float]:
    """Return the mean of each window, by the window's end.

    `widths` has each window's width by its end, which is the number of values up to there. A
    window that would begin before the first value is shortened.
    """
    return {end: mean(values[max(0, end - width) : end]) for end, width in widths.items()}
