"""Gives the script's passes the weights that its worker predicts, as for predict=local.

The model holds the prediction from the first forward pass in training mode until step(). The common
weights are meanwhile in the prediction's vector, until reads/ needs them for saves and evaluations.
A gradient that was computed at any other time is an error, and so is a change of the predicted
weights. If the user has not asked for the prediction, the run instead goes on without it. A CUDA
graph of the passes is always an error.

The library predicts by a trial update (algos/prediction.h). A script would notice that second call
of its optimizer, through hooks and counters, so the formula of SGD replaces those acts here.
"""

from __future__ import annotations

import functools
import weakref
from typing import Any, Sequence

import torch
from torch import Tensor
from torch.nn import Module

from ... import Error
from ..._bindings._turns import ACT_UPDATE, GRADIENT, MOMENTUM, Act
from ..._patches import private
from ..context._context import Context
from ..model._inputs import is_capturing, may_be_compiling
from ..model._probe import Changes, Probe
from ..model._replica import Replica, assign
from ._vectors import Vectors

_COPIES_BEFORE_TRIAL = 2  # of the weights and of the momentum; one more copy follows the trial
_TRIAL_PASSES = 2  # The first pass may precede the engine.
_CLIP_EPSILON = 1e-6  # as in clip_grad_norm_()
_IN_GRAPH = "a CUDA graph of the passes cannot use the predicted weights: pass predict=none"
_HAS_LIST_COPY = hasattr(torch, "_foreach_copy_")  # from torch 2.1 on, like a tensor as a factor


def can_predict(replica: Replica) -> bool:
    """A subclass of SGD may have another formula."""
    is_sgd = type(replica.optimizer) is torch.optim.SGD
    return is_sgd and not replica.has_shards


def _copy(targets: list[Tensor], sources: list[Tensor]) -> None:
    if not targets or targets[0].device != sources[0].device:
        assign(targets, sources)
    elif _HAS_LIST_COPY:
        torch._foreach_copy_(targets, sources)
    else:
        torch._foreach_zero_(targets)
        torch._foreach_add_(targets, sources)


def _sgd_updates(
    group: dict, weights: list[Tensor], gradients: list[Tensor], buffers: list[Tensor]
) -> Sequence[Tensor]:
    """Return what torch.optim.SGD would subtract. Either all weights have `buffers` or none."""
    updates = torch._foreach_mul(weights, group["weight_decay"])
    torch._foreach_add_(updates, gradients, alpha=-1 if group.get("maximize", False) else 1)
    momentum = group["momentum"]
    velocities = updates
    if momentum != 0 and buffers:
        velocities = torch._foreach_mul(buffers, momentum)
        torch._foreach_add_(velocities, torch._foreach_mul(updates, 1 - group["dampening"]))
    if group["nesterov"]:
        torch._foreach_add_(updates, torch._foreach_mul(velocities, momentum))
    else:
        updates = velocities
    torch._foreach_mul_(updates, float(group["lr"]))
    return updates


class Prediction:
    """The predicted weights of one replica. It watches all forward passes until close()."""

    def __init__(
        self, context: Context, replica: Replica, vectors: Vectors, facts: Any, is_default: bool
    ) -> None:
        self._facts = facts
        if replica.has_shards:
            raise Error(f"{self._name}: FSDP's weights cannot be predicted: remove predict=")
        self._replica = replica
        self._vectors = vectors
        self._context = context
        self._is_default = is_default
        self._passes = 0
        self._has_given_up = False
        self._is_in_pass = False  # A forward pass has begun since the last step.
        self.is_in_model = False
        self._versions: list[int] = []  # of the parameters, when they got the prediction
        self._edits = Changes(Probe(replica.trained).read)  # A write to `data` has no version.
        self._has_missed_gradient = False
        # The parameters that the script has written in this pass, with their common weights.
        self._overwritten: list[tuple[Tensor, Tensor]] = []
        self._is_trained: weakref.WeakKeyDictionary[Module, bool] = weakref.WeakKeyDictionary()
        # A hook on the model itself would be copied and pickled with it.
        watch_modules = torch.nn.modules.module.register_module_forward_pre_hook
        self._hooks = [watch_modules(self._before_forward)]
        for parameter in replica.trained:
            if parameter.requires_grad:
                self._hooks.append(parameter.register_hook(self._on_gradient))

    @property
    def _name(self) -> str:
        return str(self._facts.method)

    @property
    def _vector(self) -> int:
        return int(self._facts.pass_vector)

    def close(self) -> None:
        self.suspend()
        self._is_in_pass = False
        while self._hooks:
            self._hooks.pop().remove()

    # ---- the model's weights ----

    def _before_forward(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or self.is_in_model or self._has_given_up:
            return
        if not module.training or not torch.is_grad_enabled():
            return
        if module not in self._is_trained:
            self._is_trained[module] = any(map(self._replica.has, module.parameters()))
        if not self._is_trained[module]:
            return
        if is_capturing():  # Each replay would repeat the swap, without this object's knowledge.
            raise Error(f"{self._name}: {_IN_GRAPH}")
        self._is_in_pass = True
        self._has_missed_gradient = False  # That was an evaluation's.
        self.resume()

    def _on_gradient(self, gradient: Tensor) -> None:
        if not self.is_in_model and self._vectors.exists(self._vector):
            self._has_missed_gradient = True

    def _swap(self) -> None:
        """Autograd does not see a write to `data`, so a pass can be suspended."""
        parts = self._vectors.parts(self._vector)
        values = [parameter.data for parameter in self._replica.trained]
        held = list(torch._foreach_mul(values, 1))
        targets, sources = [], []
        for parameter, part, version in zip(self._replica.trained, parts, self._versions):
            if private(parameter, "_version") == version:
                targets.append(parameter.data)
                sources.append(part)
            else:  # The script's own values stay, such as those of a checkpoint.
                self._overwritten.append((parameter.data, part.clone()))
        _copy(targets, sources)
        _copy(list(parts), held)
        self.is_in_model = not self.is_in_model

    def resume(self) -> None:
        """Put the prediction into the model, if a pass is under way."""
        if self._is_in_pass and not self.is_in_model and self._vectors.exists(self._vector):
            self._versions = [private(each, "_version") for each in self._replica.trained]
            self._swap()
            self._edits.remember()

    def suspend(self) -> None:
        """Put the common weights into the model."""
        if self.is_in_model:
            self._edits.compare()
            self._swap()

    def drop_pass(self) -> None:
        """Forget the current pass, because a checkpoint is loaded."""
        self.suspend()
        self._is_in_pass = False
        self._has_missed_gradient = False
        self._overwritten = []
        self._edits.found = None

    def end_pass(self, has_graph: bool) -> None:
        """The script `has_graph` if it has captured a pass, perhaps before this object existed."""
        self.suspend()
        # The replay of a CUDA graph calls no hook. Nor does a pass that precedes the engine.
        if not self._is_in_pass and self._passes > 0:
            if has_graph:
                raise Error(f"{self._name}: {_IN_GRAPH}")
            for parameter in self._replica.trained:
                if parameter.grad is not None:
                    self._on_gradient(parameter.grad)
        self._is_in_pass = False
        self._passes += 1
        missed = "the gradient was not computed at the predicted weights"
        self._judge(self._is_default, missed, self._has_missed_gradient)
        # Giving up loses this one change, which is harmless only if each pass makes it.
        judge = functools.partial(self._judge, self._is_default and self._passes <= _TRIAL_PASSES)
        change = "the script changes its weights between the forward pass and step()"
        judge(change, bool(self._overwritten))
        while self._overwritten:  # Each worker has changed its own prediction.
            value, common = self._overwritten.pop()
            value.copy_(common)
        if self._edits.found is not None:  # On a GPU, a later step gets the answer.
            self._context.readings.read(self._edits.found, functools.partial(judge, change))
            self._edits.found = None

    def _judge(self, may_give_up: bool, cause: str, has_happened: bool) -> None:
        if not has_happened or self._has_given_up:
            return
        if not may_give_up:
            raise Error(
                f"{self._name}: {cause}: call model(inputs) after model.train(), and leave the "
                "weights alone until step(), or pass predict=none"
            )
        self._has_given_up = True
        self._context.warn(f"{self._name}: {cause}, so the run goes on as with predict=none")

    # ---- predicting ----

    def replaced_acts(self, acts: Sequence[Act]) -> range:
        """Return the indices of the acts for which predict() stands."""
        for index, act in enumerate(acts):
            is_trial = act.kind == ACT_UPDATE and act.vector == self._vector
            if not is_trial:
                continue
            restores_momentum = index + 1 < len(acts) and acts[index + 1].vector == MOMENTUM
            if act.reads == [GRADIENT] and restores_momentum:
                return range(index - _COPIES_BEFORE_TRIAL, index + 2)
        return range(0)

    def _clip_factor(self) -> Tensor | None:
        gradients = [each.grad.float() for each in self._replica.trained if each.grad is not None]
        if not self._replica.clip or not gradients:
            return None
        norm = torch.stack(torch._foreach_norm(gradients)).norm()
        return (self._replica.clip / (norm + _CLIP_EPSILON)).clamp(max=1)

    @torch.no_grad()
    def predict(self) -> None:
        """Compute where the optimizer would move the weights with the script's gradients."""
        trained = self._replica.trained
        optimizer = self._replica.optimizer
        predicted = {id(parameter): parameter.float() for parameter in trained}
        factor = self._clip_factor()
        # A launched script may have replaced its optimizer.
        predicts = isinstance(optimizer, torch.optim.SGD) and not self._has_given_up
        for group in optimizer.param_groups if predicts else ():
            learning = [p for p in group["params"] if id(p) in predicted and p.grad is not None]
            buffers = {id(p): optimizer.state.get(p, {}).get("momentum_buffer") for p in learning}
            new = [p for p in learning if buffers[id(p)] is None]
            known = [p for p in learning if buffers[id(p)] is not None]
            for parameters in filter(None, (new, known)):
                weights = [predicted[id(p)] for p in parameters]
                gradients = [p.grad.float() for p in parameters]
                if factor is not None:
                    factors = factor if _HAS_LIST_COPY else [factor] * len(gradients)
                    gradients = list(torch._foreach_mul(gradients, factors))
                moments = [buffers[id(p)].float() for p in known] if parameters is known else []
                moved = torch._foreach_sub(
                    weights, _sgd_updates(group, weights, gradients, moments)
                )
                predicted.update(zip(map(id, parameters), moved))
        _copy(list(self._vectors.parts(self._vector)), list(predicted.values()))
