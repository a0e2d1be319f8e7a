"""Gives the script's passes the weights that its worker predicts, as for predict=local.

The model holds the prediction from the first forward pass in training mode until step(). The common
weights are meanwhile in the prediction's vector, where checks/_outputs.py finds them for saves and
evaluations. A gradient that was computed at any other time is an error.

The library predicts by a trial update (algos/prediction.h). A script would notice that second call
of its optimizer, through hooks and counters, so the formula of SGD replaces those acts here.
"""

from __future__ import annotations

import weakref
from typing import Any, Sequence

import torch
from torch import Tensor
from torch.nn import Module

from ... import Error
from ..._bindings._turns import ACT_UPDATE, GRADIENT, MOMENTUM, Act
from ..._patches import private
from ..context._readings import Readings
from ..model._inputs import may_be_compiling
from ..model._probe import Probe
from ..model._replica import Replica
from ..model._sharded import is_sharded
from ._vectors import Vectors

_COPIES_BEFORE_TRIAL = 2  # of the weights and of the momentum; one more copy follows the trial
_CLIP_EPSILON = 1e-6  # as in clip_grad_norm_()


def _sgd_direction(group: dict, weights: Tensor, gradient: Tensor, buffer: Tensor | None) -> Tensor:
    """Return what torch.optim.SGD would multiply by the learning rate."""
    if group.get("maximize", False):
        gradient = -gradient
    gradient = gradient + group["weight_decay"] * weights
    momentum = group["momentum"]
    if momentum == 0:
        return gradient
    velocity = gradient
    if buffer is not None:
        velocity = momentum * buffer.float() + (1 - group["dampening"]) * gradient
    return gradient + momentum * velocity if group["nesterov"] else velocity


class Prediction:
    """The predicted weights of one replica. It watches all forward passes until close()."""

    def __init__(self, replica: Replica, vectors: Vectors, facts: Any, readings: Readings) -> None:
        self._name = facts.method
        if any(map(is_sharded, replica.trained)):
            raise Error(f"{self._name}: FSDP's weights cannot be predicted: remove predict=")
        self._replica = replica
        self._vectors = vectors
        self._readings = readings
        self._vector = facts.pass_vector
        self._is_in_pass = False  # A forward pass has begun since the last step.
        self._is_in_model = False
        self._versions: list[int] = []  # of the parameters, when they got the prediction
        # A write to a parameter's `data` changes no version, so a sample is compared too.
        self._probe = Probe(replica.trained)
        self._sample: Tensor | None = None
        self._sample_has_changed: Tensor | None = None  # a truth value on the device
        self._has_missed_gradient = False
        self._script_has_written = False
        self._is_trained: weakref.WeakKeyDictionary[Module, bool] = weakref.WeakKeyDictionary()
        # A hook on the model itself would be copied and pickled with it.
        watch_modules = torch.nn.modules.module.register_module_forward_pre_hook
        self._hooks = [watch_modules(self._before_forward)]
        for parameter in replica.trained:
            if parameter.requires_grad:
                self._hooks.append(parameter.register_hook(self._on_gradient))

    def close(self) -> None:
        self.suspend()
        self._is_in_pass = False
        while self._hooks:
            self._hooks.pop().remove()

    # ---- the model's weights ----

    def _before_forward(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or self._is_in_model:
            return
        if not module.training or not torch.is_grad_enabled():
            return
        if module not in self._is_trained:
            self._is_trained[module] = any(map(self._replica.has, module.parameters()))
        if self._is_trained[module]:
            self._is_in_pass = True
            self._has_missed_gradient = False  # That was an evaluation's.
            self.resume()

    def _on_gradient(self, gradient: Tensor) -> None:
        if not self._is_in_model and self._vectors.exists(self._vector):
            self._has_missed_gradient = True

    def _swap(self) -> None:
        """Autograd does not see a write to `data`, so a pass can be suspended."""
        parts = self._vectors.parts(self._vector)
        for parameter, part, version in zip(self._replica.trained, parts, self._versions):
            held = parameter.detach().clone()
            if private(parameter, "_version") == version:
                parameter.data.copy_(part)
            else:  # The script's own values stay, such as those of a checkpoint.
                self._script_has_written = True
            part.copy_(held)
        self._is_in_model = not self._is_in_model

    def resume(self) -> None:
        """Put the prediction into the model, if a pass is under way."""
        if self._is_in_pass and not self._is_in_model and self._vectors.exists(self._vector):
            self._versions = [private(each, "_version") for each in self._replica.trained]
            self._swap()
            self._sample = self._sampled_bits()

    def suspend(self) -> None:
        """Put the common weights into the model."""
        if not self._is_in_model:
            return
        has_changed = (self._sampled_bits() != self._sample).any()
        if self._sample_has_changed is not None:
            has_changed |= self._sample_has_changed
        self._sample_has_changed = has_changed
        self._swap()

    def _sampled_bits(self) -> Tensor:
        """As an integer, a NaN equals itself."""
        return self._probe.read().view(torch.int32)

    def displaced_weights(self) -> list[Tensor] | None:
        """Return the common weights if the model does not hold them."""
        return self._vectors.read(self._vector) if self._is_in_model else None

    def drop_pass(self) -> None:
        """Forget the current pass, because a checkpoint is loaded."""
        self.suspend()
        self._is_in_pass = False
        self._has_missed_gradient = False
        self._script_has_written = False
        self._sample_has_changed = None

    def end_pass(self) -> None:
        self.suspend()
        self._is_in_pass = False
        if self._has_missed_gradient:
            raise Error(
                f"{self._name}: the gradient was not computed at the predicted weights: "
                "call the model as model(inputs), after model.train()"
            )
        self._check_unchanged(self._script_has_written)
        if self._sample_has_changed is not None:  # On a GPU, a later step gets the answer.
            self._readings.read(self._sample_has_changed, self._check_unchanged)
            self._sample_has_changed = None

    def _check_unchanged(self, has_changed: bool) -> None:
        if has_changed:
            raise Error(
                f"{self._name}: the script changes its weights between the forward pass and "
                "step(), while they are a prediction: remove predict="
            )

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

    def _clip_factor(self) -> Tensor | float:
        gradients = [each.grad for each in self._replica.trained if each.grad is not None]
        if not self._replica.clip or not gradients:
            return 1.0
        norm = torch.stack([each.float().norm() for each in gradients]).norm()
        return (self._replica.clip / (norm + _CLIP_EPSILON)).clamp(max=1)

    @torch.no_grad()
    def predict(self) -> None:
        """Compute where the optimizer would move the weights with the script's gradients."""
        optimizer = self._replica.optimizer
        groups = {id(p): group for group in optimizer.param_groups for p in group["params"]}
        clip_factor = self._clip_factor()
        for parameter, part in zip(self._replica.trained, self._vectors.parts(self._vector)):
            weights = parameter.float()
            if parameter.grad is not None:
                group = groups[id(parameter)]
                gradient = clip_factor * parameter.grad.float()
                buffer = optimizer.state.get(parameter, {}).get("momentum_buffer")
                weights = weights - group["lr"] * _sgd_direction(group, weights, gradient, buffer)
            part.copy_(weights)
