"""Keeps a worker in the method's exchanges when its GradScaler skips a step.

After an overflow GradScaler omits the optimizer's step(), but the other workers expect this one's
exchanges. So the patch looks for an overflow first, and then makes a step without an update.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

import torch

from ..results import _record
from . import _host
from ._patch import around
from ._training import Training

# Each function knows one kind of optimizer, and returns its training, or None for any other kind.
finders: list[Callable[[Any], Training | None]] = []


def _training_of(optimizer: Any) -> Training | None:
    for find in finders:
        training = find(optimizer)
        if training is not None:
            return training
    return None


def _needs_skipped_step(training: Training, scaler: Any, optimizer: Any) -> bool:
    """Unscale the gradients, and return whether the step must be skipped. It can be collective."""
    state = scaler._per_optimizer_states[id(optimizer)]
    stages = type(state["stage"])
    if training.spec is None or state["stage"] is stages.STEPPED:
        return False
    is_fused = getattr(optimizer, "_step_supports_amp_scaling", False)
    if is_fused and training.is_averaged():  # GradScaler calls a fused optimizer in any case.
        return False
    if state["stage"] is stages.READY:
        scaler.unscale_(optimizer)
    overflows = any(flag.item() for flag in state["found_inf_per_device"].values())
    if not training.is_averaged() and training.open().replicated:
        # As under DDP, all workers skip and lower their scale.
        with _record.current.waiting():
            overflows = any(_host.gather_one(training.group, overflows))
    return overflows


def _mark_overflow(scaler: Any, optimizer: Any) -> None:
    """Leave the state that GradScaler.step() leaves after an overflow, for its update()."""
    state = scaler._per_optimizer_states[id(optimizer)]
    for flag in state["found_inf_per_device"].values():
        flag.fill_(1)
    state["stage"] = type(state["stage"]).STEPPED


def _step(original: Callable, scaler: Any, optimizer: Any, *arguments: Any, **named: Any) -> Any:
    training = _training_of(optimizer) if scaler.is_enabled() else None
    if training is None or not _needs_skipped_step(training, scaler, optimizer):
        return original(scaler, optimizer, *arguments, **named)
    _mark_overflow(scaler, optimizer)
    training.step(skips=True)
    return None


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patch. Further calls do nothing."""
    if hasattr(torch.amp, "GradScaler"):
        scaler_class = torch.amp.GradScaler
    else:
        scaler_class = torch.cuda.amp.GradScaler
    around(scaler_class, "step")(_step)
