"""The statistics of all tables."""

from __future__ import annotations

import math
from statistics import median
from typing import Iterable, Sequence


def percentile(values: Iterable[float], share: float) -> float:
    """Return the smallest value that `share` of the values do not exceed. This nearest rank is also summary.json's."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def number(value: float, form: str = "") -> str:
    """Format a value. The default has three significant digits, and no exponent for large values."""
    return format(value, form or (".0f" if value >= 100 else "#.3g"))


def spread(values: Sequence[float], form: str = "") -> str:
    """Format the median and the range, as in 2.50 (1.00..3.00)."""
    return (
        f"{number(median(values), form)} ({number(min(values), form)}..{number(max(values), form)})"
    )


def errors(pairs: Iterable[tuple[float, float]]) -> tuple[str, str]:
    """Format the median and the 95th percentile of the size of predicted / measured - 1, for (predicted, measured) pairs."""
    sizes = [100 * abs(predicted / measured - 1) for predicted, measured in pairs]
    return f"{median(sizes):.1f} %", f"{percentile(sizes, 0.95):.0f} %"
