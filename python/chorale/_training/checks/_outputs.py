"""Watches the script save and evaluate while the workers' models differ.

A save is a module's state_dict() or a torch.save(). An evaluation lasts from the model's eval() to
its train(). A script that was written for DDP expects that any worker's model serves for both.

With --shared-model, the script gets the method's shared model:

- state_dict() returns copies of the shared model in place of the worker's own weights.
- eval() puts the shared model into the module, and train() puts the worker's own weights back.

With --average-model, eval() and train() do the same with the average of all workers' parameters and
statistics. A save outside an evaluation keeps the worker's own, because a script may load it again.

Otherwise, and where no replacement is possible, the script gets one warning.
"""

from __future__ import annotations

import contextlib
import weakref
from typing import Any, Callable, Iterator, List, Protocol, Sequence

import torch
from torch import Tensor
from torch.nn import Module, Parameter

from ... import Error
from ...results.scored_models import AVERAGE, OWN, SHARED
from ..context._context import Context
from ..engines._engines import Engine
from ..engines._prediction import Prediction
from ..model._replica import Replica, assign, host_copies
from ..model._sharded import local
from ..model._tensors import sample_one
from ._averages import AverageFinder, is_torch_average

# A script that reads the shared model's state_dict() this often is taken to average that model.
_STEPS_PER_AVERAGED_READ = 2

Keep = Callable[[Sequence[Tensor]], List[Tensor]]


class _Training(Protocol):
    """The part of a Training that its Outputs use."""

    replica: Replica
    spec: str | None
    engine: Engine | None
    steps: int
    began: bool
    finished: bool

    def open(self) -> Engine: ...


def _reshard(module: Module) -> None:
    """Drop the gathered weights that FSDP2 keeps after a pass without backward."""
    for part in module.modules():
        if hasattr(type(part), "reshard"):
            part.reshard()


def _is_dense_tensor(value: Any) -> bool:
    """Only these have an address. Subclasses of Tensor may have no memory of their own."""
    return type(value) in (Tensor, Parameter) and value.layout == torch.strided


class Outputs:
    """The saves and evaluations of one training."""

    def __init__(self, context: Context, watch: OutputWatch, training: _Training) -> None:
        self._context = context
        self._watch = watch
        self._uses_shared_model = context.settings.shared_model
        self._uses_average = context.settings.average_model
        self._replaces = self._uses_shared_model or self._uses_average
        self._training = training
        self.replica = training.replica
        # checkpoints/_resume.py sets this, for a model that the script loads before the next step.
        self.after_load: Callable[[], None] | None = None

        # Under --average-model, the training sets this to the parameters and then the statistics.
        self.average: list[Tensor] | None = None
        self.has_evaluated = False  # The script has called some eval() since the last step.
        self._has_replaced = False  # An evaluation since the last step has had a replacement.

        # During an evaluation this module holds the replacement, and the list has the worker's own.
        self._evaluated: Module | None = None
        self._own_weights: list[Tensor] = []

        self._averages = AverageFinder(training.replica)
        self._last_sample: Tensor | None = None  # some of the weights that the last step left
        self._steps = 0  # in this process
        self._shared_reads = 0  # the calls of state_dict() that returned the shared model
        self._models_have_differed = False
        self._has_ever_evaluated = False
        self._has_warned = False
        watch.outputs.add(self)

    # ---- steps ----

    def begin_step(self) -> None:
        # An average must not change the training, not even through the other model of a GAN.
        concerned = self._watch.outputs if self._uses_average else [self]
        if any(outputs.is_evaluating() for outputs in concerned):
            kind = self._kind_of_replacement()
            raise Error(
                f"--{kind}-model: the script trains in eval mode, so its forward pass used the "
                f"{kind} model: call model.train() after each evaluation"
            )
        self._averages.begin_once(self._watch.used_modules)

    def end_step(self) -> None:
        self._steps += 1
        self.after_load = None
        self.has_evaluated = False
        self._has_replaced = False
        if self._models_differ():
            self._models_have_differed = True
        if self._replaces:
            self._last_sample = self._sample()

    def end_training(self) -> None:
        self.end_evaluation()
        if self._uses_average and self._models_have_differed and not self._has_ever_evaluated:
            self._context.warn(
                "--average-model had no effect, because rank 0 never called eval() during the "
                "training: call model.eval() before each evaluation, and model.train() after it"
            )

    # ---- the models ----

    def models_can_differ(self) -> bool:
        engine = self._training.engine
        return engine is not None and (not engine.exact or engine.prediction is not None)

    @property
    def _prediction(self) -> Prediction | None:
        engine = self._training.engine
        return engine.prediction if engine else None

    def _is_under_way(self) -> bool:
        """An asynchronous run is over before a slow worker has ended its loop."""
        training = self._training
        if training.engine is None or training.finished or training.engine.over:
            return False
        return training.steps > 0 or self._steps > 0

    def _models_differ(self) -> bool:
        engine = self._training.engine
        return engine is not None and self._is_under_way() and not engine.agrees

    def _kind_of_replacement(self) -> str:
        return AVERAGE if self._uses_average else SHARED

    def scored_model(self) -> str:
        """Return the model to which a value belongs that the script logs at this moment."""
        if self._has_replaced:
            return self._kind_of_replacement()
        return OWN if self._models_differ() else AVERAGE

    def _sample(self) -> Tensor:
        return sample_one(local(self.replica.trained[-1]))

    def _script_has_replaced_weights(self) -> bool:
        if self.is_evaluating() or self._last_sample is None:
            return False
        return not torch.equal(self._last_sample, self._sample())

    def shared(self) -> list[Tensor] | None:
        """Return the shared model if that replaces the worker's own at this moment, or None.

        Weights that the script has put into the model itself are not replaced.
        """
        if not self._uses_shared_model or not self._models_differ():
            return None
        if self._script_has_replaced_weights():
            return None
        return self._training.open().shared()

    def replacement(self) -> list[Tensor] | None:
        """Like shared(), for an evaluation. An average also has the statistics."""
        if not self._uses_average:
            return self.shared()
        if not self._is_under_way() or self._script_has_replaced_weights():
            return None
        return self.average

    def _replaced_tensors(self) -> list[Tensor]:
        statistics = self.replica.statistics() if self._uses_average else []
        return self.replica.values + statistics

    def _has_shared_model(self) -> bool:
        """This never opens an engine. That is collective, and a worker may save alone."""
        engine = self._training.engine
        return engine is not None and engine.has_shared_model

    def _averages_shared_model(self, module: Module) -> bool:
        """Return whether a moving average gets its values from the shared model."""
        if not self._uses_shared_model or not self._has_shared_model():
            return False
        reads_regularly = self._steps <= _STEPS_PER_AVERAGED_READ * self._shared_reads
        return is_torch_average(module) or reads_regularly

    def _needs_warning_as_average(self, module: Module) -> bool:
        """Return whether the module is a copy that has followed this worker's own weights."""
        if self._has_warned or not self._models_have_differed:
            return False
        if not self._averages.has_all_shapes(module) or self._averages_shared_model(module):
            return False
        if is_torch_average(module):
            return True
        return self._averages.follows_model(module, self._watch.trained_ids())

    def _cure(self, evaluates_weights: bool) -> str:
        if self._uses_average:
            return "use the trained model itself, between its eval() and train()"
        if evaluates_weights and self._context.record.simulates and not self._uses_shared_model:
            return "use --average-model"
        if self._has_shared_model():
            return "use --shared-model, with state_dict() and eval()"
        if self._context.settings.steps:
            return "use the model after the last step"
        return "use the model after the last step, with --steps=N or finish()"

    def _warn_once(self, action: str, evaluates_weights: bool = False) -> None:
        if self._has_warned:
            return
        self._has_warned = True
        training = self._training
        is_certain = training.engine is None or training.engine.can_compare
        self._context.warn(
            f"after step {training.steps}, the script {action} of one worker, and the workers' "
            f"models {'differ' if is_certain else 'may differ'} under {training.spec}: "
            f"for a common model, {self._cure(evaluates_weights)}"
        )

    # ---- saves ----

    def on_save(self, state: dict[Any, Any], module: Module | None, may_replace: bool) -> None:
        """The script saves the values in `state`, which may come from a `module`.

        With `may_replace`, the script gets this very dictionary, so its weights can be replaced.
        """
        positions = self._find_weights(state)
        shared = None
        if positions and may_replace and self._are_whole(state, positions):
            # An evaluated model holds the replacement already, or else what the script has loaded.
            shared = self.replica.values if self.is_evaluating() else self.shared()
            if self._prediction:
                shared = self._prediction.displaced_weights()
        elif positions and self._prediction:
            self._prediction.suspend()
        if shared:
            self._replace_weights(state, positions, shared)
        elif positions and self._holds_differing_weights():
            self._warn_once("saves or copies the weights")
        if module is not None and self._needs_warning_as_average(module):
            self._warn_once("saves a copy or moving average")

    def _holds_differing_weights(self) -> bool:
        return self._models_differ() and self._training.began and not self.is_evaluating()

    def _find_weights(self, state: dict[Any, Any]) -> dict[Any, int]:
        """Return the keys that have trained weights, each with its position in replica.values."""
        by_address = {value.data_ptr(): index for index, value in enumerate(self.replica.values)}
        positions = {}
        for key, value in state.items():
            tensor = local(value)
            if _is_dense_tensor(tensor) and tensor.data_ptr() in by_address:
                positions[key] = by_address[tensor.data_ptr()]
        return positions

    def _are_whole(self, state: dict[Any, Any], positions: dict[Any, int]) -> bool:
        """A hook of state_dict() may return only a part of a parameter."""
        shapes = self.replica.shapes
        return all(local(state[key]).shape == shapes[index] for key, index in positions.items())

    def _replace_weights(
        self, state: dict[Any, Any], positions: dict[Any, int], shared: list[Tensor]
    ) -> None:
        # Each parameter gets one copy, so tied weights stay tied.
        copies: dict[int, Tensor] = {}
        for key, position in positions.items():
            if position not in copies:
                copies[position] = state[key].detach().clone()
                assign([local(copies[position])], [shared[position]])
            state[key] = copies[position]
        self._shared_reads += 1

    # ---- evaluations ----

    def is_evaluating(self) -> bool:
        """Return whether the model holds a replacement's weights for an evaluation."""
        return self._evaluated is not None

    def on_eval(self, module: Module) -> None:
        """The script is about to put a module into eval mode. It may be any module."""
        self.has_evaluated = True
        self._has_ever_evaluated = True
        self.replace_in(module)

    def replace_in(self, module: Module, keep: Keep = host_copies) -> None:
        """Give a module the replacement's weights until end_evaluation(), if it needs them.

        keep() copies the worker's own weights for that time.
        """
        if self._prediction and self._is_whole_model(module):
            self._prediction.suspend()
        if self._replaces:
            _reshard(module)  # Otherwise FSDP2 would evaluate weights that it has gathered before.
        # After an evaluation, Lightning restores only the modes inside DDP's wrapper.
        was_training = any(part.training for part in module.modules())
        begins_evaluation = was_training and not self.is_evaluating()
        # The statistics differ even when the parameters agree.
        needs_replacement = self._is_under_way() if self.average else self._models_differ()
        if begins_evaluation and needs_replacement and self._is_whole_model(module):
            self._begin_evaluation(module, keep)
        elif self._needs_warning_as_average(module):
            self._warn_once("evaluates a copy or moving average")

    def on_train(self, module: Module) -> None:
        """The script has put a module into training mode. It may be any module."""
        if self._prediction and self._is_whole_model(module):
            self._prediction.resume()
        if module is self._evaluated or module is self.replica.model:
            self.end_evaluation()

    def _is_whole_model(self, module: Module) -> bool:
        """Return whether the module has all parameters of the optimizer, or of one DDP model.

        A script that puts only some layers into eval mode freezes them, and evaluates nothing.
        """
        present = {id(parameter) for parameter in module.parameters()}
        trained = self.replica.trained
        if present.issuperset(id(parameter) for parameter in trained):
            return True
        claims = self._context.claims.covering(trained)
        return any(present.issuperset(claim.parameters) for claim in claims)

    def _begin_evaluation(self, module: Module, keep: Keep) -> None:
        replacement = self.replacement()
        self._has_replaced = bool(replacement)
        if not replacement:
            if self._models_differ():
                self._warn_once("evaluates the weights", evaluates_weights=True)
            return
        self._own_weights = keep(self._replaced_tensors())
        self._evaluated = module
        assign(self._replaced_tensors(), replacement)

    def end_evaluation(self, was_scored: bool = True) -> None:
        """Put the worker's own weights back. Those that the script has replaced meanwhile stay.

        A replacement that only a moving average has read was not scored.
        """
        if self._evaluated is None:
            return
        self._has_replaced = was_scored
        _reshard(self._evaluated)
        replacement = self.average or self._training.open().shared() or []
        for value, own, given in zip(self._replaced_tensors(), self._own_weights, replacement):
            if torch.equal(value, given.to(value)):
                assign([value], [own])
        self._evaluated = None
        self._own_weights = []

    @contextlib.contextmanager
    def own_model(self) -> Iterator[None]:
        """Interrupt any evaluation, so that the model has the worker's own weights."""
        if not self.is_evaluating():
            yield
            return
        evaluated_weights = host_copies(self._replaced_tensors())
        assign(self._replaced_tensors(), self._own_weights)
        yield
        assign(self._replaced_tensors(), evaluated_weights)


class OutputWatch:
    """The Outputs of all trainings of one session. patches/_modules.py reports to them."""

    def __init__(self) -> None:
        self.outputs: weakref.WeakSet[Outputs] = weakref.WeakSet()  # Each adds itself.
        # The script has saved, loaded or evaluated these, perhaps before any training began.
        self.used_modules: weakref.WeakSet[Module] = weakref.WeakSet()
        # It has an element for each open unwatched(). Unlike a counter, a list is safe in threads.
        self._pauses: list[None] = []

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
        if self._pauses:
            return []
        return [outputs for outputs in self.outputs if outputs.models_can_differ()]

    def has_evaluated(self) -> bool:
        return any(outputs.has_evaluated for outputs in self.outputs)

    def scored_model(self) -> str:
        """With several optimizers, the one whose model is least common decides."""
        models = {outputs.scored_model() for outputs in self.outputs}
        return next((model for model in (OWN, SHARED) if model in models), AVERAGE)

    def note_use(self, module: Module) -> None:
        if not self._pauses:
            self.used_modules.add(module)

    def trained_ids(self) -> set[int]:
        """Return the id() of the parameters of all trainings."""
        ids: set[int] = set()
        for outputs in self.outputs:
            ids.update(id(parameter) for parameter in outputs.replica.trained)
        return ids
