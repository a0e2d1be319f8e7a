"""Measures whether the workers' weights differ, and warns if that contradicts the method.

The weights are read in a few early steps and then at long intervals, until they have differed. A
GPU delivers its reading in a later step, so no step waits for it.

- Replicas under an engine make the same steps, and compare their readings in the audits.
- Ranks that DDP or FSDP2 keeps equal may make different numbers of steps, and use the board.
"""

from __future__ import annotations

import contextlib
import functools
import zlib
from typing import Callable, Sequence

from ..context._context import Context
from ..context._ranks import Ranks
from ..engines._engines import Engine
from ..exchanging._roll_call import Range
from ..model._fingerprint import Fingerprint
from ..model._replica import Replica

_EARLY_STEPS = (1, 4, 16)  # counted in this process
_INTERVAL = 64


def _is_due(step: int) -> bool:
    return step in _EARLY_STEPS or (step > 0 and step % _INTERVAL == 0)


def _checksum(values: Sequence) -> int:
    return zlib.crc32(repr(values).encode())


def _read(context: Context, replica: Replica, receiver: Callable[[int], None]) -> None:
    fingerprint = Fingerprint(replica.trained)
    if fingerprint.parameters:
        context.readings.read(fingerprint.read(), lambda values: receiver(_checksum(values)))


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

    def begin_step(self, engine: Engine) -> None:
        self._steps += 1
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
        self._history = _checksum([self._history, reading])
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
        self._context.tally.note_comparison(self._has_differed)
        findings = self._context.findings
        if self._has_differed and engine.replicated and engine.exact:
            findings.warn_once(
                "unequal weights",
                f"the workers' weights differ after step {step}, although {engine.name} gives all "
                "the same gradient: let all ranks load and change their weights alike",
            )
        elif must_differ and not self._has_differed:
            findings.warn_once(
                "equal weights",
                f"the workers' weights never differed up to step {step}, so the steps of "
                f"{engine.name} are not local: remove the script's own averaging of gradients, "
                "or give each worker its own batches",
            )


class RankAgreement:
    """The comparisons between `ranks` whose gradients DDP or FSDP2 averages.

    `number` is that of the training. Only if the ranks `are_replicas` does the summary tell it.
    """

    def __init__(
        self, context: Context, replica: Replica, ranks: Ranks, number: int, are_replicas: bool
    ) -> None:
        self._context = context
        self._replica = replica
        self._workers = len(ranks)
        self._number = number
        self._are_replicas = are_replicas
        self._is_active = len(ranks) > 1 and 0 in ranks  # Only rank 0 reports.
        self._steps = 0
        self._has_offered = False

    def end_step(self, step: int) -> None:
        self._steps += 1
        if self._has_offered:
            self._has_offered = False
            with self._context.record.waiting():
                self._context.board.collect()
        if self._is_active and _is_due(self._steps):
            self._compare(str(self._steps), step, is_last=False)

    def end(self, step: int | None) -> None:
        """Without a `step` that has just ended, the script may have loaded other weights.

        Rank 0 awaits this offer, so no rank finds the store closed in an earlier one.
        """
        if self._is_active:
            # The script may have left its parameters in any state.
            with contextlib.suppress(RuntimeError):
                self._compare("last", step, is_last=True)
        self._is_active = False

    def _compare(self, label: str, step: int | None, is_last: bool) -> None:
        replica = self._replica
        # A script that shards its optimizer gives it other parameters on each rank.
        places = [index for index, p in enumerate(replica.model.parameters()) if replica.has(p)]
        selection = _checksum([places, replica.sizes])
        judge = functools.partial(self._judge, step, is_last)

        def offer(reading: int) -> None:
            key = f"weights/{self._number}/{label}"
            self._context.board.compare(key, [selection, reading], self._workers, judge, is_last)
            self._has_offered = True

        with self._context.record.waiting():
            _read(self._context, replica, offer)

    def _judge(self, step: int | None, is_last: bool, differences: Sequence[bool]) -> None:
        have_other_parameters, differ = differences
        if have_other_parameters:
            return
        if is_last and self._are_replicas:
            self._context.tally.note_last_comparison(differ)
        if step is None:
            return
        if self._are_replicas:
            self._context.tally.note_comparison(differ)
        if differ:
            self._context.findings.warn_once(
                "unequal weights",
                f"the weights of synchronous workers differ after step {step}: call the DDP model "
                "and not its .module, end each step outside no_sync(), and update all ranks alike",
            )
