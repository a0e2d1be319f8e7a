"""Finds out by a trial whether an optimizer forgets a change of the weights, such as an exchange.

The training itself cannot show that, because a worker's own data also pull its weights back. So two
twins of the optimizer step a copy of one small parameter with zero gradients, one of them after a
change. The real optimizer and its model stay as they are.
"""

from __future__ import annotations

import collections
import copy
import inspect

import torch
from torch import Tensor
from torch.optim import Optimizer

from ..model._replica import optimized, random_state, set_random_state

_STEPS = 256  # A schedule-free optimizer forgets only in inverse proportion to its steps.
_LEAST_KEPT = 0.1  # Lookahead keeps its factor alpha of a change.


def _twin(optimizer: Optimizer, parameter: Tensor, weights: Tensor) -> Optimizer:
    """The twin has no attribute that could lead to the real model, such as an inner optimizer."""
    twin = object.__new__(type(optimizer))
    for name, value in vars(optimizer).items():
        if isinstance(value, (int, float, str, type(None))):
            vars(twin)[name] = value
        elif name.endswith("_hooks"):
            vars(twin)[name] = collections.OrderedDict()
    group = next(g for g in optimizer.param_groups if id(parameter) in map(id, g["params"]))
    settings = {key: copy.deepcopy(value) for key, value in group.items() if key != "params"}
    state = {key: value for key, value in optimizer.state.items() if isinstance(key, str)}
    vars(twin).update(
        defaults=dict(optimizer.defaults),
        param_groups=[{**settings, "params": [weights], "weight_decay": 0.0}],
        state=collections.defaultdict(dict, copy.deepcopy(state)),
    )
    twin.state[weights] = copy.deepcopy(optimizer.state[parameter])
    return twin


@torch.no_grad()
def _result(optimizer: Optimizer, parameter: Tensor, change: float) -> Tensor:
    weights = torch.nn.Parameter(parameter.detach() + change)
    twin = _twin(optimizer, parameter, weights)
    step = inspect.unwrap(type(optimizer).step)  # without the hooks of torch and of chorale
    for _ in range(_STEPS):
        weights.grad = torch.zeros_like(weights)
        step(twin)
    return weights.float()


def forgets_changes(optimizer: Optimizer) -> bool:
    """Return False also if the optimizer cannot be tried."""
    states = random_state()
    try:
        with_state = [each for each in optimized(optimizer) if optimizer.state.get(each)]
        parameter = min(with_state, key=Tensor.numel)
        kept = _result(optimizer, parameter, change=1) - _result(optimizer, parameter, change=0)
        return bool(kept.abs().mean() < _LEAST_KEPT)
    except Exception:  # This is the script's code, on an object that may lack what it needs.
        return False
    finally:
        set_random_state(states)
