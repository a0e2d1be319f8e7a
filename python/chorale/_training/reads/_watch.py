"""Tells the Reads of a session's trainings of the script's forward passes."""

from __future__ import annotations

import contextlib
import functools
import os
import threading
import weakref
from typing import Any, Callable, Iterator

import torch
from torch import Tensor
from torch.nn import Module

from ...results.training.scored_models import AVERAGE, OWN, SHARED
from ..model._inputs import hook_all_modules, is_capturing, may_be_compiling
from ..model._replica import optimized
from ..model._sharded import is_sharded
from ..model._tensors import is_in_eval_mode, leaves
from ._reads import Reads
from ._rule import Call

_DEPTH = 5  # of the containers in a pass's output
# By whether the module is in eval mode, and whether gradients are on.
_CALLS = {
    (False, True): None,
    (False, False): Call.WITHOUT_GRADIENTS,
    (True, True): Call.EVAL_WITH_GRADIENTS,
    (True, False): Call.EVAL_WITHOUT_GRADIENTS,
}


class Watch:
    """A pass is an outermost call of a module. patches/_modules.py reports all other reads."""

    def __init__(self) -> None:
        # All workers must read in one order, which is that of the creation.
        self._reads: weakref.WeakValueDictionary[int, Reads] = weakref.WeakValueDictionary()
        # The script has called, copied, loaded or read these modules. The keys are their id().
        self.modules: weakref.WeakValueDictionary[int, Module] = weakref.WeakValueDictionary()
        # A launcher finds a training only at its first step, which then needs the earlier calls.
        self._called: weakref.WeakValueDictionary[tuple[int, Call], Module]
        self._called = weakref.WeakValueDictionary()
        # It has an element for each open unwatched(). Unlike a counter, a list is safe in threads.
        self._pauses: list[None] = []
        self._stepper = os.getpid(), threading.get_ident()  # Only its reads belong to a step.
        self.own_modules: list[Module] = []  # The script is within own_model() of these.
        self.eval_may_precede_own = False  # The script has entered such a block in eval mode.
        self.has_seen_capture = False  # A CUDA graph has recorded a pass with gradients.
        self._has_called_eval = False  # since the latest step
        self._is_in_block = False  # The script has turned gradients off.
        self._outermost: Module | None = None  # of the running pass
        self._on_gradient: list[Callable[[], object]] = []  # for that pass
        self._remove_hook: Callable[[], object] | None = None

    def add(self, reads: Reads) -> None:
        self._reads[id(reads)] = reads

    @contextlib.contextmanager
    def unwatched(self) -> Iterator[None]:
        """Hide reads that are not the script's, such as those of submodules."""
        self._pauses.append(None)
        try:
            yield
        finally:
            self._pauses.pop()

    def _is_scripts(self) -> bool:
        """A data loader or a thread that writes a checkpoint runs beside the steps."""
        return not self._pauses and self._stepper == (os.getpid(), threading.get_ident())

    def concerned(self, module: Module | None = None) -> list[Reads]:
        """Return the trainings of a module. If it has none, it may follow any of them."""
        every = list(self._reads.values()) if self._is_scripts() else []
        if module is not None and len(every) > 1:
            every = [reads for reads in every if reads.layers.has_part(module)] or every
        return [reads for reads in every if reads.models_can_differ()]

    def watching(self, module: Module | None = None) -> list[Reads]:
        """Return those that must hear of a read at this moment."""
        own = [reads for each in self.own_modules for reads in self.concerned(each)]
        return [reads for reads in self.concerned(module) if reads not in own]

    def has_evaluated(self) -> bool:
        return self._has_called_eval or any(each.scored for each in self._reads.values())

    def scored_model(self) -> str:
        """With several optimizers, the one whose model is least common decides."""
        models = {reads.scored_model() for reads in self._reads.values()}
        return next((model for model in (OWN, SHARED) if model in models), AVERAGE)

    def note_use(self, module: Module) -> None:
        if not self._pauses:
            self.modules[id(module)] = module

    def note_eval(self, module: Module) -> None:
        """The script is about to put a module into eval mode."""
        self.note_use(module)
        self._has_called_eval = True
        if self._is_scripts():
            self._note_call(module, Call.EVAL)
        for reads in self.watching(module):
            reads.on_eval(module, self._outermost is not None, self.eval_may_precede_own)

    def end_step(self, reads: Reads) -> None:
        self._stepper = os.getpid(), threading.get_ident()
        self._has_called_eval = False
        every = list(self._reads.values())
        for each in every:
            if each.common.origin and each.replica.shapes == reads.replica.shapes:
                each.common.origin.is_superseded = each is not reads
        reads.end_step(
            (p for each in every for p in optimized(each.replica.optimizer)),
            (reads.layers.kind_of(module, call) for (_, call), module in self._called.items()),
        )
        if self._outermost is not None:  # An exception has ended that pass.
            self.start()

    # ---- passes ----

    def start(self) -> None:
        """Wait for the next pass. A hook on the model itself would be copied and pickled."""
        self.stop()
        self._remove_hook = hook_all_modules(self._before_pass, precedes_pass=True)

    def stop(self) -> None:
        if self._remove_hook is not None:
            self._remove_hook()
        self._remove_hook = None
        self._outermost = None

    def note_switch_of_gradients(self) -> None:
        """A block within a pass, as for a momentum encoder, belongs to that pass."""
        if self._outermost is None and self._is_scripts():
            self._is_in_block = not torch.is_grad_enabled()
            for reads in () if self._is_in_block else self.watching():
                reads.end_block()

    def _before_pass(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or not self._is_scripts() or next(module.parameters(), None) is None:
            return
        self.stop()
        self._remove_hook = hook_all_modules(self._after_pass, precedes_pass=False)
        self._outermost = module
        self._on_gradient = []
        # Any other module may be that of an optimizer which has yet to make its first step.
        first = next(module.parameters())
        if is_sharded(first) or not first.requires_grad:
            self.note_use(module)
        has_gradients = torch.is_grad_enabled()
        self.has_seen_capture |= has_gradients and is_capturing()
        # Outside a block, it is autograd that has turned gradients off, as for checkpoint().
        if not (has_gradients or self._is_in_block) or is_capturing() or torch.jit.is_tracing():
            return
        call = _CALLS[is_in_eval_mode(module), has_gradients]
        functions = [reads.on_pass(module, call) for reads in self.watching(module)]
        self._on_gradient = list(filter(None, functions))
        if call is Call.EVAL_WITH_GRADIENTS:  # Only a backward pass tells it from an evaluation.
            self._on_gradient.append(functools.partial(self._note_call, module, call))
        elif call is not None:
            self._note_call(module, call)

    def _note_call(self, module: Module, call: Call) -> None:
        if not self.own_modules:
            self._called[id(module), call] = module

    def _after_pass(self, module: Module, inputs: Any, output: Any) -> None:
        if may_be_compiling() or module is not self._outermost:
            return
        self.start()
        functions = self._on_gradient

        def on_gradient(*_: Any) -> None:
            for function in functions:
                function()

        # An output can be an object, such as a dataclass or a distribution.
        for part in leaves(output, _DEPTH) if functions else ():
            for each in [part, *leaves(getattr(part, "__dict__", None), _DEPTH)]:
                if isinstance(each, Tensor) and each.grad_fn is not None:
                    each.grad_fn.register_hook(on_gradient)
