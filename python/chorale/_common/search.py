"""Hill climbing on a grid of whole numbers. It goes on until the best point is not at an edge."""

from __future__ import annotations

from typing import Callable, Tuple

Point = Tuple[int, ...]  # a position on each axis


def moved(point: Point, axis: int, distance: int) -> Point:
    """Return the point at this signed distance along one axis."""
    positions = list(point)
    positions[axis] += distance
    return tuple(positions)


def _neighbours(point: Point) -> list[Point]:
    found = []
    for axis in range(len(point)):
        found += [moved(point, axis, -1), moved(point, axis, 1)]
    return found


def climb(score: Callable[[Point], float | None], axes: int) -> tuple[Point, dict[Point, float]]:
    """Return the best point and all scores. `score` returns None for a point that does not exist.

    The search starts at the origin, which must exist. It ends when it has tried the best point's
    neighbours on each axis. The earliest point wins a tie.
    """
    centre: Point = (0,) * axes
    scores: dict[Point, float] = {}
    while True:
        for point in [centre, *_neighbours(centre)]:
            if point in scores:
                continue
            value = score(point)
            if value is not None:
                scores[point] = value
        best = max(scores, key=lambda point: scores[point])
        if best == centre:
            return best, scores
        centre = best
