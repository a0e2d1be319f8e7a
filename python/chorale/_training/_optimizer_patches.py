"""Patches all optimizers of a script that a launcher runs.

If an optimizer updates parameters that DDP or FSDP would average, the method makes its step, and
its state_dict() carries the method's state. Any other optimizer works as usual.
"""

from __future__ import annotations

import functools
import weakref
from typing import Any, Callable

import torch
from torch.optim import Optimizer

from .. import Error, _patches
from .._bindings import _turns
from . import _checkpoint, _claims, _dcp, _job, _sharded, _taken, _training
from ._replica import optimized
from ._update import Closure

_PATCHED_MARK = "chorale_watches"  # A patched step() has this attribute, and so do its wrappers.
_TRIAL_SIZES = [64]  # the tensors of a model that serves only to learn the facts of a wire format
_HAS_STATE_HOOKS = hasattr(Optimizer, "register_load_state_dict_post_hook")

# The entry of each optimizer that is within its load_state_dict().
_being_loaded: weakref.WeakKeyDictionary[Optimizer, _checkpoint.Entry | None]
_being_loaded = weakref.WeakKeyDictionary()


def _is_synchronous() -> bool:
    return _job.allreduce_of(_job.launcher_method()) is not None


# ---- steps ----


def _has_distributed_parameters(optimizer: Optimizer) -> bool:
    parameters = optimized(optimizer)
    return bool(_claims.covering(parameters)) or any(_sharded.is_sharded(p) for p in parameters)


def _check_method_takes_effect() -> None:
    """An optimizer outside DDP stays local, but the method must get at least one optimizer."""
    if _training.by_optimizer:
        return
    if any(_has_distributed_parameters(optimizer) for optimizer in _taken.optimizers):
        return
    if _claims.every():
        cause = "no optimizer has DDP's own parameters"
    else:
        cause = "the script has no DDP or FSDP2 model"
    raise Error(
        f"{_job.launcher_method()}: {cause}, so the method would never take effect: "
        "wrap the model in DistributedDataParallel, "
        "or add optimizer = chorale.torch.Method(model, optimizer)",
        "script",
    )


def _closure_in(arguments: tuple, named: dict[str, Any]) -> Closure | None:
    """Return the closure among the arguments of step(), ready to run within an update."""
    first_argument = arguments[0] if arguments else None
    given = named.get("closure", first_argument)
    if not callable(given):
        return None
    return functools.partial(_taken.run_closure, given)


def _step(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> Any:
    is_step_of_script = not (
        _taken.is_inside_update()
        or _taken.is_wrapped_by_method(optimizer)
        or _dcp.only_initialises(optimizer)
    )
    if not is_step_of_script:
        return _taken.run_update(lambda: original(optimizer, *arguments, **named))
    closure = _closure_in(arguments, named)

    def call(new_closure: Closure | None = closure) -> Any:
        """Repeat the script's call, with another closure in the place of its own."""
        if new_closure is None:
            return original(optimizer, *arguments, **named)
        if "closure" in named:
            return original(optimizer, *arguments, **{**named, "closure": new_closure})
        return original(optimizer, new_closure, *arguments[1:], **named)

    training = _taken.attach(optimizer)
    if training is None:
        _check_method_takes_effect()
        return _taken.run_update(call)
    return training.step(call=call, closure=closure)


def _patch_step(optimizer_class: Any) -> None:
    """Each class of optimizers has its own step(), so a patch of the base class would not do."""
    if hasattr(optimizer_class.step, _PATCHED_MARK):
        return
    step = _step
    if hasattr(torch, "_disable_dynamo"):
        step = torch._disable_dynamo(_step)  # torch.compile cannot trace the library.
    patched = _patches.around("Optimizer.step", step, optimizer_class)
    setattr(patched, _PATCHED_MARK, True)


def _create(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> None:
    original(optimizer, *arguments, **named)
    _taken.optimizers.add(optimizer)
    _patch_step(type(optimizer))
    if _HAS_STATE_HOOKS:
        optimizer.register_state_dict_post_hook(_after_save)
        optimizer.register_load_state_dict_pre_hook(_before_load)
        optimizer.register_load_state_dict_post_hook(_after_load)


# ---- states ----


def _after_save(optimizer: Optimizer, state: dict) -> dict:
    if _is_synchronous() or _taken.is_wrapped_by_method(optimizer):
        return state
    # A loaded entry that no training has taken yet is still the method's latest state.
    entry = _checkpoint.loaded.get(optimizer)
    if not entry:
        entry = _checkpoint.entry_of(_taken.existing_training(optimizer), optimizer)
    return _checkpoint.insert(state, entry)


def _warn_of_lost_residuals() -> None:
    """In synchronous training the residuals belong to DDP's buckets, which no state holds."""
    wire = _job.chosen_wire()
    if not wire:
        return
    spec = _job.launcher_method()
    with _turns.Loop(None, _TRIAL_SIZES, method=spec, workers=2, wire=wire) as loop:
        facts = loop.facts
    if facts.keeps_vectors:
        _job.warn(
            f"no checkpoint keeps the residuals of {facts.wire} on DDP's buckets: they start at 0"
        )


def _is_left_alone(optimizer: Optimizer) -> bool:
    return _taken.is_wrapped_by_method(optimizer) or optimizer not in _taken.optimizers


def _before_load(optimizer: Optimizer, state_dict: dict) -> dict:
    """Take the entry out. torch would copy it with the parameter groups, on the model's device."""
    if _is_left_alone(optimizer):
        return state_dict
    plain_state, _being_loaded[optimizer] = _checkpoint.split(state_dict)
    return plain_state


def _after_load(optimizer: Optimizer) -> None:
    if _is_left_alone(optimizer):
        return
    entry = _being_loaded.pop(optimizer)
    if _is_synchronous():
        if optimizer.state:
            _warn_of_lost_residuals()
        return
    # A state from before the first step has nothing to resume, and has lost nothing.
    if entry and entry["steps"] == 0:
        return
    _checkpoint.loaded[optimizer] = entry
    _taken.attach(optimizer)  # This resumes from the entry, unless the DDP model is still to come.


def _state_dict(original: Callable, optimizer: Optimizer) -> dict:
    return _after_save(optimizer, original(optimizer))


def _load_state_dict(original: Callable, optimizer: Optimizer, state_dict: dict) -> None:
    original(optimizer, _before_load(optimizer, state_dict))
    _after_load(optimizer)


def install() -> None:
    """Install the patches. Call this once."""
    _patches.around("Optimizer.__init__", _create)
    if not _HAS_STATE_HOOKS:
        _patches.around("Optimizer.state_dict", _state_dict)
        _patches.around("Optimizer.load_state_dict", _load_state_dict)
