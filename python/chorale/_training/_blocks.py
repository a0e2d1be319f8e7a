"""The two blocks by which a script says which model it needs."""

from __future__ import annotations

import contextlib
import functools
from typing import Iterator

import torch

from .. import Error
from ..results.training.scored_models import AVERAGE, SHARED
from . import _session
from .model._sharded import reshard
from .model._tensors import is_in_eval_mode
from .stepping._training import Training


@contextlib.contextmanager
def common_model(model: torch.nn.Module, shared: bool = False) -> Iterator[None]:
    """Give `model` the average of all workers' models for the duration of a `with` block.

    All workers must enter the block after the same step, even if only one of them evaluates or
    saves in it. The average includes floating-point buffers, and costs one allreduce of the model.
    Afterwards each worker has its own values again, except in tensors that the block has changed.
    `model` may also be a moving average of the trained model, such as a teacher.

    The block does nothing in synchronous DDP or FSDP2 training, after the final average, and in a
    script that runs without a method. Sites and DiLoCo with a quorum need `shared`.

    shared  use the parameters of the method's shared model, such as DiLoCo's, instead of the
            average; this sends nothing, so a worker may enter the block alone. That model lacks
            all changes since the last outer step, including the script's own.

    >>> model = torch.nn.Linear(4, 1)
    >>> with chorale.torch.common_model(model), torch.no_grad():
    ...     score = model(torch.ones(4))
    """
    _check_is_module(model, "common_model")
    trainings = _session.current().trainings.every() if _session.has_started() else []
    with contextlib.ExitStack() as stack:
        for training in filter(_can_differ, trainings):
            engine = training.open()
            compute = None
            reshard(model)
            if training.reads.layers.has_part(model):
                if engine.prediction:
                    engine.prediction.suspend()
                    stack.callback(engine.prediction.resume)
                if shared and engine.traits.exact:
                    continue
                compute = functools.partial(_shared_model if shared else _average_model, training)
            elif not training.reads.has_follower(model):
                continue
            kind = SHARED if shared else AVERAGE
            stack.enter_context(training.reads.holding(model, kind, compute))
        yield


@contextlib.contextmanager
def own_model(model: torch.nn.Module) -> Iterator[None]:
    """Let `model` keep this worker's own weights for the duration of a `with` block.

    Use it for a pass that belongs to the training but looks like an evaluation, such as a rollout
    in eval mode. `state_dict()` and `deepcopy()` give the own weights too. One worker may enter the
    block alone, and the block may contain steps. It does nothing without a method.

    >>> model = torch.nn.Linear(4, 2)
    >>> with chorale.torch.own_model(model), torch.no_grad():
    ...     action = model(torch.ones(4)).argmax()
    """
    _check_is_module(model, "own_model")
    with contextlib.ExitStack() as stack:
        if _session.has_started():
            watch = _session.current().trainings.watch
            for reads in watch.concerned(model):
                stack.enter_context(reads.interrupted())
            watch.eval_may_precede_own |= is_in_eval_mode(model)
            watch.own_modules.append(model)
            stack.callback(watch.own_modules.pop)
        yield


def _check_is_module(model: object, call: str) -> None:
    if not isinstance(model, torch.nn.Module):
        raise Error(f"{call}: the model is a {type(model).__name__}: pass a torch.nn.Module")


def _can_differ(training: Training) -> bool:
    engine = training.engine
    if engine is None or engine.is_plain or engine.over or training.finished:
        return False
    return not (training.context.settings.sites and engine.agrees)


def _shared_model(training: Training) -> list[torch.Tensor]:
    model = training.open().shared()
    if not model:
        raise Error(f"common_model: this run of {training.spec} has no shared model: omit shared=")
    return model


def _average_model(training: Training) -> list[torch.Tensor]:
    engine = training.open()
    if training.reads.common.needs_averages():
        return training.reads.common.read_average()
    if engine.traits.asynchronous or training.context.settings.sites:
        raise Error(
            "common_model: sites and asynchronous workers are at different steps: "
            "pass shared=True, or use the model after the last step"
        )
    return training.average.of_this_moment(engine, training.steps)
