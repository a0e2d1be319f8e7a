"""A search on a grid that widens until the best point is not at its edge."""

from __future__ import annotations

from typing import Callable, Tuple

Point = Tuple[int, ...]


def climb(score: Callable[[Point], float | None], axes: int) -> tuple[Point, dict[Point, float]]:
    """Return the best point and all scores. `score` returns None for a point that does not exist.

    The search starts at the origin. It ends when it has tried the best point's neighbours on each axis.
    """
    best: Point = (0,) * axes
    scores: dict[Point, float] = {}
    while True:
        around = [
            best,
            *(
                (*best[:axis], best[axis] + step, *best[axis + 1 :])
                for axis in range(axes)
                for step in (-1, 1)
            ),
        ]
        for point in around:
            if point not in scores and (value := score(point)) is not None:
                scores[point] = value
        top = max(scores, key=scores.__getitem__)  # The earliest point wins a tie.
        if top == best:
            return best, scores
        best = top
