"""The engine by which each training of a site's script makes its steps."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from ..checkpoints._checkpoint import Entry
from ..context._context import Context
from ..context._findings import Rule
from ..engines._engines import MOVED_BY_MOMENTUM, Engine, Traits
from ..engines._weight_watch import WeightWatch
from ..model._replica import Replica, checksum, host_copies, optimized
from ..stepping._update import Update
from ._site import Site


class SiteEngine(Engine):
    """One optimizer's share in the `site`, which does all exchanges."""

    def __init__(
        self, context: Context, replica: Replica, update: Update, site: Site, spec: str
    ) -> None:
        super().__init__(replica, update)
        self.is_plain = False
        self.traits = Traits(spec, exact=False, replicated=False, has_shared_model=True)
        self._update = update
        self._findings = context.findings
        self._site = site
        # The indices of the parameters that were not frozen in some step, and in one of this round.
        self._learned: set[int] = set()
        self._learning: set[int] = set()
        self._ids = frozenset(map(id, replica.trained))
        self.weight_watch = WeightWatch(context, replica, spec)
        self._note_shared_model()
        site.after_exchange[self._ids] = self._follow_exchange

    def _follow_exchange(self) -> None:
        self._update.copies.move_masters()
        self.weight_watch.forget()
        before = self._shared
        self._note_shared_model()
        frozen = sorted(self._learned - self._learning) if self._learning else []
        self._learned |= self._learning
        self._learning = set()
        moved = [index for index in frozen if not torch.equal(before[index], self._shared[index])]
        if self._site.has_outer_state():
            with self._findings.deferred():  # After the last round, the script may still save.
                self._findings.report(
                    Rule.NO_GRADIENT,
                    self._site.progress().job_steps,
                    [self.replica.name(self.replica.trained[index]) for index in moved],
                    MOVED_BY_MOMENTUM.format(method=self.traits.name),
                )

    def _note_shared_model(self) -> None:
        self._shared = host_copies(self.replica.values)

    def shared(self) -> list[Tensor]:
        """Return the parameters with which the present round has begun."""
        return self._shared

    def remembers_weights(self) -> bool:
        return self._site.has_outer_state()

    @property
    def agrees(self) -> bool:  # type: ignore[override]
        return self._site.is_over

    def begin(self) -> None:
        self._site.prepare_update(self.replica.optimizer, self._ids)

    def updates_first(self, steps: int) -> bool:
        return self._site.is_training()

    def step(self, steps: int, skips: bool) -> Any:
        if self._findings.fault and self._site.is_training():
            raise self._findings.fault
        self._learning.update(i for i, p in enumerate(self.replica.trained) if p.requires_grad)
        is_stale = self._site.has_stale_gradient(self._ids) and not self._update.passes_inside
        update = None if skips or is_stale else self._update
        return self._site.update(self.replica.optimizer, self._ids, update)

    def save(self) -> dict[str, Any]:
        """The script saves the shared model, so the entry keeps the progress of this round."""
        replica = self.replica
        shared = dict(zip(map(id, replica.trained), self._shared))
        own = {}
        for index, parameter in enumerate(optimized(replica.optimizer)):
            if id(parameter) in shared:
                (value,) = host_copies([parameter])
                if not torch.equal(value, shared[id(parameter)]):
                    own[index] = [checksum(shared[id(parameter)]), value]
        return {**self._site.entry_for(self._ids), "own": own}


def restore_own_weights(optimizer: Optimizer, entry: Entry | None) -> None:
    """Give each parameter that has the entry's shared value the site's own value."""
    parameters = optimized(optimizer)
    for index, (shared, value) in (entry or {}).get("own", {}).items():
        if checksum(parameters[index]) == shared:
            parameters[index].data.copy_(value)
