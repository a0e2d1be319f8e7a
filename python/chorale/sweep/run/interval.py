"""Confidence intervals of step times."""

import math

# Student's t, two-sided 95 %, for 1..30 degrees of freedom.
T95 = (
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131,
    2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042,
)  # fmt: skip


def student95(freedom):
    """Return the t quantile for `freedom` >= 1 degrees of freedom."""
    return T95[freedom - 1] if freedom <= len(T95) else 1.96 + 2.5 / freedom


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
    return student95(n - 1) * math.sqrt(square / (n - 1)) * math.sqrt((1 + r) / (1 - r) / n)
