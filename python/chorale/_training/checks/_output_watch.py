"""Passes a script's reads to the Outputs of its trainings, with its forward passes."""

from __future__ import annotations

import contextlib
import os
import threading
import weakref
from typing import Any, Iterator

import torch
from torch.nn import Module

from ...results.training.scored_models import AVERAGE, OWN, SHARED
from ..context._context import Context
from ..context._findings import Rule
from ..model._inputs import hook_all_modules, may_be_compiling, script_place
from . import _tracing
from ._outputs import Outputs
from ._passes import Passes
from ._tracing import Source


class OutputWatch:
    """The Outputs of all trainings of one session. patches/_modules.py reports to them."""

    def __init__(self, context: Context) -> None:
        # All workers must read in one order, which is that of the creation.
        self._outputs: weakref.WeakValueDictionary[int, Outputs] = weakref.WeakValueDictionary()
        # The script has copied, loaded or read these modules. The keys are their id().
        self.modules: weakref.WeakValueDictionary[int, Module] = weakref.WeakValueDictionary()
        # It has an element for each open unwatched(). Unlike a counter, a list is safe in threads.
        self._pauses: list[None] = []
        self._stepper = os.getpid(), threading.get_ident()  # Only its reads belong to a step.
        self.has_called_eval = False  # since the latest step
        self._eval_calls: dict[int, int] = {}  # Those calls' keys, by a first parameter's id().
        self._has_stepped = False
        self.passes = Passes(context)
        # Hooks slow each layer, so they last only from a step to the next pass of the training,
        # and during a block without gradients.
        self._hooks = contextlib.ExitStack()
        self._awaits_training = False
        self._is_in_block = False
        self._block = contextlib.ExitStack()  # It ends with the running block.
        self._outermost: Module | None = None  # of the running pass
        self._sources: dict[int, Source | None] = {}  # of the modules' outputs, by their id()

    def add(self, outputs: Outputs) -> None:
        self._outputs[id(outputs)] = outputs

    @contextlib.contextmanager
    def unwatched(self) -> Iterator[None]:
        """Hide saves and evaluations that are not the script's, such as those of submodules."""
        self._pauses.append(None)
        try:
            yield
        finally:
            self._pauses.pop()

    def is_stepper(self) -> bool:
        """A data loader or a thread that writes a checkpoint runs beside the steps."""
        return self._stepper == (os.getpid(), threading.get_ident())

    def watching(self) -> list[Outputs]:
        """Return the Outputs that must hear of a save or an evaluation at this moment."""
        if self._pauses or not self.is_stepper():
            return []
        return [outputs for outputs in self._outputs.values() if outputs.models_can_differ()]

    def has_evaluated(self) -> bool:
        return self.has_called_eval or any(each.scored for each in self._outputs.values())

    def scored_model(self) -> str:
        """With several optimizers, the one whose model is least common decides."""
        models = {outputs.scored_model() for outputs in self._outputs.values()}
        return next((model for model in (OWN, SHARED) if model in models), AVERAGE)

    def note_use(self, module: Module) -> None:
        if not self._pauses:
            self.modules[id(module)] = module

    def note_eval(self, module: Module) -> None:
        """The script is about to put a module into eval mode."""
        self.note_use(module)
        self.has_called_eval = True
        if self._pauses or not self.is_stepper():
            return
        key = self._eval_calls[id(next(module.parameters(), None))] = script_place().key
        for outputs in self.watching():
            outputs.on_eval(module, feeds=key in self.passes.feeding)

    def end_step(self, outputs: Outputs) -> None:
        self._stepper = os.getpid(), threading.get_ident()
        self._has_stepped = True
        self.passes.end_step()
        self.has_called_eval = False
        self._eval_calls.clear()
        _tracing.end()
        for each in self._outputs.values():
            if each.replica.shapes == outputs.replica.shapes:
                each.is_superseded = each is not outputs
        outputs.end_step(p for each in self._outputs.values() for p in each.replica.trained)
        self._awaits_training = any(each.is_apart() for each in self._outputs.values())
        self.note_switch_of_gradients()  # The script may step within a block.

    # ---- forward passes (_passes.py) ----

    def note_switch_of_gradients(self) -> None:
        """The script has begun or ended a block without gradients."""
        self._sources.clear()
        self._block.close()
        self._is_in_block = not torch.is_grad_enabled()
        self._set_hooks()

    def _set_hooks(self) -> None:
        self._outermost = None
        self._hooks.close()
        if self._awaits_training or self._is_in_block:
            self._hooks.callback(hook_all_modules(self._before_pass, precedes_pass=True))
            self._hooks.callback(hook_all_modules(self._after_pass, precedes_pass=False))

    def _before_pass(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or self._outermost is not None or not self.is_stepper():
            return
        # Outside a block, it is autograd that has turned gradients off, as for checkpoint().
        is_scripts = not self._pauses and (self._is_in_block or torch.is_grad_enabled())
        if not is_scripts or next(module.parameters(), None) is None:
            return
        self._outermost = module
        if torch.is_grad_enabled():
            self._sources[id(module)] = self._begin_pass_with_gradients(module)
        elif id(module) not in self._sources:
            self._sources[id(module)] = self._begin_pass_without_gradients(module)

    def _begin_pass_with_gradients(self, module: Module) -> Source | None:
        place = script_place()
        if place.key in self.passes.trained:
            self._awaits_training = False
            self._set_hooks()
        elif any(outputs.has_own_weights(module) for outputs in self.watching()):
            self.passes.note_own(place)
            # The first such pass is usually the training's, whose tensors should stay plain.
            return Source(place, self.passes.note_use_of_own, traces_all=bool(self.passes.trained))
        return None

    def _begin_pass_without_gradients(self, module: Module) -> Source | None:
        place = script_place()
        is_announced = self.has_called_eval and not module.training
        feeds = place.key in self.passes.feeding
        is_evaluation = not feeds and (is_announced or not Rule.COMMON_READS.is_allowed())
        is_traced = not self._has_stepped
        if is_announced:
            self.passes.note_announced(place, self._eval_calls.get(id(next(module.parameters()))))
        for outputs in self.watching():
            is_traced |= self._block.enter_context(outputs.passing(module, place, is_evaluation))
        return Source(place, self.passes.note_use_of_common) if is_traced else None

    def _after_pass(self, module: Module, inputs: Any, output: Any) -> None:
        if may_be_compiling() or module is not self._outermost:
            return
        self._outermost = None
        source = self._sources.get(id(module))
        if source is not None:  # An output can be an object, such as a dataclass.
            _tracing.follow([output, getattr(output, "__dict__", None)], frozenset([source]))
