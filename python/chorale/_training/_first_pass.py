"""Checks the first pass under a Method for two mistakes in porting a script to several workers.

- A parameter that no Method's optimizer has is never exchanged. That is an error.
- Workers that read the same batches gain nothing from each other. That gets a warning.
"""

from __future__ import annotations

import weakref
from typing import Any, Callable

import torch
from torch import Tensor
from torch.nn import Module

from .. import Error
from . import _host, _job
from ._replica import Replica, checksum
from ._sharded import is_sharded
from ._training import Training

# The checksum of each watched model's first inputs, which is None until a pass has shown them.
_first_inputs: weakref.WeakKeyDictionary[Module, int | None] = weakref.WeakKeyDictionary()


def watch(training: Training, stepped_ids: Callable[[], set[int]]) -> None:
    """Arrange the checks. stepped_ids() returns the id() of the parameters of all Methods."""
    model = training.replica.model
    _first_inputs[model] = None
    handle = model.register_forward_pre_hook(_note_inputs)

    def check() -> None:
        handle.remove()
        _check_all_are_stepped(training.replica, stepped_ids())
        _warn_of_equal_batches(training)

    training.after_next_pass.append(check)


def _dense_tensors(value: Any) -> list[Tensor]:
    if type(value) is Tensor and value.layout == torch.strided:
        return [value]
    found = []
    if isinstance(value, (list, tuple)):
        for part in value:
            found += _dense_tensors(part)
    return found


def _may_be_compiling() -> bool:
    if not hasattr(torch, "compiler"):
        return False
    if not hasattr(torch.compiler, "is_compiling"):  # This torch can compile, but does not tell.
        return True
    return torch.compiler.is_compiling()


def _note_inputs(model: Module, inputs: tuple) -> None:
    """Dropout makes gradients differ, so only the inputs reveal equal batches."""
    if _may_be_compiling():
        return
    awaits_inputs = model in _first_inputs and _first_inputs[model] is None
    is_training_pass = model.training and torch.is_grad_enabled()
    if not awaits_inputs or not is_training_pass:
        return
    tensors = _dense_tensors(inputs)
    if not tensors:
        return
    try:
        _first_inputs[model] = checksum(*tensors)
    except RuntimeError:  # Inside torch.func, a tensor has no memory.
        del _first_inputs[model]


def _check_all_are_stepped(replica: Replica, stepped: set[int]) -> None:
    for parameter in replica.model.parameters():
        learns = parameter.requires_grad and parameter.numel() > 0
        if learns and id(parameter) not in stepped and not is_sharded(parameter):
            raise Error(
                f"Method: the optimizer lacks {replica.name(parameter)}: "
                "add it, give its optimizer a Method too, or call requires_grad_(False) on it"
            )


def _warn_of_equal_batches(training: Training) -> None:
    """This is collective."""
    # A checksum is never negative, so this value equals no other worker's.
    unknown = -1 - _job.rank()
    own_inputs = _first_inputs.pop(training.replica.model, None)
    if own_inputs is None:
        own_inputs = unknown
    # Gradients that DDP has averaged are equal in any case.
    own_gradients = unknown if training.is_averaged() else training.replica.gradient_checksum()
    inputs, gradients = _host.gather(training.group, own_inputs, own_gradients)
    if not _host.all_differ(gradients):
        symptom = "computed equal gradients"
    elif not _host.all_differ(inputs):
        symptom = "had equal inputs"
    else:
        return
    _job.warn(
        f"workers {symptom}: they probably read the same batches: "
        "use optimizer.rank in the sampler or in NumPy's seed"
    )
