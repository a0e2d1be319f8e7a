"""Measures whether the workers' weights differ, and stops a run where that contradicts the method.

The weights are read in a few early steps and then at long intervals, until they have differed. A
GPU delivers its reading in a later step, so no step waits for it.

- Replicas under an engine make the same steps, and compare their readings in the audits.
- Ranks that DDP or FSDP2 keeps equal may make different numbers of steps, and use the board.
"""

from __future__ import annotations

import contextlib
import functools
import weakref
from typing import Callable, Sequence

import torch

from ... import _patches
from ..context._context import Context
from ..context._findings import Rule
from ..context._ranks import Ranks
from ..engines._engines import Engine
from ..exchanging._roll_call import Range
from ..model._probe import fingerprint
from ..model._replica import Replica, digest
from ..model._tensors import can_hash
from ._rates import UNEQUAL_RATES, Rates

_EARLY_STEPS = (1, 4, 16)  # counted in this process
_INTERVAL = 64
_IN_BACKWARD = (
    "the optimizer steps inside the backward pass, before DDP has averaged its gradients: "
    "call step() after backward(), and not in a hook"
)
_NOT_AVERAGED = (
    "call the DDP model and not its .module, end each step outside no_sync(), "
    "and update all ranks alike"
)


def _is_due(step: int) -> bool:
    return step in _EARLY_STEPS or (step > 0 and step % _INTERVAL == 0)


def _is_in_backward() -> bool:
    """torch before 2.0 cannot tell, and has no hook that serves for such a step."""
    return getattr(torch._C, "_current_graph_task_id", lambda: -1)() != -1


def _read(context: Context, replica: Replica, receiver: Callable[[int], None]) -> None:
    parameters = [p for p in replica.trained if p.is_floating_point() and can_hash(p)]
    if parameters:
        context.readings.read(fingerprint(parameters), lambda values: receiver(digest(values)))


class ReplicaAgreement:
    """The comparisons between the replicas of one training."""

    def __init__(self, context: Context, replica: Replica) -> None:
        self._context = context
        self._replica = replica
        self._steps = 0
        self._awaits_reading = False
        self._readings = 0
        self._history = 0  # a checksum of all readings
        self._latest: int | None = None
        self._has_moved_locally = False  # At the rate 0, local steps rightly change nothing.
        self._has_differed = False
        self._earlier_bytes = context.collectives.in_training.size_bytes
        self._sent_bytes = 0  # by the script's own collectives during this training
        self.optimizer_communicates = False

    def begin_step(self, engine: Engine) -> None:
        self._steps += 1
        self._sent_bytes = self._context.collectives.in_training.size_bytes - self._earlier_bytes
        has_peers = engine.group is not None and engine.group.size > 1
        self._awaits_reading = has_peers and _is_due(self._steps) and not self._has_differed

    def read_if_due(self, is_local: bool) -> None:
        """Call this after an update, because an exchange may follow at once, and after a step."""
        if self._awaits_reading:
            self._awaits_reading = False
            with self._context.record.waiting():
                _read(self._context, self._replica, functools.partial(self._note, is_local))

    def _note(self, is_local: bool, reading: int) -> None:
        self._readings += 1
        self._history = digest([self._history, reading])
        self._has_moved_locally |= is_local and self._latest not in (None, reading)
        self._latest = reading

    def question(self, engine: Engine, step: int) -> tuple[list[int], Callable]:
        """Return two numbers for an audit, and the receiver of their ranges."""
        judge = functools.partial(self._judge, engine, step, self._has_moved_locally)
        return [self._readings, self._history], judge

    def _judge(self, engine: Engine, step: int, must_differ: bool, ranges: Sequence[Range]) -> None:
        readings, history = ranges
        are_comparable = readings.least == readings.most > 0
        if self._has_differed or not are_comparable:
            return
        self._has_differed = history.least != history.most
        self._context.tally.replicas.note_comparison(self._has_differed)
        findings = self._context.findings
        if self._has_differed and engine.traits.replicated and engine.traits.exact:
            findings.stop(
                Rule.SAME_MODEL,
                f"the workers' weights differ after step {step}, although {engine.traits.name} "
                "gives all the same gradient: let all ranks load and change their weights alike",
            )
        elif must_differ and not self._has_differed:
            text = (
                f"the workers' weights never differed, so the steps of {engine.traits.name} "
                "are not local: remove the script's own averaging of gradients, "
                "or give each worker its own batches"
            )
            sends_model = self._sent_bytes >= self._steps * sum(self._replica.sizes)
            sends_gradients = sends_model and not self.optimizer_communicates
            # A short run may be a test on equal data.
            if readings.least > len(_EARLY_STEPS) or (sends_gradients and readings.least > 1):
                findings.stop(Rule.OWN_BATCHES, text)
            findings.warn_once(text, text)


class RankAgreement:
    """The comparisons between `ranks` whose gradients DDP or FSDP2 averages.

    `number` is that of the training. Only if the ranks `are_replicas` does the summary tell it.
    """

    def __init__(
        self,
        context: Context,
        replica: Replica,
        rates: Rates,
        ranks: Ranks,
        number: int,
        are_replicas: bool,
    ) -> None:
        self._context = context
        self._replica = replica
        self._rates = rates
        self._workers = len(ranks)
        self._key = f"weights/{number}/{ranks[0]}"
        self._are_replicas = are_replicas
        self._is_active = len(ranks) > 1
        claims = context.claims.by_model.items()
        self._models = [
            weakref.ref(model)
            for model, claim in claims
            if any(map(replica.has, claim.parameters.values()))
        ]
        self._steps = 0
        self._latest_step = 0
        self._unsynchronized_steps = 0  # Their last forward pass ran under no_sync().
        self._has_looked = False  # in the present step
        self._has_joined = False  # Under DDP's join(), the ranks count different steps.

    def compare_if_due(self, step: int) -> None:
        """Only the first call in a step acts."""
        if self._has_looked or not self._is_active:
            return
        self._has_looked = True
        models = [model for model in (each() for each in self._models) if model is not None]
        is_suspect = not all(model.require_forward_param_sync for model in models)
        self._unsynchronized_steps += is_suspect
        self._has_joined |= any(_patches.private(each, "_join_config").enable for each in models)
        is_due = _is_due(self._steps + 1) or (is_suspect and _is_due(self._unsynchronized_steps))
        if is_due and not self._has_joined:
            self._compare(str(self._steps + 1), step, is_last=False)

    def end_step(self, step: int) -> None:
        self.compare_if_due(step)
        self._steps += 1
        self._latest_step = step
        self._has_looked = False

    def end(self, step: int | None) -> None:
        """Without a `step` that has just ended, the script may have loaded other weights."""
        if self._is_active:
            # The script may have left its parameters in any state.
            with contextlib.suppress(RuntimeError):
                self._compare("last", step, is_last=True)
        self._is_active = False

    def _compare(self, label: str, step: int | None, is_last: bool) -> None:
        replica = self._replica
        # A script that shards its optimizer gives it other parameters on each rank.
        places = [index for index, p in enumerate(replica.model.parameters()) if replica.has(p)]
        selection = digest([places, replica.sizes])
        rates = digest(self._rates.numbers())
        cause = _IN_BACKWARD if _is_in_backward() else _NOT_AVERAGED
        judge = functools.partial(self._judge, step, is_last, cause)

        def offer(reading: int) -> None:
            numbers = [selection, reading, rates]
            key = f"{self._key}/{label}"
            self._context.board.compare(key, numbers, self._workers, judge, is_last)

        with self._context.record.waiting():
            _read(self._context, replica, offer)

    def _judge(self, step: int | None, is_last: bool, cause: str, found: Sequence[bool]) -> None:
        have_other_parameters, differ, rates_differ = found
        if have_other_parameters:
            return
        if is_last and self._are_replicas:
            self._context.tally.replicas.note_last_comparison(differ)
        if step is not None and self._are_replicas:
            self._context.tally.replicas.note_comparison(differ)
        if not differ or self._has_joined:
            return
        report = self._context.findings.report
        names = [self._replica.name(self._replica.trained[0])]
        if rates_differ:
            report(Rule.SAME_RATE, step or self._latest_step, names, UNEQUAL_RATES)
        elif step is not None:
            report(Rule.SAME_MODEL, step, ["the weights of synchronous workers differ"], cause)
