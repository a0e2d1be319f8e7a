"""Reports the script's saves and evaluations to checks/_outputs.py, which explains them."""

from __future__ import annotations

import contextlib
import functools
import threading
from typing import Any, Callable

import torch
from torch.nn import Module
from torch.optim.swa_utils import AveragedModel

from ... import _patches
from .. import _session
from ..checks._output_watch import OutputWatch
from ..model._inputs import may_be_compiling, never_traced, script_frames


def _watch() -> OutputWatch:
    return _session.current().trainings.output_watch


def _updater() -> Any:
    """Return the script's calling line if it may be the update of a moving average."""
    for frame in script_frames():
        may_update = "update" in frame.f_code.co_name or not torch.is_grad_enabled()
        return (frame.f_code, frame.f_lineno) if may_update else None
    return None


def _state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    with watch.unwatched():
        state = original(module, *arguments, **named)
    for outputs in watch.watching():
        watch.note_use(module)
        outputs.on_state_dict(module, state, _updater())
    return state


def _save(original: Callable, obj: Any, *arguments: Any, **named: Any) -> Any:
    with contextlib.ExitStack() as stack:
        for outputs in _watch().watching():
            stack.enter_context(outputs.reading(obj))
        return original(obj, *arguments, **named)


def _load_state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    _watch().note_use(module)
    with contextlib.ExitStack() as stack:
        for outputs in _watch().watching():
            stack.enter_context(outputs.loading(module))
        return original(module, *arguments, **named)


def _set_state(original: Callable, module: Module, state: dict) -> None:
    """deepcopy() calls this."""
    original(module, state)
    _watch().note_use(module)
    for outputs in _watch().watching():
        outputs.on_copy(module)


def _train(original: Callable, module: Module, mode: bool = True) -> Module:
    """Module.eval() calls this with the mode False."""
    watch = _watch()
    if not mode:
        watch.note_use(module)
        watch.has_called_eval = True
        for outputs in watch.watching():
            outputs.on_eval(module)
    with watch.unwatched():
        result: Module = original(module, mode)
    if mode:  # A layer's train() may undo what its eval() has computed from the replaced weights.
        for outputs in watch.watching():
            outputs.on_train(module)
    return result


def _update_average(original: Callable, averaged: AveragedModel, model: Module) -> None:
    _watch().note_use(averaged.module)
    with contextlib.ExitStack() as stack:
        for outputs in _watch().watching():
            if not outputs.is_on_all_workers(averaged.module):
                stack.enter_context(outputs.reading(model))
        original(averaged, model)


def _switch_gradients(original: Callable, *arguments: Any, **named: Any) -> Any:
    """no_grad() calls set_grad_enabled() at both of its ends."""
    were_enabled = torch.is_grad_enabled()
    result = original(*arguments, **named)
    session = _session.current()
    is_script = (
        not session.trainings.is_busy and threading.current_thread() is threading.main_thread()
    )
    if torch.is_grad_enabled() == were_enabled or not is_script or may_be_compiling():
        return result
    if not were_enabled:
        _watch().end_block()
    elif session.models_can_differ and not session.context.settings.reads_own_model():
        _watch().begin_block()
    return result


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches that any method with differing models needs. Further calls do nothing."""
    _patches.around("Module.state_dict", _state_dict)
    _patches.around("torch.save", _save)
    _patches.around("Module.load_state_dict", _load_state_dict)
    _patches.around("Module.__setstate__", _set_state)
    _patches.around("Module.train", _train)
    _patches.around("AveragedModel.update_parameters", _update_average)
    switch = never_traced(_switch_gradients)
    _patches.around("set_grad_enabled.__init__", switch)
    _patches.around("set_grad_enabled.__exit__", switch)
    _patches.around("inference_mode.__enter__", switch)
    _patches.around("inference_mode.__exit__", switch)
