"""Finds the schedulers of an optimizer. Each search scans all objects of the process."""

from __future__ import annotations

from typing import Any

from torch.optim import Optimizer, lr_scheduler

from ._objects import instances_of


def _groups_of(scheduler: Any) -> Any:
    return getattr(getattr(scheduler, "optimizer", None), "param_groups", None)


def schedulers_of(optimizer: Optimizer) -> list[Any]:
    """Return the schedulers that the script steps, without those that are parts of others.

    An optimizer does not refer to its schedulers. A scheduler's own optimizer can be a wrapper with
    the same parameter groups, as under Accelerate.
    """
    found = instances_of(lr_scheduler.StepLR.__base__, lr_scheduler.ReduceLROnPlateau)
    schedulers = [each for each in found if _groups_of(each) is optimizer.param_groups]
    parts = {id(part) for each in schedulers for part in getattr(each, "_schedulers", ())}
    return [each for each in schedulers if id(each) not in parts]


def follow_only_a_score(schedulers: list[Any]) -> bool:
    """Such a schedule does not count updates, so a skipped update cannot shift it."""
    are_plateaus = [isinstance(each, lr_scheduler.ReduceLROnPlateau) for each in schedulers]
    return bool(are_plateaus) and all(are_plateaus)
