"""Reports the script's saves and evaluations to checks/_outputs.py, which explains them."""

from __future__ import annotations

import contextlib
import functools
import sys
import traceback
from typing import Any, Callable

from torch.nn import Module
from torch.optim.swa_utils import AveragedModel

from ... import _patches
from .. import _session
from ..checks._outputs import OutputWatch
from ..model._tensors import leaves


def _watch() -> OutputWatch:
    return _session.current().trainings.output_watch


def _updater() -> Any:
    """Return the code of the script's calling function if its name suits an EMA's update."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if not frame.f_globals.get("__name__", "").startswith(("chorale.", "torch.")):
            return frame.f_code if "update" in frame.f_code.co_name else None
    return None


def _state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    with watch.unwatched():
        state = original(module, *arguments, **named)
    for outputs in watch.watching():
        watch.note_use(module)
        outputs.on_state_dict(state, _updater())
    return state


def _save(original: Callable, obj: Any, *arguments: Any, **named: Any) -> Any:
    tensors: list[Any] = []
    for part in leaves(obj):
        tensors += part.parameters() if isinstance(part, Module) else [part]
    with contextlib.ExitStack() as stack:
        for outputs in _watch().watching():
            stack.enter_context(outputs.reading(tensors))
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
            if not outputs.is_on_all_workers(averaged):
                stack.enter_context(outputs.reading(model.parameters()))
        original(averaged, model)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches that any method with differing models needs. Further calls do nothing."""
    _patches.around("Module.state_dict", _state_dict)
    _patches.around("torch.save", _save)
    _patches.around("Module.load_state_dict", _load_state_dict)
    _patches.around("Module.__setstate__", _set_state)
    _patches.around("Module.train", _train)
    _patches.around("AveragedModel.update_parameters", _update_average)
