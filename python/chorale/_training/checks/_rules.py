"""Runs the rules of one training at the right moments.

An audit compares a few numbers among the workers. Replicated workers wait for each other anyway,
and also wait for the audit. For any others it runs in the background, and is judged later.
"""

from __future__ import annotations

import functools
import math
from typing import Sequence

import torch
from torch.nn import SyncBatchNorm

from ..context._context import Context
from ..context._findings import Rule
from ..context._ranks import Ranks, ranks_of
from ..context._record import IN_METHOD
from ..engines._engines import Engine
from ..exchanging._roll_call import Range, RollCall
from ..model._probe import Probe
from ..model._replica import Replica
from ..model._tensors import can_hash
from ..reads._rule import Passes
from ._agreement import RankAgreement, ReplicaAgreement
from ._buffers import EqualBuffers
from ._idle import Idle
from ._rates import Rates
from ._undoing import Undoing

_LONGEST_INTERVAL = 64  # Audits come after steps 1, 2, 4 and so on, and then at this interval.
_FIRST_BACKGROUND_AUDIT = 16  # a step


def is_power_of_two(number: int) -> bool:
    return number > 0 and (number & (number - 1)) == 0


def is_audit_due(steps: int) -> bool:
    return is_power_of_two(steps) or steps % _LONGEST_INTERVAL == 0


class Rules:
    """The rules of one training."""

    def __init__(
        self, context: Context, replica: Replica, passes: Passes, spec: str | None
    ) -> None:
        self._context = context
        self._passes = passes
        self._replica = replica
        self._rates = Rates(context)
        self.buffers = EqualBuffers(context, replica, spec)
        self.idle = Idle(context, replica)
        self.undoing = Undoing(context, replica)
        self.agreement = ReplicaAgreement(context, replica)
        self.ranks: RankAgreement | None = None  # It exists once a method has begun.
        self._was_finite = True  # in the last sample
        self._exchanges = 0  # the tally's count before the present step

    def compare_ranks(self, ranks: Ranks, number: int, are_replicas: bool) -> None:
        """Begin the comparisons that RankAgreement describes."""
        self.ranks = RankAgreement(
            self._context, self._replica, self._rates, ranks, number, are_replicas
        )

    def check_layers(self, spec: str, replicas: Ranks) -> None:
        """Call this in the first step of a method that is not synchronous."""
        for name, layer in self._replica.model.named_modules():
            if not isinstance(layer, SyncBatchNorm) or not layer.training:
                continue
            members = replicas if layer.process_group is None else ranks_of(layer.process_group)
            if len(set(replicas).intersection(members)) > 1:
                self._context.findings.warn_once(
                    "synchronous layer",
                    f"the layer {name} is a SyncBatchNorm, so the workers wait for each other in "
                    f"every pass, in spite of {spec}: use BatchNorm, or give the layer a "
                    "process_group within one replica",
                )

    def check_finite(self, step: int) -> None:
        """Call this at the end. A weight of minus infinity may be a mask."""
        values = filter(can_hash, self._replica.values)
        if not all(value.detach().sum(dtype=torch.float32) < math.inf for value in values):
            self._report_divergence(step)

    def _judge_sample(self, step: int, has_nan: bool) -> None:
        """A script may recover, as after a range test of the learning rate, so one NaN passes."""
        if has_nan and not self._was_finite:
            self._report_divergence(step)
        self._was_finite = not has_nan

    def _report_divergence(self, step: int) -> None:
        text = "not finite: lower the learning rate"
        self._context.findings.report(Rule.FINITE, step, ["the weights"], text)

    def begin_step(self, engine: Engine) -> None:
        if self._context.board.has_new_offer:
            with self._context.record.waiting():
                self._context.board.collect()
        self.idle.begin_step()
        self.undoing.begin_step()
        self.agreement.begin_step(engine)
        self._exchanges = self._context.tally.exchanges
        if engine.remembers_weights():
            engine.weight_watch.compare()

    def after_update(self, engine: Engine, step: int) -> None:
        """Read the weights of a local update, before an exchange hides their differences."""
        self.agreement.read_if_due(engine.update_is_local)
        if self.ranks:
            self.ranks.compare_if_due(step)

    def after_step(self, step: int) -> None:
        """Call this last, unless a CUDA graph is being captured."""
        if self.ranks:
            self.ranks.end_step(step)
        trained = list(filter(can_hash, self._replica.trained)) if is_audit_due(step) else []
        if trained:
            with self._context.record.waiting():
                has_nan = Probe(trained).read().isnan().any()
                self._context.readings.read(has_nan, functools.partial(self._judge_sample, step))

    def end_step(self, engine: Engine, roll_call: RollCall | None, step: int, skips: bool) -> None:
        """This is collective if there is a `roll_call`."""
        if engine.is_plain:
            self._rates.note_step(self._replica, skips_alone=False)
            return
        self.undoing.end_step()
        self.idle.end_step()
        self.agreement.read_if_due(is_local=False)
        if engine.remembers_weights():
            if self._context.tally.exchanges > self._exchanges:
                engine.weight_watch.report()
            engine.weight_watch.remember()
        if roll_call is not None and not engine.traits.replicated:
            roll_call.collect()
        skips_alone = skips and not engine.traits.replicated
        self._rates.note_step(self._replica, skips_alone, waits=engine.traits.replicated)
        if is_audit_due(step) and (engine.traits.replicated or step >= _FIRST_BACKGROUND_AUDIT):
            self.audit(engine, roll_call, step)

    def judge_own(self, engine: Engine | None) -> None:
        """Judge what needs no other worker."""
        self.undoing.judge()
        if engine is not None and not engine.is_plain:
            engine.weight_watch.report()

    def audit(self, engine: Engine, roll_call: RollCall | None, step: int) -> None:
        """Sites have no roll call, and asynchronous workers are at different steps."""
        self.judge_own(engine)
        if roll_call is None or engine.traits.asynchronous:
            return
        with self._context.record.waiting(IN_METHOD):
            wait = roll_call.announce(*self.question(engine, step))
            if engine.traits.replicated:
                wait()

    def question(self, engine: Engine, step: int) -> tuple:
        """Return the numbers and the receiver for a roll call."""
        weights, judge_weights = self.agreement.question(engine, step)
        passes, judge_passes = self._passes.question()

        def judge(ranges: Sequence[Range]) -> None:
            suspects, readings, history, own_passes, *rates = ranges
            self.idle.judge(suspects, step, f"{engine.traits.name} with wire={engine.traits.wire}")
            self._rates.judge(rates, step, is_exact=engine.traits.replicated)
            judge_weights([readings, history])
            judge_passes(own_passes)

        return [self.idle.suspect(), *weights, passes, *self._rates.numbers()], judge
