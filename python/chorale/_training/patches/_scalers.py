"""Keeps a worker in the method's exchanges when its GradScaler skips a step.

After an overflow GradScaler omits the optimizer's step(), but the other workers expect this one's
exchanges. So the patch looks for an overflow first, and then makes a step without an update.
Which workers skip depends on the kind of training, as chorale._training defines it:

    averaged           All have the same gradients, so each finds the overflow by itself.
    only replicated    The mean is still to come, so the workers tell each other, and all skip.
    any other          Only the worker that overflows skips its update.

GradScaler has no public way to ask for an overflow. _ScalerState has all uses of its private state.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

import torch

from ... import _patches
from .. import _session
from ..context import _host
from ..stepping._training import Training


class _ScalerState:
    """What a GradScaler knows about one optimizer in the current step.

    Its stage goes from READY to UNSCALED to STEPPED, and the scaler's update() resets it.
    """

    def __init__(self, scaler: Any, optimizer: Any) -> None:
        self._state = _patches.private(scaler, "_per_optimizer_states")[id(optimizer)]
        # The module of this enum depends on torch's version, so the current member provides it.
        self._stages = type(self._state["stage"])

    def is_scaled(self) -> bool:
        return self._state["stage"] is self._stages.READY

    def has_stepped(self) -> bool:
        return self._state["stage"] is self._stages.STEPPED

    def has_overflow(self) -> bool:
        """The gradients must have been unscaled. This waits for the device."""
        return any(flag.item() for flag in self._state["found_inf_per_device"].values())

    def mark_skipped(self) -> None:
        """Leave what GradScaler.step() leaves after an overflow, so update() lowers the scale."""
        for flag in self._state["found_inf_per_device"].values():
            flag.fill_(1)
        self._state["stage"] = self._stages.STEPPED


def _is_left_to_scaler(training: Training, state: _ScalerState, optimizer: Any) -> bool:
    if training.spec is None:  # No other worker waits.
        return True
    if state.has_stepped():  # torch refuses a second step in its own words.
        return True
    # GradScaler calls a fused optimizer even after an overflow, so no step goes missing.
    is_fused = getattr(optimizer, "_step_supports_amp_scaling", False)
    return is_fused and training.is_averaged()


def _agree_on_skipping(training: Training, has_overflow: bool) -> bool:
    """Return whether this worker skips its update. This is collective."""
    if training.is_averaged():
        return has_overflow
    engine = training.open()
    if not engine.traits.replicated:
        return has_overflow
    with training.context.record.waiting():
        return any(_host.gather_one(training.group, has_overflow))


def _step(original: Callable, scaler: Any, optimizer: Any, *arguments: Any, **named: Any) -> Any:
    usual_step = functools.partial(original, scaler, optimizer, *arguments, **named)
    if not scaler.is_enabled():
        return usual_step()
    training = _session.current().training_of(optimizer)
    if training is None:
        return usual_step()
    state = _ScalerState(scaler, optimizer)
    if _is_left_to_scaler(training, state, optimizer):
        return usual_step()

    if state.is_scaled():
        scaler.unscale_(optimizer)
    skips = _agree_on_skipping(training, state.has_overflow())
    if not skips:
        return usual_step()
    state.mark_skipped()
    training.step(skips=True)
    return None


def scaler_class() -> type:
    """Older releases of torch have only the class for CUDA."""
    return getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patch. Further calls do nothing."""
    _patches.around("GradScaler.step", _step, scaler_class())
