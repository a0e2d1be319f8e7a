"""Student's t distribution, for the confidence intervals of the sweep and the study."""

import functools
import math

BISECTIONS = 60


def _share_within(angle: float, freedom: int) -> float:
    """Return P(|T| < sqrt(freedom) tan(angle)), by Abramowitz and Stegun, 26.7.3 and 26.7.4."""
    is_odd = freedom % 2 == 1
    term = math.cos(angle) if is_odd else 1.0
    series = 0.0
    for power in range(freedom % 2, freedom - 1, 2):
        series += term
        term *= math.cos(angle) ** 2 * (power + 1) / (power + 2)
    if is_odd:
        return 2 / math.pi * (angle + math.sin(angle) * series)
    return math.sin(angle) * series


@functools.lru_cache(maxsize=None)
def critical_t(risk: float, freedom: int) -> float:
    """Return the value that |T| exceeds with this probability, for so many degrees of freedom."""
    low = 0.0
    high = math.pi / 2
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        if _share_within(middle, freedom) < 1 - risk:
            low = middle
        else:
            high = middle
    return math.sqrt(freedom) * math.tan(high)
