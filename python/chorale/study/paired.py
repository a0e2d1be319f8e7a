"""Intervals for the lead of one method over another, from their differences on the same seeds.

They are Student's t intervals, and so assume that the differences are independent and roughly
normal. With Bonferroni's correction, all intervals of a set hold together with 95 % or more.
"""

from __future__ import annotations

import math
import statistics
from typing import NamedTuple, Sequence

from chorale._common.student import critical_t

RISK = 0.05  # that any interval of a set misses its true value
POWER = 0.8  # the chance with which seeds_to_decide() wants to find a true lead
MOST_SEEDS = 100  # that it considers


class Lead(NamedTuple):
    mean: float
    interval: tuple[float, float] | None  # None without two unequal differences, unless all are 0

    @property
    def is_certain(self) -> bool:
        return self.interval is not None and self.interval[0] > 0


def seeds_to_decide(differences: Sequence[float], comparisons: int) -> int | None:
    """Estimate how many seeds would show a lead, if this mean and spread are the true ones.

    Return None if that takes more than MOST_SEEDS. There must be at least two differences.
    """
    size = abs(statistics.fmean(differences))
    spread = statistics.stdev(differences)
    for count in range(len(differences) + 1, MOST_SEEDS + 1):
        for_risk = critical_t(RISK / comparisons, count - 1)
        for_power = critical_t(2 * (1 - POWER), count - 1)
        if (for_risk + for_power) * spread < size * math.sqrt(count):
            return count
    return None


def lead(differences: Sequence[float], comparisons: int) -> Lead:
    """Return the mean of these differences, and its interval as one of so many comparisons."""
    count = len(differences)
    mean = math.fsum(differences) / count
    if count < 2:
        return Lead(mean, None)
    # Counts of right answers can tie by chance, and then say nothing about their spread.
    are_tied = all(math.isclose(difference, mean) for difference in differences)
    if are_tied and mean != 0:
        return Lead(mean, None)
    variance = math.fsum((difference - mean) ** 2 for difference in differences) / (count - 1)
    margin = critical_t(RISK / comparisons, count - 1) * math.sqrt(variance / count)
    return Lead(mean, (mean - margin, mean + margin))
