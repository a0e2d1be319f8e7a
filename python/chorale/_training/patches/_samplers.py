"""Gives each site its own batches. Ranks start at 0 in every site, so all would draw the same."""

from __future__ import annotations

import functools
from typing import Any, Callable

from ... import _patches
from .. import _session
from ..context._findings import Rule

_SEED_STRIDE = 1000003  # A sampler adds its epoch to the seed.


def _create(original: Callable, sampler: Any, *arguments: Any, **named: Any) -> None:
    """A sampler that does not shuffle keeps its order, on which an evaluation may rely."""
    original(sampler, *arguments, **named)
    sites = _session.current().context.settings.sites
    if sites and not Rule.OWN_BATCHES.is_allowed():
        sampler.seed += _SEED_STRIDE * sites.number


@functools.lru_cache(maxsize=None)
def install() -> None:
    _patches.around("DistributedSampler.__init__", _create)
