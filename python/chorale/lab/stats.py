"""The statistics of all tables."""

from __future__ import annotations

import math
from statistics import median
from typing import Iterable, Sequence

from chorale._common.text import plural


def percentile(values: Iterable[float], share: float) -> float:
    """Return the smallest value that `share` of the values do not exceed.

    This is the nearest-rank method, which a training's summary.json uses too.
    """
    ordered = sorted(values)
    rank = max(1, math.ceil(share * len(ordered)))
    return ordered[rank - 1]


def number(value: float, form: str = "") -> str:
    """Format a value. The default has three significant digits, and no exponent for large ones."""
    if not form:
        form = ".0f" if value >= 100 else "#.3g"
    return format(value, form)


def with_range(middle: float, least: float, most: float, form: str = "") -> str:
    """Format a value and its range, as in 2.50 (1.00..3.00)."""
    return f"{number(middle, form)} ({number(least, form)}..{number(most, form)})"


def spread(values: Sequence[float], form: str = "") -> str:
    """Format the median and the range of these values."""
    return with_range(median(values), min(values), max(values), form)


def spread_legend(repetitions: int) -> str:
    """Return the sentence that explains the cells of spread() to a table's reader."""
    return f"Each cell has the median and range of {plural(repetitions, 'repetition')}."


def errors(pairs: Iterable[tuple[float, float]]) -> tuple[str, str]:
    """Format the median and the 95th percentile of |predicted / measured - 1|.

    Each pair is (predicted, measured).
    """
    percents = [100 * abs(predicted / measured - 1) for predicted, measured in pairs]
    return f"{median(percents):.1f} %", f"{percentile(percents, 0.95):.0f} %"
