"""The rule that an update starts from the weights that an exchange has written.

An optimizer from outside torch.optim can break it in two ways:

- It derives the weights from a copy that _copies.py has found, as dual averaging does. _trial.py
  observes that, and the first exchange that changes the weights is then a fault.
- It keeps the weights in a form that nobody finds. Its update then jumps back to where the weights
  were before the exchange. A right update can point there too, when the workers' data differ, so a
  jump must also be much longer than the last update that followed no exchange.

The check reads a sample of a few tensors around each update, and judges many updates at once.
"""

from __future__ import annotations

import contextlib
import functools
import math
from typing import Iterator

import torch
from torch import Tensor

from ..context._context import Context
from ..context._findings import Rule
from ..model._probe import Probe
from ..model._replica import Replica

_PROBED_TENSORS = 4
_LEAST_ELEMENTS = 24  # Fewer could jump back by chance.
_JUDGED_AT_ONCE = 16  # updates
_NEARNESS = 0.5  # A jump ends this near to the old weights, relative to its length.
_FACTOR_OVER_LAST = 2  # A jump is so many times as long as the update before it.
_FACTOR_OVER_OLD = 20  # This holds for an older update: momentum alone can give a factor of 10.


class Undoing:
    """The rule in one training."""

    def __init__(self, context: Context, replica: Replica) -> None:
        self._context = context
        self._replica = replica
        by_size = sorted(replica.trained, key=Tensor.numel, reverse=True)
        self._probe = Probe(by_size[:_PROBED_TENSORS])
        self._last: Tensor | None = None  # the last update's result, plus the script's changes
        self._samples: list[Tensor] = []  # for each update: that, its start and its result
        self._updates: list[tuple[int, float]] = []  # the step and the learning rate of each
        self._usual_length = math.inf  # of the last update without an exchange, at the rate 1
        self._usual_step = 0
        self._is_active = False
        self._after_step: Tensor | None = None
        self._jumps = 0  # after consecutive exchanges
        self._allowed_jumps = 0
        self._forgetting_copy: str | None = None

    def start(self) -> None:
        self._is_active = True

    def stop(self) -> None:
        """The optimizer's updates have no usual length, or it has no weights of its own."""
        self._is_active = False

    def note_copy(self, name: str, forgets: bool) -> None:
        """Lookahead's copy takes a part of an exchange back, but not of each one."""
        self._allowed_jumps = 1
        if forgets:
            self._forgetting_copy = name

    def begin_step(self) -> None:
        """What the script has done to the weights, such as clamping, is no exchange."""
        if self._last is not None and self._after_step is not None:
            self._last = self._probe.read() + (self._last - self._after_step)

    def end_step(self) -> None:
        self._after_step = self._probe.read() if self._is_active else None

    @contextlib.contextmanager
    def watched(self, step: int) -> Iterator[None]:
        """Surround an update."""
        if not self._is_active:
            yield
            return
        before = self._probe.read()
        yield
        old = before if self._last is None else self._last
        self._last = self._probe.read()
        self._samples += [old, before, self._last]
        self._updates.append((step, max(self._replica.host_rates())))
        if len(self._updates) == _JUDGED_AT_ONCE:
            self.judge()

    def judge(self) -> None:
        """Judge the updates so far. On a GPU, a later step does that."""
        if not self._updates:
            return
        samples = torch.stack(self._samples)
        old, before, after = samples[::3], samples[1::3], samples[2::3]
        lengths = torch.stack([before - old, after - before, after - old], dim=1).norm(dim=2)
        updates, self._updates = self._updates, []
        self._samples = []
        self._context.readings.read(lengths, functools.partial(self._find_jump, updates))

    def _find_jump(self, updates: list[tuple[int, float]], lengths: list[list[float]]) -> None:
        for (step, rate), (exchange, update, both) in zip(updates, lengths):
            if exchange > 0 and self._forgetting_copy:
                self._report(
                    step,
                    f"undoes every exchange, because it derives the weights from its own copy "
                    f"{self._forgetting_copy!r}: use another optimizer, or the method synchronous",
                )
            if update == 0 or rate <= 0 or sum(self._probe.lengths()) < _LEAST_ELEMENTS:
                continue
            if exchange == 0 or math.isinf(self._usual_length):
                self._usual_length = update / rate
                self._usual_step = step
                continue
            factor = _FACTOR_OVER_LAST if step == self._usual_step + 1 else _FACTOR_OVER_OLD
            is_jump = both < _NEARNESS * update and update > factor * rate * self._usual_length
            self._jumps = self._jumps + 1 if is_jump else 0
            if self._jumps > self._allowed_jumps:
                self._report(
                    step,
                    "has undone the last exchange, so it probably keeps hidden master weights: "
                    "keep them in optimizer.state, with the shapes of the parameters",
                )

    def _report(self, step: int, text: str) -> None:
        self.stop()
        names = [self._replica.name(parameter) for parameter in self._probe.parameters]
        optimizer = type(self._replica.optimizer).__name__
        self._context.findings.report(Rule.KEEPS_EXCHANGE, step, names, f"{optimizer} {text}")
