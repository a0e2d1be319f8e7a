"""Reports the script's saves, loads and modes to reads/, which explains them."""

from __future__ import annotations

import contextlib
import functools
import sys
import warnings
from typing import Any, Callable, Iterator, Mapping

import torch
from torch import Tensor
from torch.nn import Module
from torch.optim.swa_utils import AveragedModel

from ... import _patches
from .. import _session
from ..model._inputs import may_be_compiling, never_traced
from ..model._sharded import local, reshard
from ..model._tensors import can_hash, floats_of
from ..reads._watch import Watch

_DEPTH = 6  # Without a limit, a container that holds itself would never end.
_SAVES = (
    "torch.save",
    "torch.save_file",  # of safetensors
    "numpy.save",
    "numpy.savez",
    "numpy.savez_compressed",
    "jit.save",
    "RecursiveScriptModule.save",
    "ScriptModule.save",
    "onnx.export",
    "export.save",
)


def _watch() -> Watch:
    return _session.current().trainings.watch


def _is_instance(value: Any, module: str, name: str) -> bool:
    """A value cannot be of a class whose module is missing."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _tensors_in(value: Any, depth: int = _DEPTH) -> Iterator[Tensor]:
    """Yield the floating-point tensors that a save stores, but none of an optimizer's state."""
    if isinstance(value, Module):
        yield from floats_of(value)
    elif isinstance(value, Tensor):
        if can_hash(value) and value.is_floating_point():
            yield local(value)
    elif torch.is_storage(value):  # pickle saves each tensor's storage by torch.save().
        memory = getattr(value, "_untyped_storage", value)  # The typed one would warn.
        addresses = range(memory.data_ptr(), memory.data_ptr() + memory.nbytes())
        known = (each for reads in _watch().watching() for each in reads.common.known())
        yield from (each for each in known if each.data_ptr() in addresses)
    elif _is_instance(value, "numpy", "ndarray"):
        if value.dtype in ("f2", "f4") and value.flags.carray:
            yield torch.from_numpy(value)
    elif depth > 0:
        if not isinstance(value, (dict, list, tuple)):
            value = getattr(value, "__dict__", {})  # as of a dataclass or an ExportedProgram
        if isinstance(value, Mapping):
            value = [] if "param_groups" in value else value.values()
        for part in value:
            yield from _tensors_in(part, depth - 1)


def _save(original: Callable, /, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    with contextlib.ExitStack() as stack:
        for reads in watch.watching():
            stack.enter_context(reads.reading(list(_tensors_in([arguments, named]))))
        if watch.watching():  # An export makes passes of its own.
            stack.enter_context(watch.unwatched())
        return original(*arguments, **named)


def _state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    watch.note_use(module)
    readers = [reads for reads in watch.watching() if not reads.updates_follower(module)]
    if readers:
        reshard(module)  # FSDP2 does that too, but later.
    with contextlib.ExitStack() as stack:
        hand_outs = [stack.enter_context(reads.reading(floats_of(module))) for reads in readers]
        with watch.unwatched():
            state = original(module, *arguments, **named)
        for hand_out in hand_outs:
            hand_out(state)
    return state


def _load_state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
    watch = _watch()
    watch.note_use(module)
    with contextlib.ExitStack() as stack:
        for reads in watch.concerned(module):
            stack.enter_context(reads.loading(module, may_be_backup=reads in watch.watching()))
        return original(module, *arguments, **named)


def _set_state(original: Callable, module: Module, state: dict) -> None:
    """deepcopy() calls this."""
    original(module, state)
    _watch().note_use(module)
    for reads in _watch().watching():
        reads.on_copy(module)


def _train(original: Callable, module: Module, mode: bool = True) -> Module:
    """Module.eval() calls this with the mode False."""
    watch = _watch()
    if not mode:
        watch.note_eval(module)
    with watch.unwatched():
        result: Module = original(module, mode)
    # A layer's train() may undo what its eval() has computed from the replaced weights.
    for reads in watch.watching() if mode else ():
        reads.on_train(module)
    return result


def _update_average(original: Callable, averaged: AveragedModel, model: Module) -> None:
    _watch().note_use(averaged.module)
    with contextlib.ExitStack() as stack:
        for reads in _watch().watching(model):
            if not reads.is_on_all_workers(averaged.module):
                stack.enter_context(reads.reading(floats_of(model)))
        original(averaged, model)


def _switch_gradients(original: Callable, *arguments: Any, **named: Any) -> Any:
    """no_grad() calls set_grad_enabled() at both of its ends."""
    if _session.current().trainings.is_busy or may_be_compiling():
        return original(*arguments, **named)
    were_enabled = torch.is_grad_enabled()
    result = original(*arguments, **named)
    if torch.is_grad_enabled() != were_enabled:
        _watch().note_switch_of_gradients()
    return result


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches that any method with differing models needs. Further calls do nothing."""
    for label in filter(_patches.is_present, _SAVES):
        _patches.around(label, _save)
    _patches.around("Module.state_dict", _state_dict)
    _patches.around("Module.load_state_dict", _load_state_dict)
    _patches.around("Module.__setstate__", _set_state)
    _patches.around("Module.train", _train)
    _patches.around("AveragedModel.update_parameters", _update_average)
    # torch means the hooks of the Watch, which may run twice.
    warnings.filterwarnings("ignore", "Using `torch.compile.module.` when there are global hooks")
    switch = never_traced(_switch_gradients)
    _patches.around("set_grad_enabled.__init__", switch)
    _patches.around("set_grad_enabled.__exit__", switch)
    _patches.around("inference_mode.__enter__", switch)
    _patches.around("inference_mode.__exit__", switch)
