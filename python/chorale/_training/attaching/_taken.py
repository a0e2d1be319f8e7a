"""A training that a launcher has taken over from a script. _takeover.py creates them."""

from __future__ import annotations

import weakref
from typing import Any, Callable

from ..checks._rules import is_power_of_two
from ..context import _host
from ..context._context import Context
from ..context._ranks import Ranks
from ..model._replica import Replica, optimized
from ..stepping._training import Choices, Training
from ..stepping._trainings import Trainings
from ..stepping._update import Closure
from . import _ddp
from ._nesting import Nesting


class TakenTraining(Training):
    """A training in which the script sees its optimizer and its gradients as it left them.

    It runs the launcher's method. check_orphans(step) reports those of DDP's parameters that learn
    without an optimizer.
    """

    def __init__(
        self,
        context: Context,
        trainings: Trainings[Training],
        replica: Replica,
        ranks: Ranks,
        nesting: Nesting,
        check_orphans: Callable[[int], None],
    ) -> None:
        settings = context.settings
        choices = Choices(spec=settings.method, ranks=ranks, length=settings.steps)
        super().__init__(context, trainings, replica, choices)
        self._nesting = nesting
        self._optimizers = weakref.WeakSet([replica.optimizer])
        self._check_orphans = check_orphans
        # A later training with all its parameters has begun after so many of its steps.
        self._covered_after: int | None = None
        self.callbacks.before_next_step.append(lambda: _ddp.check_no_join(context))

    @property
    def spec(self) -> str:
        assert self.choices.spec
        return self.choices.spec

    def use_optimizer(self, optimizer: Any) -> None:
        """Make later updates by this optimizer, which replaces or wraps the last one.

        A new optimizer with new weights is a new training, as for the next fold of a
        cross-validation, into which the method's state must not leak. This can be collective.
        """
        engine = self.engine
        is_new = optimizer not in self._optimizers
        self._optimizers.add(optimizer)
        has_state = engine and engine.group and engine.remembers_weights()
        if is_new and engine and has_state and not engine.traits.asynchronous:
            with self.context.record.waiting():
                is_reset = engine.weight_watch.has_new_weights()
                if all(_host.gather_one(self.group, is_reset)):
                    self.close()
        self.replica.optimizer = optimizer

    def plain_update(self) -> Any:
        # A scheduler replaces the object's step() to count the calls, so use that of the class.
        optimizer = self.replica.optimizer
        return self._nesting.run_update(lambda: type(optimizer).step(optimizer))

    def is_averaged(self) -> bool:
        """All its parameters are DDP's or FSDP's, unless the job has only one worker."""
        return self.context.is_synchronous(self.spec)

    def note_covered(self) -> None:
        """A later training has all its parameters. Without a further step, it has no final acts."""
        self._covered_after = self.steps

    def step(
        self,
        skips: bool = False,
        call: Callable[..., Any] | None = None,
        closure: Closure | None = None,
    ) -> Any:
        # The check can wait for the device, so it comes ever more rarely.
        if is_power_of_two(self.steps + 1) and not self.is_averaged():
            self._check_orphans(self.steps + 1)
        if not skips:
            return super().step(skips, call, closure)
        # The engine may still call the optimizer, which must then skip its local parameters too.
        # The script may read all gradients afterwards.
        parameters = optimized(self.replica.optimizer)
        gradients = [parameter.grad for parameter in parameters]
        for parameter in parameters:
            parameter.grad = None
        result = super().step(skips, call, closure)
        for parameter, gradient in zip(parameters, gradients):
            parameter.grad = gradient
        return result

    def finish(self, extensible: bool = False) -> None:
        if self.engine is not None and self.engine.is_plain:
            # DDP leaves nothing to do, and its join() allows loops of unequal length.
            self.leave()
            self.compare_ranks(follows_step=extensible)
            self.context.readings.deliver(waits=True)
            self.rules.check_finite(self.steps)
            return
        was_abandoned = self._covered_after == self.steps
        if was_abandoned:  # Its final acts would put an outdated model into the parameters.
            self.leave()
            self.close()
            return
        super().finish(extensible)
