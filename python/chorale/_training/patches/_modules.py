"""Reports the script's saves and evaluations to checks/_outputs.py, which explains them."""

from __future__ import annotations

import contextlib
import functools
from typing import Any, Callable

from torch.nn import Module
from torch.optim.swa_utils import AveragedModel

from ... import _patches
from .. import _session
from ..checks._outputs import OutputWatch
from ..model._tensors import leaves


def _watch() -> OutputWatch:
    return _session.current().trainings.output_watch


def _state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    watch.note_use(module)
    with watch.unwatched():
        state = original(module, *arguments, **named)
    for outputs in watch.watching():
        outputs.on_save(state, module, may_replace=True)
    return state


def _save(original: Callable, obj: Any, *arguments: Any, **named: Any) -> Any:
    for outputs in _watch().watching():
        parts = leaves(obj)
        outputs.on_save(dict(enumerate(parts)), None, may_replace=False)
        for part in parts:
            if isinstance(part, Module):
                outputs.on_save(dict(part.named_parameters()), part, may_replace=False)
    return original(obj, *arguments, **named)


def _load_state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    watch.note_use(module)
    result = original(module, *arguments, **named)
    for outputs in watch.watching():
        if outputs.after_load is not None:
            outputs.after_load()
    return result


def _train(original: Callable, module: Module, mode: bool = True) -> Module:
    """Module.eval() calls this with the mode False."""
    watch = _watch()
    if not mode:
        watch.note_use(module)
        for outputs in watch.watching():
            outputs.on_eval(module)
    with watch.unwatched():
        result: Module = original(module, mode)
    if mode:  # A layer's train() may undo what its eval() has computed from the replaced weights.
        for outputs in watch.outputs:
            outputs.on_train(module)
    return result


def _update_average(original: Callable, averaged: AveragedModel, model: Module) -> None:
    with contextlib.ExitStack() as stack:
        for outputs in _watch().watching():
            stack.enter_context(outputs.read_by_average(averaged, model))
        original(averaged, model)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches that any method with differing models needs. Further calls do nothing."""
    _patches.around("Module.state_dict", _state_dict)
    _patches.around("torch.save", _save)
    _patches.around("Module.load_state_dict", _load_state_dict)
    _patches.around("Module.train", _train)
    _patches.around("AveragedModel.update_parameters", _update_average)


def _set_attribute(original: Callable, module: Module, name: str, value: Any) -> None:
    """A patch of train() would not do, because Lightning sets the attribute directly."""
    original(module, name, value)
    if name == "training" and value:
        for outputs in _watch().watching():  # Within _train(), there are none.
            outputs.on_train(module)


@functools.lru_cache(maxsize=None)
def install_end_of_evaluation() -> None:
    """Install the patch that gives a worker its own model back. Further calls do nothing."""
    _patches.around("Module.__setattr__", _set_attribute)
