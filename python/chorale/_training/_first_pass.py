"""Checks the first pass under a Method for two mistakes in porting a script to several workers.

- A parameter that no Method's optimizer has is never exchanged. That is an error.
- Workers that read the same batches gain nothing from each other. That is an error if their
  gradients, or their changing inputs, are equal in the first few passes, or in all of a short run.
"""

from __future__ import annotations

import contextlib

import torch
from torch.nn import Module

from .. import Error
from . import _session
from ._session import Session
from .context import _host
from .context._findings import Rule, is_personal
from .model._inputs import dense_tensors, may_be_compiling
from .model._replica import Replica, checksum, digest
from .model._sharded import is_sharded, local
from .stepping._training import Training

_COMPARED_PASSES = 4


class FirstPasses:
    """The checks of one training. Creating it arranges those of the next pass."""

    def __init__(self, session: Session, training: Training) -> None:
        self._session = session
        self._training = training
        # The checksums of each pass. Those that are unknown, or would prove nothing, are None.
        self._inputs: list[int | None] = []
        self._gradients: list[int | None] = []
        self._await_pass()

    def _await_pass(self) -> None:
        model = self._training.replica.model
        self._session.first_inputs[model] = None
        hooks = contextlib.ExitStack()
        with contextlib.suppress(RuntimeError):  # A TorchScript module accepts no hooks.
            hooks.enter_context(model.register_forward_pre_hook(_note_inputs))
        self._training.callbacks.after_next_pass.append(hooks.close)
        self._training.callbacks.after_next_pass.append(self._check_pass)

    def _check_pass(self) -> None:
        training = self._training
        self._inputs.append(self._session.first_inputs.pop(training.replica.model, None))
        self._gradients.append(_gradient_checksum(training))
        if len(self._inputs) == 1:
            _check_all_are_stepped(training.replica, self._session.wrappers.optimized_ids())
            if not any(self._compare()):
                return
            training.callbacks.before_finish.append(self._judge)
        if len(self._inputs) < _COMPARED_PASSES:
            training.callbacks.after_this_step.append(self._await_pass)
        elif not training.open().traits.asynchronous:  # Otherwise the workers meet only at the end.
            training.callbacks.before_finish.remove(self._judge)
            self._judge()

    def _compare(self) -> list[bool]:
        """Return whether two workers have equal inputs, and equal gradients. This is collective."""
        # A checksum is never negative, so this value equals no other worker's.
        unknown = -1 - self._training.context.rank()
        histories = self._inputs, self._gradients
        own = [unknown if None in each else digest(each) for each in histories]
        return [not _host.all_differ(each) for each in _host.gather(self._training.group, *own)]

    def _judge(self) -> None:
        """An input that never changes is no data, and a single pass can be equal by chance."""
        if len(set(self._inputs)) == 1:
            self._inputs = [None]
        have_equal_inputs, have_equal_gradients = self._compare()
        if have_equal_inputs or (have_equal_gradients and len(self._gradients) > 1):
            symptom = "computed equal gradients" if have_equal_gradients else "had equal inputs"
            self._training.context.findings.stop(
                Rule.OWN_BATCHES,
                f"workers {symptom}: they probably read the same batches: use optimizer.rank in "
                "the sampler or in NumPy's seed, and no own averaging of gradients",
            )


def _note_inputs(model: Module, inputs: tuple) -> None:
    """Dropout makes gradients differ, so only the inputs reveal equal batches.

    A copy of the model keeps this hook, and torch.save() then stores the hook's name and module. So
    neither may change, and the hook must work without a session.
    """
    if may_be_compiling() or not _session.has_started():
        return
    first_inputs = _session.current().first_inputs
    awaits_inputs = model in first_inputs and first_inputs[model] is None
    is_training_pass = model.training and torch.is_grad_enabled()
    if not awaits_inputs or not is_training_pass:
        return
    tensors = dense_tensors(inputs)
    if not tensors:
        return
    try:
        first_inputs[model] = checksum(*tensors)
    except RuntimeError:  # Inside torch.func, a tensor has no memory.
        del first_inputs[model]


def _check_all_are_stepped(replica: Replica, stepped: set[int]) -> None:
    for parameter in replica.model.parameters():
        learns = parameter.requires_grad and parameter.numel() > 0
        is_lacking = learns and id(parameter) not in stepped and not is_sharded(parameter)
        if is_lacking and not is_personal(replica.name(parameter)):
            raise Error(
                f"Method: the optimizer lacks {replica.name(parameter)}: "
                "add it, give its optimizer a Method too, or call requires_grad_(False) on it"
            )


def _gradient_checksum(training: Training) -> int | None:
    """Gradients that DDP has averaged are equal in any case, and zeros prove nothing."""
    gradients = [p.grad for p in training.replica.trained if p.grad is not None]
    is_telling = not training.is_averaged() and any(
        not each.is_sparse and local(each).any() for each in gradients
    )
    return training.replica.gradient_checksum() if is_telling else None
