"""Tells the script's evaluations from the passes that feed its training.

A call in the script feeds the training once a backward pass has reached its output (_tracing.py).
From then on it keeps the worker's own model, as a teacher's pass does. Until then:

- A pass without gradients gets the common model, so that no score is that of one worker.
- A pass with gradients keeps the own model, because a backward pass may still need it. The run
  stops if that was an evaluation, which shows if only rank 0 makes it, or if no step follows.

Values that leave torch may be scores or the actions of a rollout, and nothing tells these apart.
"""

from __future__ import annotations

import collections
import contextlib
import math

from ..context._context import Context
from ..context._findings import Rule
from ..exchanging._roll_call import Range
from ..model._inputs import Place

_MOST_LONE_PASSES = 8  # Until the end, the others may lack so many by chance, as in exploration.


class Passes:
    """What one session knows of its script's calls."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.feeding: set[int] = set()  # the keys of the calls without gradients that feed
        self.trained: set[int] = set()  # and of those with gradients
        # The passes with gradients that have got the own model, and have fed nothing so far.
        self._unused: collections.Counter[Place] = collections.Counter()
        self._unused_since_step: set[Place] = set()

    def end_step(self) -> None:
        self._unused_since_step.clear()

    def note_own(self, place: Place) -> None:
        self._unused[place] += 1
        self._unused_since_step.add(place)

    def note_trained(self, place: Place) -> None:
        self.trained.add(place.key)
        self._unused.pop(place, None)
        self._unused_since_step.discard(place)

    def number(self, is_last: bool) -> float:
        """Return what an audit compares."""
        if is_last and self._unused_since_step:
            return math.inf
        count = sum(self._unused.values())
        return count if self._context.rank() == 0 else -count

    def judge(self, unused: Range, is_last: bool) -> None:
        is_alone = unused.least == 0 and unused.most > (0 if is_last else _MOST_LONE_PASSES)
        if not is_alone and unused.most < math.inf:
            return
        place = next(iter(self._unused_since_step or self._unused), None)
        findings = self._context.findings
        with findings.deferred() if is_last else contextlib.nullcontext():
            findings.stop(
                Rule.COMMON_READS,
                f"{place.line if place else 'another rank'}: a pass with neither eval() nor "
                "no_grad() has scored one worker's own model: call eval() before an evaluation",
            )
