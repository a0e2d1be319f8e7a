"""Watches the script save and evaluate while the workers' models differ.

A save is a module's state_dict() or a torch.save(). An evaluation lasts from the model's eval() to
its train(). A script that was written for DDP expects that any worker's model serves for both.

With --shared-model, the script gets the method's shared model:

- state_dict() returns copies of the shared model in place of the worker's own weights.
- eval() puts the shared model into the module, and train() puts the worker's own weights back.

With --average-model, eval() and train() do the same with the average of all workers' parameters and
statistics. A save outside an evaluation keeps the worker's own, because a script may load it again.

Otherwise, and where no replacement is possible, the script gets one warning. A tensor that the
script has changed since the last step is never replaced.

All this infers what the script means. With common_model(), the script says it, and holding() acts.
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
from ..context._findings import listed
from ..engines._engines import Engine
from ..engines._prediction import Prediction
from ..model._fingerprint import Fingerprint
from ..model._replica import Replica, assign, clones, host_copies
from ..model._sharded import local, reshard
from ._averages import AverageFinder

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
        self._scored: str | None = None  # the kind of model that such an evaluation has got

        # During an evaluation this module holds the replacement, and the list has the worker's own.
        self._evaluated: Module | None = None
        self._own_weights: list[Tensor] = []
        self._given: list[Tensor] = []  # the replacement
        self._is_held = False  # The script is within common_model().

        self._averages = AverageFinder(training.replica)
        self._fingerprint: Fingerprint | None = None  # Only an option that replaces needs one.
        self._after_step: Tensor | None = None  # the fingerprint that the last step left
        self._steps = 0  # in this process
        self._shared_reads = 0  # the calls of state_dict() that returned the shared model
        self._models_have_differed = False
        self._has_warned = False
        self._has_warned_of_changes = False
        watch.outputs.add(self)

    # ---- steps ----

    def begin_training(self, engine: Engine) -> None:
        if engine.exact:
            return
        if self._uses_shared_model and not engine.has_shared_model:
            self._context.findings.warn_once(
                "--shared-model",
                f"--shared-model has no effect, because {self._training.spec} has no shared model: "
                "remove the option",
            )
        elif self._replaces:
            self._fingerprint = Fingerprint(self.replica.trained)

    def _check_not_held(self, call: str) -> None:
        if self._is_held:
            raise Error(f"{call}: the script is within common_model(): end that block first")

    def begin_step(self) -> None:
        self._check_not_held("step")
        if not self.models_can_differ():
            return
        # An average must not change the training, not even through the other model of a GAN.
        concerned = self._watch.outputs if self._uses_average else [self]
        if any(outputs.is_evaluating() for outputs in concerned):
            kind = self._kind_of_replacement()
            raise Error(
                f"--{kind}-model: the script trains in eval mode, so its forward pass used the "
                f"{kind} model: call model.train() after each evaluation"
            )
        self._averages.begin_once(self._watch.used_modules)
        self._note_weights_if_common()

    def end_step(self) -> None:
        self._steps += 1
        self.after_load = None
        self.has_evaluated = False
        self._scored = None
        if self._models_differ():
            self._models_have_differed = True
        self._note_weights_if_common()
        if self._fingerprint is not None:
            self._after_step = self._fingerprint.read()

    def note_common_weights(self) -> None:
        if self.models_can_differ():
            self._averages.note_common(self.replica.trained)

    def _note_weights_if_common(self) -> None:
        """A script may change equal weights between steps, as by clamping, and then copy them."""
        if not self._models_differ():
            self.note_common_weights()

    def end_training(self) -> None:
        self._check_not_held("finish")
        self.end_evaluation()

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
        if self._scored:
            return self._scored
        return OWN if self._models_differ() else AVERAGE

    def _with_scripts_changes(self, common: list[Tensor] | None) -> list[Tensor] | None:
        """Return a model in which the tensors that the script has changed are as it left them."""
        if not common or self._fingerprint is None or self._after_step is None:
            return common
        changed = self._fingerprint.changed_since(self._after_step)
        if not changed:
            return common
        trained = self.replica.trained
        kept = {index: p for index, p in enumerate(trained) if id(p) in changed}
        if not self._has_warned_of_changes:
            self._has_warned_of_changes = True
            self._context.warn(
                f"after step {self._training.steps}, the script has changed the weights "
                f"{listed([self.replica.name(p) for p in kept.values()])}, so "
                f"--{self._kind_of_replacement()}-model leaves them as they are on each worker: "
                "to change a common model, do so after the last step, with --steps"
            )
        if len(kept) == len(trained):
            self._has_warned = True
            return None
        merged = list(common)
        for index, parameter in kept.items():
            (merged[index],) = host_copies([local(parameter)])
        return merged

    def shared(self) -> list[Tensor] | None:
        """Return the shared model if that replaces the worker's own at this moment, or None."""
        if not self._uses_shared_model or not self._models_differ():
            return None
        return self._with_scripts_changes(self._training.open().shared())

    def replacement(self) -> list[Tensor] | None:
        """Like shared(), for an evaluation. An average also has the statistics."""
        if self.is_evaluating():
            return self._given
        if not self._uses_average:
            return self.shared()
        return self._with_scripts_changes(self.average) if self._is_under_way() else None

    def _replaced_tensors(self) -> list[Tensor]:
        has_statistics = len(self._given) > len(self.replica.trained)
        return self.replica.values + (self.replica.statistics() if has_statistics else [])

    def _count_effect(self) -> None:
        self._context.tally.effects[f"--{self._kind_of_replacement()}-model"] += 1

    def _note_use_of_equal_models(self) -> None:
        """Right after an outer step, the script gets the shared model without a replacement."""
        if self._training.finished:
            self._watch.has_used_final_model = True
        elif self._uses_shared_model and self._has_shared_model() and self._is_under_way():
            self._count_effect()

    def _has_shared_model(self) -> bool:
        """This never opens an engine. That is collective, and a worker may save alone."""
        engine = self._training.engine
        return engine is not None and engine.has_shared_model

    def _averages_shared_model(self) -> bool:
        """Return whether a moving average gets its values from the shared model."""
        if not self._uses_shared_model or not self._has_shared_model():
            return False
        return self._steps <= _STEPS_PER_AVERAGED_READ * self._shared_reads

    def _needs_warning_as_average(self, module: Module) -> bool:
        """Return whether the module is a copy that has followed this worker's own weights."""
        if self._has_warned or not self._models_have_differed:
            return False
        if not self._averages.has_all_shapes(module):
            return False
        if module in self._averages.has_read_own:
            return self._averages.has_read_own[module]
        if self._averages_shared_model():
            return False
        self._note_weights_if_common()
        return self._averages.follows_model(module, self._watch.trained_ids())

    def _cure(self, evaluates_weights: bool) -> str:
        settings = self._context.settings
        if self._fingerprint is not None:  # The user has passed the option already.
            return "read the weights within chorale.torch.common_model()"
        if evaluates_weights and self._context.record.simulates and not self._uses_shared_model:
            return "use --average-model"
        if settings.method is None:  # There is no launcher.
            return "use chorale.torch.common_model(), or the model after finish()"
        if self._has_shared_model():
            return "use --shared-model"
        if settings.steps:
            return "use the model after the last step"
        return "use the model after the last step, with --steps=N"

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
            self._averages.note_common(shared)
            if not self._is_held and not self._prediction:
                self._count_effect()
        elif positions and not self._models_differ():
            self.note_common_weights()
            if module is not None:  # Otherwise its state_dict() has counted.
                self._note_use_of_equal_models()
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
        statistics = self._replaced_tensors()[len(shared) :]
        addresses = {buffer.data_ptr() for buffer in statistics}
        for key, value in state.items():
            if _is_dense_tensor(value) and value.data_ptr() in addresses:
                state[key] = value.clone()  # The worker's own values will return to the buffer.

    # ---- evaluations ----

    def is_evaluating(self) -> bool:
        """Return whether the model holds a replacement's weights for an evaluation."""
        return self._evaluated is not None

    def on_eval(self, module: Module) -> None:
        """The script is about to put a module into eval mode. It may be any module."""
        self.has_evaluated = True
        if self._replaces:
            reshard(module)  # Otherwise FSDP2 would evaluate weights that it has gathered before.
        if not self.is_evaluating() and self._is_whole_model(module):
            self._on_eval_of_model(module)
        if module is not self._evaluated and self._needs_warning_as_average(module):
            self._warn_once("evaluates a copy or moving average")

    def _on_eval_of_model(self, module: Module) -> None:
        if self._prediction:
            self._prediction.suspend()
        # The statistics differ even when the parameters agree.
        needs_replacement = self._is_under_way() if self.average else self._models_differ()
        if not needs_replacement:
            self._note_use_of_equal_models()
            return
        # After an evaluation, Lightning restores only the modes inside DDP's wrapper.
        was_training = any(part.training for part in module.modules())
        replacement = self.replacement()
        kind = self._kind_of_replacement()
        if replacement and was_training:
            self._replace(module, replacement, host_copies)
            self._scored = kind
            self._count_effect()
        elif replacement:  # No train() would tell when the worker needs its own weights again.
            self._context.findings.warn_once(
                f"--{kind}-model",
                f"after step {self._training.steps}, --{kind}-model has no effect on eval(), "
                "because the model is in eval mode already: call model.train() for the training, "
                "or evaluate within chorale.torch.common_model()",
            )
        elif self._models_differ():
            self._warn_once("evaluates the weights", evaluates_weights=True)

    @contextlib.contextmanager
    def read_by_average(self, average: Module, source: Module) -> Iterator[None]:
        """Surround an update of torch's AveragedModel, which reads as an evaluation would."""
        if self._uses_shared_model:
            reshard(source)
        reads_model = self._is_whole_model(source)
        shared = self.shared() if reads_model and not self.is_evaluating() else None
        if shared:
            self._replace(source, shared, clones)  # This happens in every step, so it must be fast.
            self._count_effect()
        reads_own = reads_model and self._holds_differing_weights()
        has_read_own = self._averages.has_read_own
        for module in average, average.module:
            has_read_own[module] = has_read_own.get(module) or reads_own
        try:
            yield
        finally:
            if shared:
                self.end_evaluation()

    @contextlib.contextmanager
    def holding(
        self, module: Module, kind: str, compute: Callable[[], list[Tensor]]
    ) -> Iterator[None]:
        """Give the module the model of this `kind`, whatever its mode is or becomes."""
        self._check_not_held("common_model")
        interrupted = self._evaluated
        self.end_evaluation()
        reshard(module)
        self._replace(module, compute(), host_copies)
        self._scored = kind
        self.has_evaluated = True
        self._is_held = True
        try:
            yield
        finally:
            self._is_held = False
            self.end_evaluation()
            if interrupted is not None and not interrupted.training:
                self._replace(interrupted, self.replacement() or [], host_copies)

    def on_train(self, module: Module) -> None:
        """The script has put a module into training mode. It may be any module."""
        if self._prediction and not self._is_held and self._is_whole_model(module):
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

    def _replace(self, module: Module, replacement: list[Tensor], keep: Keep) -> None:
        """keep() copies the worker's own weights, which end_evaluation() puts back."""
        self._given = replacement
        self._own_weights = keep(self._replaced_tensors())
        self._evaluated = module
        assign(self._replaced_tensors(), replacement)
        self.note_common_weights()

    def end_evaluation(self) -> None:
        """Put the worker's own weights back. Those that the script has replaced meanwhile stay."""
        if self._evaluated is None or self._is_held:
            return
        reshard(self._evaluated)
        for value, own, given in zip(self._replaced_tensors(), self._own_weights, self._given):
            if torch.equal(value, given.to(value)):
                assign([value], [own])
        self._evaluated = None
        self._own_weights = []
        self._given = []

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
        self.has_used_final_model = False  # The script has saved or evaluated after the end.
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
