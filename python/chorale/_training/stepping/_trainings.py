"""All trainings of one session, and the rules that concern several of them.

A script can have several optimizers, such as a GAN's two, and each has a training of its own.
Finishing a training is collective, so the list of unfinished ones has the same order on all
workers: that of their first steps.
"""

from __future__ import annotations

import itertools
import weakref
from typing import Any, Generic, Protocol, TypeVar

from ... import Error
from ..checks._coverage import Coverage
from ..context._context import Context
from ..engines._engines import Engine
from ..reads._watch import Watch
from ._idle_steps import IdleSteps
from ._pace import Pace


class _Training(Protocol):
    """The part of a Training that these rules use."""

    engine: Engine | None
    steps: int

    def is_averaged(self) -> bool: ...

    def finish(self, extensible: bool = False) -> None: ...

    def finish_with_another(self) -> None: ...

    def shut_down(self) -> None: ...


Member = TypeVar("Member", bound=_Training)


class Trainings(Generic[Member]):
    """The value of --steps counts the steps of the fastest optimizer."""

    def __init__(self, context: Context) -> None:
        self.unfinished: list[Member] = []  # These have made a step, and need finish().
        self.any_began = False
        self.watch = Watch()
        self.coverage = Coverage(context)
        self.is_busy = False  # Some training is within a step, or within its final acts.
        self.idle_steps = IdleSteps(context)
        self._context = context
        self._length = context.settings.steps
        self._numbers = itertools.count()
        self._paces: weakref.WeakKeyDictionary[Member, Pace] = weakref.WeakKeyDictionary()
        self._by_number: weakref.WeakValueDictionary[int, Member] = weakref.WeakValueDictionary()
        # The key is the id() of the optimizer with which a training was created.
        self._by_optimizer: weakref.WeakValueDictionary[int, Member] = weakref.WeakValueDictionary()

    def add(self, training: Member, optimizer: Any) -> int:
        """Register a new training, and return its number."""
        number = next(self._numbers)
        self._by_number[number] = training
        self._paces.setdefault(training, Pace())
        self._by_optimizer[id(optimizer)] = training
        return number

    def every(self) -> list[Member]:
        """Return the trainings in the order of their creation."""
        return list(self._by_number.values())

    def is_empty(self) -> bool:
        return not self._by_optimizer

    def created_with(self, optimizer: Any) -> Member | None:
        """Return the latest training that was created with this optimizer."""
        return self._by_optimizer.get(id(optimizer))

    def check_can_begin(self, engine: Engine) -> None:
        """Raise Error if a training with this engine cannot run beside the unfinished ones."""
        others = [other.engine for other in self.unfinished if other.engine is not None]
        if others and any(each.traits.asynchronous for each in (engine, *others)):
            raise Error(
                f"{engine.traits.name}: the exchanges of two optimizers would wait for each other: "
                "use one optimizer, or a method that is not asynchronous"
            )

    def most_steps(self) -> int:
        return max((training.steps for training in self._by_number.values()), default=0)

    def note_step(self, training: Member) -> None:
        others_steps = [other.steps for other in self.unfinished if other is not training]
        self._paces[training].note(max(others_steps, default=0))

    def finish_those_due(self, training: Member) -> None:
        """After a step of this training, finish those that have made their last step."""
        has_reached_length = training.steps == self._length
        if has_reached_length or self._paces[training].is_last_step:
            training.finish(extensible=True)
        if not has_reached_length:
            return
        if not self._context.settings.sites:  # There the job ends the training.
            self._context.tally.effects["--steps"] += 1
        for other in list(self.unfinished):
            reaches_length_next = other.steps == training.steps - 1
            if reaches_length_next or other.is_averaged():
                continue
            pace = self._paces[other]
            pace.is_last_step = pace.expects_step_after(training.steps)
            if not pace.is_last_step:
                other.finish_with_another()

    def shut_down(self) -> None:
        """End all trainings as the end of the process would. This is collective."""
        for training in [*self.unfinished, *self._by_number.values()]:
            training.shut_down()
        self.watch.stop()
