"""Tells the script's evaluations from the passes that feed its training.

A call in the script feeds the training once a backward pass has reached its output (_tracing.py).
From then on it keeps the worker's own model, as a teacher's pass does, and so does the eval() that
precedes it. Until then, and without eval():

- A pass without gradients gets the common model, so that no score is that of one worker. The run
  stops if that may be a rollout: in many steps, predictions leave torch, but never a score.
- A pass with gradients keeps the own model, because a backward pass may still need it. The run
  stops if that was an evaluation: it yields a score, only rank 0 makes it, or no step follows.
"""

from __future__ import annotations

import collections
import contextlib
import math

from ... import Error
from ..context._context import Context
from ..context._findings import Rule
from ..exchanging._roll_call import Range
from ..model._inputs import Place
from ._tracing import Use

_MOST_LONE_PASSES = 8  # Until the end, the others may lack so many by chance, as in exploration.
_STEPS_UNTIL_BACKWARD = 4  # Other optimizers may step between a pass and its backward pass.
_ROLLOUT_STEPS = 8  # A rollout has predictions in at least so many steps,
_ROLLOUT_SHARE = 0.25  # and in this share of all.


class Passes:
    """What one session knows of its script's calls."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._steps = 0
        self.feeding: set[int] = set()  # the keys of the calls without gradients that feed
        self.trained: set[int] = set()  # and of those with gradients
        # The passes without gradients that are no rollouts, each with its call of eval(), if any.
        self._cleared: dict[Place, int | None] = {}
        # For the others, the steps in which their predictions have left torch.
        self._predicted: collections.defaultdict[Place, set[int]] = collections.defaultdict(set)
        # The passes with gradients that have got the own model, and have fed nothing so far.
        self._unused: collections.Counter[Place] = collections.Counter()
        self._unused_since_step: set[Place] = set()
        self._first_score: dict[Place, int] = {}  # the step

    def end_step(self) -> None:
        self._steps += 1
        self._unused_since_step.clear()
        for place, step in self._first_score.items():
            if self._steps > step + _STEPS_UNTIL_BACKWARD:
                self._stop_evaluation(place)
        for place, steps in self._predicted.items():
            if len(steps) >= max(_ROLLOUT_STEPS, _ROLLOUT_SHARE * self._steps):
                text = (
                    f"{place.line}: this pass runs on the workers' average model in step after "
                    "step, which may defeat the method: call eval() before it if it evaluates, or "
                    "pass --allow=own-weights if it chooses actions or makes training data"
                )
                self._context.findings.fail(Error(text, "refused"))

    def note_announced(self, place: Place, eval_call: int | None) -> None:
        """This pass without gradients follows eval(), which has this key if it was the module's."""
        self._cleared[place] = eval_call

    def note_use_of_common(self, place: Place, use: Use) -> None:
        """What rank 0 does alone is no rollout, so only the other ranks count."""
        if use is Use.GRADIENT:
            self.feeding.update(filter(None, [place.key, self._cleared.get(place)]))
        if use is not Use.PREDICTIONS:
            self._cleared.setdefault(place, None)
            self._predicted.pop(place, None)
        elif place not in self._cleared and self._context.rank() != 0:
            self._predicted[place].add(self._steps)

    def note_own(self, place: Place) -> None:
        self._unused[place] += 1
        self._unused_since_step.add(place)

    def note_use_of_own(self, place: Place, use: Use) -> None:
        if use is Use.GRADIENT:
            self.trained.add(place.key)
            self._unused.pop(place, None)
            self._unused_since_step.discard(place)
            self._first_score.pop(place, None)
        elif use is Use.SCORE and place in self._unused:
            self._first_score.setdefault(place, self._steps)

    def number(self, is_last: bool) -> float:
        """Return what an audit compares."""
        if is_last and (self._unused_since_step or self._first_score):
            return math.inf
        count = sum(self._unused.values())
        return count if self._context.rank() == 0 else -count

    def judge(self, unused: Range, is_last: bool) -> None:
        is_alone = unused.least == 0 and unused.most > (0 if is_last else _MOST_LONE_PASSES)
        if is_alone or unused.most == math.inf:
            suspects = self._first_score or self._unused_since_step or self._unused
            with self._context.findings.deferred() if is_last else contextlib.nullcontext():
                self._stop_evaluation(next(iter(suspects), None))

    def _stop_evaluation(self, place: Place | None) -> None:
        self._context.findings.stop(
            Rule.COMMON_READS,
            f"{place.line if place else 'another rank'}: a pass with neither eval() nor "
            "no_grad() has scored one worker's own model: call eval() before an evaluation",
        )
