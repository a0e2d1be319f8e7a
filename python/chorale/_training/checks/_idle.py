"""The rule that a parameter without a gradient stays as it is.

Each worker watches a sample of the parameters for which it has never had a gradient. Another worker
may have had one, so a change is a finding only if all workers suspect the same parameter.
"""

from __future__ import annotations

import functools

import torch
from torch import Tensor

from ..context._context import Context
from ..context._findings import Rule
from ..exchanging._roll_call import Range
from ..model._probe import Probe
from ..model._replica import Replica
from ..model._sharded import local

_NO_SUSPECT = -1
_ROUNDING = 1e-4  # Means of equal weights can differ from them by rounding, which adds up.


class Idle:
    """The rule in one training."""

    def __init__(self, context: Context, replica: Replica) -> None:
        self._context = context
        self._replica = replica
        self._probe = Probe(replica.trained)
        self._before: Tensor | None = None  # the sample at the beginning of the present step
        self._after: Tensor | None = None  # and at the end of the last one
        self._change: Tensor | None = None  # by the steps since the last audit
        self._edits: Tensor | None = None  # by the script, whose changes an exchange may average
        self._suspect = _NO_SUSPECT  # a position in replica.trained

    def stop(self) -> None:
        """The method has a history, whose momentum may rightly move any parameter."""
        self._probe = Probe([])

    def note_gradients(self) -> None:
        idle = [parameter for parameter in self._probe.parameters if parameter.grad is None]
        if len(idle) < len(self._probe.parameters):
            # Tied parameters can share their memory, so that one's update changes the other.
            learning = {local(p).data_ptr() for p in self._replica.trained if p.grad is not None}
            self._probe = Probe([p for p in idle if local(p).data_ptr() not in learning])
            self._before = self._after = self._change = self._edits = None

    def begin_step(self) -> None:
        """An optimizer that has never had any gradient may not need one."""
        if 0 < len(self._probe.parameters) < len(self._replica.trained):
            self._before = self._probe.read()
        if self._before is not None and self._after is not None:
            edits = self._before != self._after
            self._edits = edits if self._edits is None else self._edits | edits

    def end_step(self) -> None:
        if self._before is not None:
            self._after = self._probe.read()
            change = self._after - self._before
            self._change = change if self._change is None else self._change + change

    def suspect(self) -> int:
        """Return what an audit compares. On a GPU, this is the result of the audit before."""
        if self._change is not None and self._before is not None:
            has_changed = self._change.abs() > _ROUNDING * self._before.abs().max()
            if self._edits is not None:
                has_changed &= ~self._edits
            found = torch.stack([has_changed.sum(), has_changed.int().argmax()])
            self._context.readings.read(found, functools.partial(self._note, self._probe))
        self._change = None
        return self._suspect

    def _note(self, probe: Probe, found: list[int]) -> None:
        changed_elements, first = found
        if changed_elements > 0:
            self._suspect = list(map(id, self._replica.trained)).index(id(probe.owner_of(first)))

    def judge(self, suspects: Range, step: int, method: str) -> None:
        if suspects.least == suspects.most != _NO_SUSPECT:
            self._context.findings.report(
                Rule.NO_GRADIENT,
                step,
                [self._replica.name(self._replica.trained[int(suspects.most)])],
                f"changed under {method}, although no worker has had a gradient for it: "
                "leave unused parameters out of the optimizer",
            )
