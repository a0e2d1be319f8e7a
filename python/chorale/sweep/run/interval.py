"""Confidence intervals of step times."""

import math

from chorale._common.student import critical_t

RISK = 0.05
MOST_FREEDOM = 1000  # More degrees of freedom take longer, and lower t by at most 0.12 %.


def half_width(values):
    """Return the half-width of the mean's 95 % confidence interval, or nan for fewer than two values.

    Step times are autocorrelated, so the variance is multiplied by (1+r)/(1-r), as for an AR(1) series.
    r is clamped to [0, 0.8], because a short series cannot estimate it reliably.
    """
    n = len(values)
    if n < 2:
        return math.nan
    mean = sum(values) / n
    square = sum((value - mean) ** 2 for value in values)
    lagged = sum((a - mean) * (b - mean) for a, b in zip(values, values[1:]))
    r = min(max(lagged / square, 0.0), 0.8) if square else 0.0  # the lag-1 autocorrelation, or 0 for constant values
    return critical_t(RISK, min(n - 1, MOST_FREEDOM)) * math.sqrt(square / (n - 1)) * math.sqrt((1 + r) / (1 - r) / n)
