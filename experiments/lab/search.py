"""Tuning on a grid that widens until the best point is not at its edge."""

from __future__ import annotations

from typing import Callable, NamedTuple, Tuple

Point = Tuple[int, ...]


def climb(score: Callable[[Point], float | None], axes: int) -> tuple[Point, dict[Point, float]]:
    """Return the best point and all scores. `score` returns None for a point that does not exist.

    The search starts at the origin. It ends when it has tried the best point's neighbours on each axis.
    """
    best: Point = (0,) * axes
    scores: dict[Point, float] = {}
    while True:
        around = [best, *((*best[:axis], best[axis] + step, *best[axis + 1:]) for axis in range(axes) for step in (-1, 1))]
        for point in around:
            if point not in scores and (value := score(point)) is not None:
                scores[point] = value
        top = max(scores, key=scores.__getitem__)  # The earliest point wins a tie.
        if top == best:
            return best, scores
        best = top


class Trial(NamedTuple):
    """A method's settings. The momentum is the optimizer's, unless the spec has the field {momentum} for an outer one."""

    spec: str
    rate: float
    momentum: float = 0.9

    def at(self, point: Point) -> Trial | None:
        """Return the trial at a point of the grid around this one, or None beyond momentum 0.

        The first axis doubles the rate. The second doubles 1 - momentum, and keeps the effective rate / (1 - momentum).
        """
        kept = 1 - self.momentum
        if kept * 2.0 ** (point[1] - 1) >= 1:
            return None
        momentum = max(0.0, 1 - kept * 2.0 ** point[1])
        return Trial(self.spec, float(f"{self.rate * 2.0 ** point[0] * (1 - momentum) / kept:.4g}"), round(momentum, 6))

    def allreduce(self) -> str:
        return self.spec.replace("{momentum}", f"{self.momentum:g}")

    def options(self) -> str:
        inner = "" if "{momentum}" in self.spec else f" --momentum={self.momentum:g}"
        return f"--allreduce={self.allreduce()} --lr={self.rate:g}{inner}"
