"""Runs the rules of one training at the right moments.

An audit compares a few numbers among the workers. Replicated workers wait for each other anyway,
and also wait for the audit. For any others it runs in the background, and is judged later.
"""

from __future__ import annotations

import functools
import multiprocessing.util
from typing import Callable, Sequence

import torch
from torch.nn import SyncBatchNorm

from ..._bindings import _exit
from ..context._context import Context
from ..context._ranks import Ranks, ranks_of
from ..context._record import IN_METHOD
from ..engines._engines import Engine
from ..exchanging._roll_call import Range, RollCall
from ..model._replica import Replica, checksum
from ..model._sharded import local
from ..model._tensors import has_memory, sample_one
from ._agreement import ReplicaAgreement
from ._idle import Idle
from ._rates import Rates
from ._undoing import Undoing

_LONGEST_INTERVAL = 64  # Audits come after steps 1, 2, 4 and so on, and then at this interval.
_FIRST_BACKGROUND_AUDIT = 16  # a step
_EXIT_PRIORITY = 101  # The last audit follows the final acts, and precedes the closing of groups.


def is_power_of_two(number: int) -> bool:
    return number > 0 and (number & (number - 1)) == 0


def is_audit_due(steps: int) -> bool:
    return is_power_of_two(steps) or steps % _LONGEST_INTERVAL == 0


class PassAudits:
    """The audits of a synchronous DDP model. Only its passes are the same on all workers."""

    def __init__(self, context: Context, roll_call: RollCall) -> None:
        self.rates = Rates(context)
        self._context = context
        self._roll_call = roll_call

    def after_pass(self) -> None:
        """This is collective."""
        earlier_passes = self._roll_call.step
        self._roll_call.step += 1
        if earlier_passes == 0:
            multiprocessing.util.Finalize(None, self._at_exit, exitpriority=_EXIT_PRIORITY)
            return
        if not is_audit_due(earlier_passes):
            return
        suspects = [local(p) for each, _ in self._context.findings.suspicions for p in each]
        with self._context.record.waiting(IN_METHOD):
            own = checksum(*(sample_one(each) for each in suspects if has_memory(each)))
            self._roll_call.announce([own, *self.rates.numbers()], self._judge)()

    def _at_exit(self) -> None:
        """Compare the rates of the steps since the last audit."""
        if not _exit.closer()._cause():
            self._roll_call.end_without_waiting([0, *self.rates.numbers()], self._judge)

    def _judge(self, ranges: Sequence[Range]) -> None:
        suspects, *rates = ranges
        self.rates.judge(rates)
        suspicions = self._context.findings.suspicions
        while suspicions and suspects.least != suspects.most:
            _, report = suspicions.pop(0)
            report()


class Rules:
    """The rules of one training."""

    def __init__(self, context: Context, replica: Replica) -> None:
        self._context = context
        self._replica = replica
        self._rates = Rates(context)
        self.idle = Idle(context, replica)
        self.undoing = Undoing(context, replica)
        self.agreement = ReplicaAgreement(context, replica)
        self._exchanges = 0  # the tally's count before the present step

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
        """Call this at the end. Only the built-in methods also check each exchange."""
        if not all(
            value.detach().sum(dtype=torch.float32).isfinite() for value in self._replica.values
        ):
            self._context.findings.warn_once(
                "not finite",
                f"the weights are not finite after step {step}: lower the learning rate",
            )

    def begin_step(self, engine: Engine) -> None:
        self.idle.begin_step()
        self.agreement.begin_step(engine)
        self._exchanges = self._context.tally.exchanges
        if engine.remembers_weights():
            engine.weight_watch.compare()

    def end_step(self, engine: Engine, roll_call: RollCall | None, step: int, skips: bool) -> None:
        """This is collective if there is a `roll_call`."""
        if engine.is_plain:
            for claim in self._context.claims.covering(self._replica.trained[:1]):
                if claim.note_step is not None:
                    claim.note_step(self._replica, step, skips_alone=False)
            return
        self.idle.end_step()
        self.agreement.read_if_due(is_local=False)
        if engine.remembers_weights():
            if self._context.tally.exchanges > self._exchanges:
                engine.weight_watch.report()
            engine.weight_watch.remember()
        if roll_call is not None and not engine.replicated:
            roll_call.collect()
        skips_alone = skips and not engine.replicated
        self._rates.note_step(self._replica, step, skips_alone, waits=engine.replicated)
        if is_audit_due(step) and (engine.replicated or step >= _FIRST_BACKGROUND_AUDIT):
            self.audit(engine, roll_call, step)

    def judge_own(self, engine: Engine | None) -> None:
        """Judge what needs no other worker."""
        self.undoing.judge()
        if engine is not None and not engine.is_plain:
            engine.weight_watch.report()

    def audit(self, engine: Engine, roll_call: RollCall | None, step: int) -> None:
        """Sites have no roll call, and asynchronous workers are at different steps."""
        self.judge_own(engine)
        if roll_call is None or engine.asynchronous:
            return
        with self._context.record.waiting(IN_METHOD):
            wait = roll_call.announce(*self.question(engine, step))
            if engine.replicated:
                wait()

    def question(self, engine: Engine, step: int) -> tuple:
        """Return the numbers and the receiver for a roll call."""
        weights, judge_weights = self.agreement.question(engine, step)
        numbers = [self.idle.suspect(), *weights, *self._rates.numbers()]
        return numbers, functools.partial(self._judge, engine, step, judge_weights)

    def _judge(
        self, engine: Engine, step: int, judge_weights: Callable, ranges: Sequence[Range]
    ) -> None:
        suspects, readings, history, *rates = ranges
        self.idle.judge(suspects, step, f"{engine.name} with wire={engine.wire}")
        # A replicated method never exchanges the weights, so they would drift apart for good.
        self._rates.judge(rates, is_fatal=engine.replicated)
        judge_weights([readings, history])
