"""Passes a script's reads to the Outputs of its trainings, and finds its passes without gradients.

Without eval(), a pass under no_grad() can be an evaluation, which needs the common model. It can
also be a part of a step, such as a teacher's pass or a rollout, which must keep the worker's own.

- A block that stands after the optimizer's step() in the script is an evaluation.
- Any other block runs once with the own model, and _tracing.py observes it. It is an evaluation
  from then on if the script has only scored its output. A wrong first score stops the run.
"""

from __future__ import annotations

import contextlib
import os
import threading
import weakref
from types import CodeType
from typing import Any, Iterator, Tuple

import torch
from torch import Tensor
from torch.nn import Module
from torch.nn.modules.module import register_module_forward_hook, register_module_forward_pre_hook

from ... import Error
from ...results.training.scored_models import AVERAGE, OWN, SHARED
from ..model._inputs import may_be_compiling, script_frames
from ..model._tensors import leaves
from ._outputs import Outputs
from ._tracing import Trace

Place = Tuple[Tuple[CodeType, int], ...]  # the line of each running function, the innermost first


def _place() -> Place:
    return tuple((frame.f_code, frame.f_lineno) for frame in script_frames())


def _precedes(place: Place, step: Place) -> bool:
    """The innermost function decides that leads to both, by different lines."""
    step_lines = dict(reversed(step))
    for code, line in place:
        if step_lines.get(code, line) != line:
            return line < step_lines[code]
    return False


class OutputWatch:
    """The Outputs of all trainings of one session. patches/_modules.py reports to them."""

    def __init__(self) -> None:
        # All workers must read in one order, which is that of the creation.
        self._outputs: weakref.WeakValueDictionary[int, Outputs] = weakref.WeakValueDictionary()
        # The script has copied, loaded or read these modules. The keys are their id().
        self.modules: weakref.WeakValueDictionary[int, Module] = weakref.WeakValueDictionary()
        # It has an element for each open unwatched(). Unlike a counter, a list is safe in threads.
        self._pauses: list[None] = []
        self._pid = os.getpid()
        self.has_called_eval = False  # since the latest step
        self._steps: dict[int, Place] = {}  # where each training has made its latest step
        self._is_evaluation: dict[Place, bool] = {}  # for the blocks that have been traced
        self._traces: dict[Place, Trace] = {}
        self._own_passes: set[Place] = set()  # Those traces began while the workers differed.
        self._block = contextlib.ExitStack()  # It ends with the running block.
        self._place: Place = ()  # of that block
        self._outermost: Module | None = None  # of its running pass
        self._has_read: set[int] = set()  # the id() of its modules so far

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

    def watching(self) -> list[Outputs]:
        """Return the Outputs that must hear of a save or an evaluation at this moment."""
        if self._pauses or self._pid != os.getpid():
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

    def end_step(self, outputs: Outputs) -> None:
        self._steps[id(outputs)] = _place()
        self.has_called_eval = False
        self.judge_traces()
        with self.unwatched():
            outputs.end_step(p for each in self._outputs.values() for p in each.replica.trained)

    # ---- blocks without gradients ----

    def begin_block(self) -> None:
        """The script has turned gradients off."""
        if self._pauses or self._pid != os.getpid():
            return
        self.end_block()
        self._place = _place()
        if self._is_evaluation.get(self._place) is False:
            for outputs in self.watching():
                outputs.take_back_averages()
            return
        self._block.callback(register_module_forward_pre_hook(self._before_pass).remove)
        self._block.callback(register_module_forward_hook(self._after_pass).remove)

    def end_block(self) -> None:
        self._outermost = None
        self._has_read.clear()
        self._block.close()

    def _before_pass(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or self._outermost is not None or torch.is_grad_enabled():
            return
        if threading.current_thread() is not threading.main_thread():
            return
        self._outermost = module
        if id(module) in self._has_read:
            return
        self._has_read.add(id(module))
        place = self._place
        follows_steps = not any(_precedes(place, step) for step in self._steps.values())
        is_announced = self.has_called_eval and not module.training
        if self._is_evaluation.get(place, follows_steps and bool(self._steps)):
            for outputs in self.watching():
                self._block.enter_context(outputs.evaluating(module))
        elif not is_announced:
            self._traces.setdefault(place, Trace())
            if any(outputs.is_own(module) for outputs in self.watching()):
                self._own_passes.add(place)

    def _after_pass(self, module: Module, inputs: Any, output: Any) -> None:
        if may_be_compiling() or module is not self._outermost:
            return
        self._outermost = None
        for each in leaves(output) if self._place in self._traces else ():
            if type(each) is Tensor:
                self._traces[self._place].follow(each, is_score=each.dim() == 0)

    def judge_traces(self) -> None:
        """Call this after each step, and at the end."""
        while self._traces:
            place, trace = self._traces.popitem()
            trace.end()
            self._is_evaluation[place] = trace.only_scores
            if trace.only_scores and place in self._own_passes:
                code, line = place[0]
                raise Error(
                    f"{code.co_filename}:{line}: the script has scored one worker's own model, "
                    "because a pass before step() can belong to the training: "
                    "call eval() before this evaluation, or pass --own-model"
                )
