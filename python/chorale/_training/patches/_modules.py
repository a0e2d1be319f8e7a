"""Reports the script's saves and evaluations to checks/_outputs.py, which explains them."""

from __future__ import annotations

import contextlib
import functools
import warnings
from typing import Any, Callable

import torch
from torch.nn import Module
from torch.optim.swa_utils import AveragedModel

from ... import _patches
from .. import _session
from ..checks._output_watch import OutputWatch
from ..model._inputs import is_within_pass, may_be_compiling, never_traced

_DEPTH = 6  # Without a limit, a container that holds itself would never end.


def _watch() -> OutputWatch:
    return _session.current().trainings.output_watch


def _saved_parts(value: Any, depth: int = _DEPTH) -> list[Any]:
    """Return the contents of containers, but nothing of an optimizer's state."""
    if isinstance(value, dict):
        value = [] if "param_groups" in value else list(value.values())
    if not isinstance(value, (list, tuple)) or depth == 0:
        return [value]
    return [part for each in value for part in _saved_parts(each, depth - 1)]


def _state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    watch.note_use(module)
    readers = [outputs for outputs in watch.watching() if not outputs.updates_averages()]
    with contextlib.ExitStack() as stack:
        for outputs in readers:
            stack.enter_context(outputs.reading([module]))
        with watch.unwatched():
            state = original(module, *arguments, **named)
        for outputs in readers:
            outputs.hand_out(state)
    return state


def _save(original: Callable, *arguments: Any, **named: Any) -> Any:
    with contextlib.ExitStack() as stack:
        for outputs in _watch().watching():
            stack.enter_context(outputs.reading(_saved_parts([arguments, named])))
        return original(*arguments, **named)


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
        watch.note_eval(module)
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
                stack.enter_context(outputs.reading([model]))
        original(averaged, model)


def _switch_gradients(original: Callable, *arguments: Any, **named: Any) -> Any:
    """no_grad() calls set_grad_enabled() at both of its ends."""
    session = _session.current()
    if session.trainings.is_busy or may_be_compiling():
        return original(*arguments, **named)
    were_enabled = torch.is_grad_enabled()
    result = original(*arguments, **named)
    reads_other_model = session.models_can_differ and not session.context.settings.reads_own_model()
    has_switched = torch.is_grad_enabled() != were_enabled
    # A block within a pass, as for a momentum encoder, belongs to that pass.
    if reads_other_model and has_switched and _watch().is_stepper() and not is_within_pass():
        _watch().note_switch_of_gradients()
    return result


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches that any method with differing models needs. Further calls do nothing."""
    _patches.around("Module.state_dict", _state_dict)
    _patches.around("torch.save", _save)
    if _patches.is_present("torch.save_file"):  # safetensors is installed.
        _patches.around("torch.save_file", _save)
    _patches.around("Module.load_state_dict", _load_state_dict)
    _patches.around("Module.__setstate__", _set_state)
    _patches.around("Module.train", _train)
    _patches.around("AveragedModel.update_parameters", _update_average)
    # torch means the hooks of OutputWatch, which may run twice.
    warnings.filterwarnings("ignore", "Using `torch.compile.module.` when there are global hooks")
    switch = never_traced(_switch_gradients)
    _patches.around("set_grad_enabled.__init__", switch)
    _patches.around("set_grad_enabled.__exit__", switch)
    _patches.around("inference_mode.__enter__", switch)
    _patches.around("inference_mode.__exit__", switch)
