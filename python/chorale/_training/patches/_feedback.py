"""Tells exchanging/_feedback.py what the script does, and keeps its residuals in checkpoints.

These patches need no session. They are installed with the first model that has error feedback.

An optimizer's state_dict() gets the key "chorale-residuals RANK" in its first parameter group. As
for the entries of checkpoints/_checkpoint.py, its value is a tuple of one dictionary:

    layout      the number of the layout, which is 1
    rank        the worker that wrote it
    residuals   the fields of each parameter's Residual, by the parameter's index in the optimizer
"""

from __future__ import annotations

import functools
from typing import Any, Callable

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Module
from torch.optim import Optimizer

from ... import Error, _patches
from ..._backend._calls import after_reducer
from ..checkpoints import _checkpoint
from ..exchanging import _feedback
from ..exchanging._feedback import LossScale, Residual
from ..model._objects import instances_of
from ..model._replica import optimized
from ..model._tensors import leaves
from . import _dcp, _scalers

LAYOUT = 1

# ---- passes ----


def _end_backward() -> None:
    LossScale.value = 1.0


def _scale(original: Callable, scaler: Any, outputs: Any) -> Any:
    def begin_backward(_gradient: Tensor) -> None:
        LossScale.value = scaler.get_scale()
        after_reducer(_end_backward)

    scaled = original(scaler, outputs)
    if scaler.is_enabled() and _feedback.of_model:
        for loss in leaves(scaled):
            if isinstance(loss, Tensor) and loss.requires_grad:
                loss.register_hook(begin_backward)
    return scaled


def _zero_grad(original: Callable, owner: Module | Optimizer, *arguments: Any, **named: Any) -> Any:
    for feedback in _feedback.of_model.values():
        feedback.note_reset(owner.parameters() if isinstance(owner, Module) else optimized(owner))
    return original(owner, *arguments, **named)


# ---- checkpoints ----


def _state_dict(rank: int, original: Callable, optimizer: Optimizer) -> dict:
    state: dict = original(optimizer)
    keys = [id(parameter) for parameter in optimized(optimizer)]
    candidates = dict.fromkeys([*_feedback.of_model.values(), *_feedback.of_module.values()])
    owners = [each for each in candidates if each.parameters.keys() & keys]
    if not owners:
        return state
    known: dict[int, Residual] = {}
    for owner in owners:
        known.update(owner.state())
    known.update(_feedback.loaded.get(optimizer, {}))
    residuals = {index: tuple(known[key]) for index, key in enumerate(keys) if key in known}
    entry = {"layout": LAYOUT, "rank": rank, "residuals": residuals}
    return _checkpoint.insert(state, entry, rank, _checkpoint.RESIDUALS)


def _offer(rank: int, optimizer: Optimizer, entry: _checkpoint.Entry | None) -> None:
    """Let the next pass continue from the entry. A copy of another rank's would be sent twice."""
    keys = [id(parameter) for parameter in optimized(optimizer)]
    offered = dict.fromkeys(keys, Residual(torch.zeros(0, device="cpu")))
    _feedback.loaded[optimizer] = offered
    if not entry:
        return
    if entry["layout"] > LAYOUT:
        raise Error(f"load: the residuals have layout {entry['layout']}: update chorale")
    for index, (values, *fields) in entry["residuals"].items():
        is_own = values is not None and (entry["rank"] == rank or len(values) == 0)
        if index < len(keys):
            offered[keys[index]] = Residual(values.cpu().float() if is_own else None, *fields)


def _load_state_dict(rank: int, original: Callable, optimizer: Optimizer, state_dict: dict) -> None:
    groups = [dict(group) for group in state_dict["param_groups"]]
    entry = _checkpoint.extract(groups, rank, _checkpoint.RESIDUALS)
    original(optimizer, {**state_dict, "param_groups": groups})
    _offer(rank, optimizer, entry)


def _find_earlier_loads(rank: int) -> None:
    """An optimizer that has loaded a checkpoint before the patches has the entry in its groups."""
    for each in instances_of(Optimizer):
        if "param_groups" in vars(each):  # A wrapper has no groups of its own.
            entry = _checkpoint.extract(each.param_groups, rank, _checkpoint.RESIDUALS)
            if entry:
                _offer(rank, each, entry)


@functools.lru_cache(maxsize=None)
def _install() -> None:
    rank = dist.get_rank()  # A script may save after it has destroyed its process group.
    _patches.around("GradScaler.scale", _scale, _scalers.scaler_class())
    _patches.around("Module.zero_grad", _zero_grad)
    _patches.around("Optimizer.zero_grad", _zero_grad)
    _patches.around("Optimizer.state_dict", functools.partial(_state_dict, rank))
    _patches.around("Optimizer.load_state_dict", functools.partial(_load_state_dict, rank))
    _dcp.install()
    _find_earlier_loads(rank)


def install_if_needed() -> None:
    """Call this after a model has got a hook."""
    if _feedback.of_model:
        _install()
