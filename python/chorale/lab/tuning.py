"""The search for a method's best settings. The caller asks for settings, trains with them, and stores their scores.

The search first tries the neighbours of its best setting on each axis, until it has tried them all. So the grid widens
while the optimum is at its edge. If the caller allows more trials, it then tries points between and beyond them.
"""

from __future__ import annotations

import itertools
import math
from typing import Iterable, NamedTuple, Sequence, Tuple

Point = Tuple[int, ...]
Setting = Tuple[Tuple[str, float], ...]  # a value for each tuned key

STEP = 4  # The distance of two neighbours. Without a list of values, it is a factor of 2.
FAR = 3 * STEP  # the first distance on an axis whose start is only a guess
# The order in which spare trials try other distances. A move on two axes counts with the sum of both ranks.
FINER = {
    STEP: 1,
    STEP // 2: 1.5,
    2 * STEP: 2.5,
    1: 3,
    3: 3.5,
    6: 3.5,
    FAR: 4.5,
    5: 5,
    7: 5,
    10: 5,
    4 * STEP: 6,
}
DISTANCES = {**FINER, **{far: 12 + far for far in range(1, 12 * STEP) if far not in FINER}}
MOST_TRIALS = 40  # The grid stops widening here, unless the caller asks for more trials.
DIVERGED = -math.inf
TIE = 0.005  # Scores that differ by this share count as equal. One standard error of 87 % on 5,000 images is about that.
DECAYS = (
    "momentum",
    "beta1",
    "beta2",
)  # These lie below 1, and their axis doubles 1 / (1 - value).


class Axis(NamedTuple):
    key: str
    values: Sequence[float]  # The first grid, in rising order. The search starts in its middle.
    whole: bool = False
    guessed: bool = False

    def at(self, position: int) -> float:
        """Interpolate the values on a logarithmic scale, and continue them with the ratio at their ends."""
        logs = [
            -math.log(1 - value) if self.key in DECAYS else math.log(value) for value in self.values
        ]
        place = (len(logs) - 1) // 2 + position / STEP
        logs += [logs[0] + math.log(2)] * (len(logs) == 1)
        index = min(max(math.floor(place), 0), len(logs) - 2)
        value = math.exp(logs[index] + (place - index) * (logs[index + 1] - logs[index]))
        if self.key in DECAYS:
            return max(0.0, round(1 - float(f"{1 / value:.2g}"), 12))
        return max(1, round(value)) if self.whole else value

    def listed(self) -> range:
        middle = (len(self.values) - 1) // 2
        return range(-STEP * middle, STEP * (len(self.values) - middle), STEP)


class Search:
    """`scores` has each setting's score, of which the highest is best. It is None for a setting that cannot run."""

    def __init__(self, axes: Sequence[Axis]) -> None:
        self.axes, self.origin = axes, (0,) * len(axes)
        self.scores: dict[Setting, float | None] = {}
        self.points: dict[Setting, Point] = {}
        self.strides = [FAR] * any(axis.guessed for axis in axes) + [STEP]

    def setting(self, point: Point) -> Setting:
        """Another momentum keeps the effective rate lr / (1 - momentum), so that the two axes are nearly independent."""
        values = {axis.key: axis.at(position) for axis, position in zip(self.axes, point)}
        for axis in self.axes:
            if axis.key == "momentum" and "lr" in values:
                values["lr"] *= (1 - values["momentum"]) / (1 - axis.at(0))
        return tuple(
            (
                axis.key,
                values[axis.key]
                if axis.whole or axis.key in DECAYS
                else float(f"{values[axis.key]:.3g}"),
            )
            for axis in self.axes
        )

    @property
    def trials(self) -> int:
        return sum(score is not None for score in self.scores.values())

    @property
    def best(self) -> Setting:
        """The earliest trial wins a tie. If all have diverged, the lowest rate wins."""
        ranks = {
            setting: (score, -dict(setting).get("lr", 0) * (score == DIVERGED))
            for setting, score in self.scores.items()
            if score is not None
        }
        return max(ranks, key=ranks.__getitem__, default=self.setting(self.origin))

    @property
    def chosen(self) -> Setting:
        """The lowest rate that ties with the best. The very best is often so near a divergence that another seed fails."""
        top = max((score for score in self.scores.values() if score is not None), default=0)
        tied = [
            setting
            for setting, score in self.scores.items()
            if score is not None and score >= top - TIE * abs(top)
        ]
        return min(
            tied,
            key=lambda setting: (dict(setting).get("lr", 0), -(self.scores[setting] or 0)),
            default=self.best,
        )

    def untried(self, points: Iterable[Point]) -> dict[Setting, Point]:
        found: dict[Setting, Point] = {}
        for point in points:
            if self.setting(point) not in self.points:
                found.setdefault(self.setting(point), point)
        return found

    @staticmethod
    def moved(point: Point, index: int, distance: int) -> Point:
        return (*point[:index], point[index] + distance, *point[index + 1 :])

    def beyond_edge(self) -> dict[Setting, Point]:
        """Return the best point's neighbours on those sides on which nothing has been tried."""
        best = self.points.get(self.best, self.origin)
        return self.untried(
            self.moved(best, index, sign * STEP)
            for index in range(len(best))
            for sign in (-1, 1)
            if not any(sign * (point[index] - best[index]) > 0 for point in self.points.values())
        )

    def widening(self) -> dict[Setting, Point]:
        best = self.points.get(self.best, self.origin)
        first = [
            self.moved(self.origin, index, position)
            for index, axis in enumerate(self.axes)
            for position in axis.listed()
        ]
        while self.strides:
            around = (
                self.moved(best, index, sign * (self.strides[0] if axis.guessed else STEP))
                for index, axis in enumerate(self.axes)
                for sign in (-1, 1)
            )
            if found := self.untried([best, *first, *around]):
                return found
            self.strides.pop(0)
        return self.beyond_edge()

    def refining(self, count: int) -> dict[Setting, Point]:
        """Return the nearest untried points that differ from the best one on one or two axes."""
        best = self.points[self.best]
        moves = [
            (index, sign * far)
            for far in DISTANCES
            for index in range(len(best))
            for sign in (-1, 1)
        ]
        pairs = itertools.combinations((move for move in moves if abs(move[1]) in FINER), 2)
        routes = [[move] for move in moves] + [
            [one, other] for one, other in pairs if one[0] != other[0]
        ]
        routes.sort(key=lambda route: sum(DISTANCES[abs(far)] for _, far in route))
        points = (
            tuple(position + dict(route).get(index, 0) for index, position in enumerate(best))
            for route in routes
        )
        return dict(itertools.islice(self.untried(points).items(), count))

    def wanted(self, trials: int) -> list[Setting]:
        """Return the next settings to try. There are none once the optimum is inside the grid and `trials` are made."""
        if not self.axes or (self.scores and not self.trials):
            return []
        found = self.widening() if len(self.scores) < max(MOST_TRIALS, trials) else {}
        if not found and self.trials < trials:
            found = self.refining(min(trials - self.trials, 2 * len(self.axes)))
        self.points.update(found)
        return list(found)
