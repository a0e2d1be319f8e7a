"""Gives the script's saves and evaluations the common model, while the workers' models differ.

The common model is the average of all workers' models after the latest step, with their statistics.
It is the method's shared model under --shared-model, and where the workers have no common step.
Elements that the script has changed since that step stay as it left them.

- state_dict() and deepcopy() return the common model in place of the worker's own weights.
- eval() puts the common model into the module, until train() or the next pass of the training.
- torch.save() and common_model() put it there while they last, and so does an evaluation under
  no_grad() alone (_output_watch.py).
- A moving average of the model gets the mean of the workers' moving averages (_averages.py).
"""

from __future__ import annotations

import contextlib
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple, Protocol

import torch
from torch import Tensor
from torch.nn import Module, Parameter

from ... import Error
from ...results.training.scored_models import AVERAGE, OWN, SHARED
from ..context._context import Context
from ..context._ranks import Ranks
from ..engines._engines import Engine
from ..engines._prediction import Prediction
from ..exchanging._snapshots import Snapshot, Snapshots
from ..model._inputs import may_be_compiling
from ..model._replica import Replica, assign, host_copies, statistics_of
from ..model._sharded import local, reshard
from ..model._tensors import leaves
from ._averages import Averages, share_of_update

_STEPS_PER_WALK = 64  # So late may a snapshot notice the buffers of a layer that is new.


class _Training(Protocol):
    """The part of a Training that its Outputs use."""

    replica: Replica
    ranks: Ranks
    spec: str | None
    engine: Engine | None
    steps: int
    finished: bool

    @property
    def offloads(self) -> bool: ...


def _address(value: Any) -> int | None:
    """Subclasses of Tensor may have no memory of their own."""
    tensor = local(value)
    is_dense = type(tensor) in (Tensor, Parameter) and tensor.layout == torch.strided
    return tensor.data_ptr() if is_dense and tensor.numel() else None


def _equal(tensor: Tensor, other: Tensor) -> bool:
    return torch.equal(tensor, other.to(tensor))


class _Swap(NamedTuple):
    """Tensors with two sets of values. Autograd does not see a write to `data`."""

    tensors: list[Tensor]
    own: list[Tensor]
    common: list[Tensor]

    def put_in(self) -> _Swap:
        assign([tensor.data for tensor in self.tensors], self.common)
        return self

    def take_out(self) -> None:
        """A tensor that the script has changed meanwhile stays."""
        for tensor, own, common in zip(*self):
            if _equal(tensor, common):
                tensor.data.copy_(own)


class Outputs:
    """The saves and evaluations of one training."""

    def __init__(
        self, context: Context, training: _Training, modules: Mapping[int, Module]
    ) -> None:
        """The script has copied, loaded or read the `modules`."""
        self._context = context
        self._training = training
        self.replica = training.replica
        self._layers: list[Module] = []  # all of the model; a walk in each step would be slow
        self._averages = Averages(training.replica, modules)
        self._snapshots: Snapshots | None = None  # only if the common model is their average
        self._spare: Snapshot | None = None  # during a step, that of the step before
        self._updaters: dict[Any, int] = {}  # the latest step after which each has read
        self._are_averages_paired = False  # All workers had equally many at the latest read.
        # An asynchronous training without a shared model sets this after each step of all workers.
        self.average: list[Tensor] = []

        self._evaluated: Module | None = None  # It holds the common model.
        self._swap: _Swap | None = None  # of the evaluated module
        self._awaits_score = False  # A pass with gradients would still belong to the evaluation.
        self._has_differentiated = False  # There has been such a pass.
        self._is_held = False  # The script is within common_model().
        self._lent: list[_Swap] = []  # These moving averages hold their means.
        self._handed_out: list[_Swap] = []  # Their `own` are the copies in a state_dict().
        self._forward_hook: Any = None
        self._begin_interval(None)

    def _begin_interval(self, snapshot: Snapshot | None) -> None:
        """Reset what holds from one step to the next."""
        self._snapshot = snapshot
        self._passes_at_step = self._context.tally.passes
        self._first_read: _Swap | None = None
        self._has_loaded = False
        self._has_undone_load = False
        self.scored: str | None = None  # the kind of model that an evaluation has got
        self.after_load: Callable[[], None] | None = None  # see await_weights()

    # ---- steps ----

    def kind(self) -> str:
        """Return which model the script's reads get."""
        engine = self._training.engine
        settings = self._context.settings
        if engine is None or engine.exact or settings.reads_own_model():
            return OWN
        prefers_shared = settings.shared_model or settings.sites or engine.asynchronous
        if prefers_shared and engine.has_shared_model:
            return SHARED
        return AVERAGE if len(self._training.ranks) > 1 else OWN

    def needs_averages(self) -> bool:
        """Return whether the training must set `average`."""
        engine = self._training.engine
        return engine is not None and engine.asynchronous and self.kind() == AVERAGE

    def begin_training(self, engine: Engine) -> None:
        if self._context.settings.shared_model and self.kind() == AVERAGE:
            self._context.findings.warn_once(
                "--shared-model",
                f"--shared-model has no effect, because {self._training.spec} has no shared model: "
                "saves and evaluations get the average model",
            )
        if engine.asynchronous or self._context.settings.sites:
            self._context.tally.read_model = self.kind()

    def _check_not_held(self, call: str) -> None:
        if self._is_held:
            raise Error(f"{call}: the script is within common_model(): end that block first")

    def begin_step(self) -> None:
        self._check_not_held("step")
        if self._evaluated is not None and self._has_differentiated:
            raise Error(
                "step: the script trains in eval mode, so its forward pass used the workers' "
                "common model: call model.train() after each evaluation"
            )
        self._give_back()
        self._spare, self._snapshot = self._snapshot, None  # A read within a step gets nothing.
        if self._snapshots is not None:
            self._snapshots.begin_step()

    def end_step(self, trained: Iterable[Tensor]) -> None:
        """`trained` has the parameters of all trainings. The first call is collective."""
        self._give_back()
        training = self._training
        engine = training.engine
        assert engine
        if training.steps % _STEPS_PER_WALK == 0:
            self._layers = []
        kind = self.kind()
        if kind == OWN or engine.over:
            self._begin_interval(None)
        elif kind == SHARED or engine.asynchronous:
            self._begin_interval(Snapshot([self._tensors()], training.offloads, self._spare))
        else:
            if self._snapshots is None:
                self._snapshots = Snapshots(self._context, training.ranks, training.offloads)
            earlier = self._spare.models[0] if self._spare else []
            self._averages.look_if_due(training.steps, earlier, trained)
            models = [self._tensors(), *self._averages.followers()]
            self._begin_interval(self._snapshots.take(models, engine.is_alive()))
            if self._averages.follow_own_weights() and not self._are_averages_paired:
                self._means()  # It stops the run early if the other workers have none.
        self._spare = None

    def end_training(self, script_goes_on: bool) -> None:
        """A script that goes on keeps the means of its moving averages."""
        self._check_not_held("finish")
        self._give_back()
        for tensors in self._averages.followers() if script_goes_on else ():
            self._lend(tensors)
        self._lent = []

    def leave(self) -> None:
        self._give_back()
        self._snapshot = None
        self._first_read = None
        self.average = []
        if self._snapshots is not None:
            self._snapshots.end()

    def close(self) -> None:
        """Call this only when all workers have called leave()."""
        if self._snapshots is not None:
            self._snapshots.close()
        self._snapshots = None

    # ---- the models ----

    def models_can_differ(self) -> bool:
        engine = self._training.engine
        return engine is not None and (not engine.exact or engine.prediction is not None)

    @property
    def _prediction(self) -> Prediction | None:
        engine = self._training.engine
        return engine.prediction if engine else None

    def scored_model(self) -> str:
        """Return the model to which a value belongs that the script logs at this moment."""
        training = self._training
        engine = training.engine
        if self.scored:
            return self.scored
        if engine is None or training.finished or engine.over or training.steps == 0:
            return AVERAGE
        return AVERAGE if engine.agrees else OWN

    def _tensors(self) -> list[Tensor]:
        self._layers = self._layers or list(self.replica.model.modules())
        return self.replica.values + statistics_of(self._layers)

    def _means(self) -> list[list[Tensor]]:
        """Return the common model of the latest step, and then its moving averages."""
        snapshot = self._snapshot
        engine = self._training.engine
        if snapshot is None or engine is None:
            return []
        if not snapshot.means and self._snapshots is None:
            return [engine.shared() or self.average]
        if not snapshot.means and self._snapshots is not None:
            self._snapshots.average()
        self._are_averages_paired = len(snapshot.means) > 1
        if len(snapshot.means) < len(snapshot.models) and self._averages.follow_own_weights():
            raise Error(
                f"step {self._training.steps}: rank {self._context.rank()} updates a copy or "
                "moving average from its own weights, but other ranks do not: "
                "update it on all ranks, or from model.state_dict(), or pass --own-model"
            )
        return snapshot.means

    def _read(self) -> _Swap | None:
        """Return the model's own and common values, or None if it holds the right ones."""
        self._write_through()
        means = self._means()
        if not means or self._snapshot is None or self._evaluated is not None:
            return None
        # A pass of the next step changes the statistics too, but that is no change by the script.
        has_passed = self._context.tally.passes != self._passes_at_step
        swap = _Swap([], [], [])
        for tensor, after_step, common in zip(self._tensors(), self._snapshot.models[0], means[0]):
            own = after_step
            if not _equal(tensor, after_step):
                (own,) = host_copies([tensor])
                is_statistic = len(swap.tensors) >= len(self.replica.trained)
                if self._has_loaded or own.shape != after_step.shape:
                    common = own
                elif not (is_statistic and has_passed):
                    common = torch.where(own == after_step.cpu(), common.to(own), own)
            swap.tensors.append(tensor)
            swap.own.append(own)
            swap.common.append(common)
        self._note_read(swap)
        if self.kind() == SHARED:
            self._context.tally.effects["--shared-model"] += 1
        return swap

    def _note_read(self, swap: _Swap) -> None:
        self._first_read = self._first_read or swap
        if self._snapshots is not None:
            self._averages.has_read_model = True
            self._averages.note_known(swap.common)

    def saved_values(self) -> list[Tensor]:
        """Return the parameters that a save gets now, or none if those are the worker's own."""
        swap = self._read() or self._swap
        if swap is None:
            return []
        values = swap.tensors if swap is self._swap else swap.common
        return [part.to(value.dtype) for part, value in zip(values, self.replica.values)]

    def _give_back(self) -> None:
        """Let the model and its moving averages have their own values."""
        self._write_through()
        self.take_back_averages()
        self._end_evaluation()
        if self._forward_hook is not None:
            self._forward_hook.remove()
        self._forward_hook = None

    def _watch_forward_passes(self) -> None:
        """A hook on the model itself would be copied and pickled with it."""
        if self._forward_hook is None:
            register = torch.nn.modules.module.register_module_forward_pre_hook
            self._forward_hook = register(self._before_forward)

    def _before_forward(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or self._is_held:
            return
        if module is not self._evaluated and not any(map(self.replica.has, module.parameters())):
            return
        self._write_through()
        if not torch.is_grad_enabled():
            self._awaits_score = False
        elif self._awaits_score and not any(map(self._is_training_layer, self._layers)):
            self._has_differentiated = True
        else:
            self._give_back()
            if self.after_load is not None and not self._has_loaded:
                self.after_load()  # The script may have copied the weights in by hand.

    def _is_training_layer(self, layer: Module) -> bool:
        return layer.training and any(map(self.replica.has, layer.parameters(recurse=False)))

    # ---- moving averages ----

    def _find_average(self, tensors: list[Tensor]) -> tuple[int, list[float | None]] | None:
        """Return the place in the snapshot of the moving average whose values the tensors have.

        The two shares of an update since then are those of the parameters and of the statistics.
        """
        snapshot = self._snapshot
        if snapshot is None or not tensors:
            return None
        models = [snapshot.models[0], *(snapshot.means[:1] if self._first_read else [])]
        count = len(self.replica.trained)
        for index, average in enumerate(snapshot.models[1:], 1):
            shares = [
                share_of_update(tensors[part], average[part], [each[part] for each in models])
                for part in (slice(count), slice(count, None))
            ]
            if shares[0] is not None:
                return index, shares
        return None

    def _lend(self, tensors: list[Tensor]) -> bool:
        """Give a moving average the workers' mean. Return whether these tensors now have one."""
        if any(_address(swap.tensors[0]) in map(_address, tensors[:1]) for swap in self._lent):
            return True
        found = self._find_average(tensors)
        means = self._means() if found else []
        if found is None or len(means) == 1:
            return False
        index, (share, share_of_statistics) = found
        shares = [share] * len(self.replica.trained) + [share_of_statistics] * len(tensors)
        # The update since the snapshot is repeated on the means. Any other change stays.
        common = [m.lerp(x, s) for m, x, s in zip(means[index], means[0], shares) if s is not None]
        # A script that evaluates its average may point the model's parameters at that memory.
        memory = [tensor.data for tensor in tensors[: len(common)]]
        self._averages.note_known(tensors)
        self._averages.note_known(common)
        self._lent.append(_Swap(memory, host_copies(memory), common).put_in())
        self._watch_forward_passes()
        return True

    def lend_to(self, module: Module) -> bool:
        """Like _lend(), for a module. The model itself can hold an average, to evaluate it."""
        has_averages = self._snapshot is not None and len(self._snapshot.models) > 1
        for each in [module, *module.children()] if has_averages else ():
            if self._lend(self._averages.counterparts(each)):
                self.scored = AVERAGE
                return True
        return False

    def take_back_averages(self, but: int = 0) -> None:
        """Give them their own values again, except for so many earlier ones."""
        while len(self._lent) > but:
            self._lent.pop().take_out()

    def is_on_all_workers(self, average: Module) -> bool:
        """Only then may a moving average follow the worker's own weights."""
        first = self._averages.counterparts(average)[:1] if self._are_averages_paired else []
        return any(each is tensors[0] for tensors in self._averages.followers() for each in first)

    def _updates_averages(self, updater: Any) -> bool:
        """Return whether this code reads in every step, for an average that all workers have."""
        if updater is None:
            return False
        steps = self._training.steps
        is_regular = self._updaters.get(updater, -2) >= steps - 1
        self._updaters[updater] = steps
        return is_regular and self._are_averages_paired and self._evaluated is None

    # ---- saves and loads ----

    def on_state_dict(self, module: Module, state: dict[Any, Any], updater: Any) -> None:
        """Replace the model's tensors in a result of state_dict(). Tied weights stay tied.

        `updater` identifies the calling code if that may be the update of a moving average.
        """
        if self._updates_averages(updater):
            return
        self.lend_to(module)
        # With keep_vars=True, the script asks for the parameters themselves.
        found = {key: _address(v) for key, v in state.items() if not isinstance(v, Parameter)}
        addresses = set(found.values()) - {None}
        if addresses.isdisjoint(map(_address, self._tensors())):
            return
        swap = self._read()
        if swap is None:
            displaced = self._prediction.displaced_weights() if self._prediction else None
            # An evaluated model holds the common one, or else what the script has loaded.
            live = self._swap.tensors if self._swap else []
            swap = _Swap(self._tensors(), [], displaced or live)
        handed = _Swap([], [], [])
        sources = {_address(t): (t, common) for t, common in zip(swap.tensors, swap.common)}
        copies: dict[tuple, Tensor] = {}
        for key, address in found.items():
            if address is None or address not in sources:
                continue
            tensor, common = sources[address]
            view = local(state[key])  # A hook may return a part of a parameter.
            identity = address, view.shape, view.stride()
            if identity not in copies:
                whole = torch.empty_like(tensor).copy_(common.detach())
                copies[identity] = state[key].detach().clone()
                local(copies[identity]).copy_(whole.as_strided(view.shape, view.stride()))
                if view.shape == tensor.shape and not self._prediction:
                    handed.tensors.append(tensor)
                    handed.own.append(local(copies[identity]))
                    handed.common.append(whole.cpu() if common is tensor else common)
            state[key] = copies[identity]
        if handed.tensors:
            self._handed_out.append(handed)
            self._watch_forward_passes()

    def on_copy(self, module: Module) -> None:
        """The script has copied some module. A copy of the whole model gets the common one."""
        swap = self._for_copy(self._averages.counterparts(module)) if self._snapshot else None
        if swap is not None:
            swap.put_in()

    def _for_copy(self, tensors: list[Tensor]) -> _Swap | None:
        """Return the common model for other tensors that have the model's present values."""
        is_other = bool(tensors) and _address(tensors[0]) != _address(self.replica.trained[0])
        swap = self._read() if is_other and all(map(_equal, tensors, self.replica.values)) else None
        return swap and _Swap(tensors, host_copies(tensors), swap.common)

    def _write_through(self) -> None:
        """A script may change its model by writing to the tensors of state_dict()."""
        while self._handed_out:
            for tensor, copy, common in zip(*self._handed_out.pop(0)):
                if not _equal(copy, common):
                    tensor.data.copy_(copy)

    @contextlib.contextmanager
    def reading(self, value: Any) -> Iterator[None]:
        """Surround a call that reads the tensors and modules in this value."""
        lent = len(self._lent)
        tensors: list[Any] = []
        for part in leaves(value):
            tensors += part.parameters() if isinstance(part, Module) else [part]
            if isinstance(part, Module):
                self.lend_to(part)
        swaps = []
        for _, copy in self._averages.within({0: value}) if self._snapshot else ():
            swaps.append(None if self._lend(copy) else self._for_copy(copy))
        addresses = set(map(_address, tensors)) - {None}
        if not addresses.isdisjoint(map(_address, self.replica.values)):
            if self._prediction:
                self._prediction.suspend()
            swaps.append(self._read())
        with contextlib.ExitStack() as stack:
            stack.callback(self.take_back_averages, lent)
            for swap in filter(None, swaps):
                stack.callback(swap.put_in().take_out)
            yield

    @contextlib.contextmanager
    def loading(self, module: Module) -> Iterator[None]:
        """Surround load_state_dict(). Loading this step's common model changes no training."""
        loads_model = any(map(self.replica.has, module.parameters()))
        may_be_backup = loads_model and self.after_load is None and not self._is_held
        if may_be_backup:
            self._read()
        yield
        if self._snapshots and not loads_model:
            self._averages.note_known(self._averages.counterparts(module))
        if not loads_model or self._is_held:
            return
        evaluated = self._evaluated
        self._end_evaluation()
        self._has_loaded = True
        if self.after_load is not None:
            self.after_load()
        elif self._first_read is not None:
            tensors, _, common = self._first_read
            self._has_undone_load = all(map(_equal, tensors, common))
            self._first_read.take_out()
        if evaluated is not None:
            self._begin_evaluation(evaluated, self._read(), self._awaits_score)

    def begin_resume(self) -> None:
        """The optimizer has loaded a checkpoint, so a load of the model was no mere backup."""
        self.after_load = None
        self._give_back()
        if self._has_undone_load and self._first_read is not None:
            self._first_read.put_in()
        self._has_undone_load = False

    def await_weights(self, after_load: Callable[[], None]) -> None:
        """Call the function whenever the script may have set its weights, until the next step."""
        self.after_load = after_load
        if self.models_can_differ():
            self._watch_forward_passes()

    @contextlib.contextmanager
    def leaving_common_model(self) -> Iterator[None]:
        """A resume replaces the loaded common model by the worker's own. Reads still get it."""
        common = host_copies(self._tensors())
        yield
        self._snapshot = Snapshot([self._tensors()], on_host=True, spare=None)
        self._snapshot.means = [common]

    # ---- evaluations ----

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

    def on_eval(self, module: Module) -> None:
        """The script is about to put a module into eval mode. It may be any module."""
        if self._snapshot is not None:
            reshard(module)  # Otherwise FSDP2 would evaluate weights that it has gathered before.
        self.lend_to(module)
        if self._evaluated is not None or not self._is_whole_model(module):
            return
        if self._prediction:
            self._prediction.suspend()
        # A model that is in eval mode already also trains in it.
        was_training = any(part.training for part in module.modules())
        self._begin_evaluation(module, self._read(), awaits_score=was_training)

    def is_own(self, module: Module) -> bool:
        """Return whether a pass of the module would now score one worker's weights."""
        engine = self._training.engine
        if self._snapshot is None or engine is None or self._evaluated is not None:
            return False
        if any(map(self.replica.has, module.parameters())):
            return not engine.agrees
        return not self._lent and bool(self._find_average(self._averages.counterparts(module)))

    @contextlib.contextmanager
    def evaluating(self, module: Module) -> Iterator[None]:
        """Surround an evaluation that no eval() has announced."""
        lent = len(self._lent)
        self.lend_to(module)
        begins = self._evaluated is None and any(map(self.replica.has, module.parameters()))
        if begins and self._snapshot is not None:
            reshard(self.replica.model)
            self._begin_evaluation(self.replica.model, self._read(), awaits_score=False)
        yield
        if begins and not self._is_held:
            self._end_evaluation()
        self.take_back_averages(but=lent)

    def on_train(self, module: Module) -> None:
        """The script has put a module into training mode. It may be any module."""
        if self._is_held or (self._evaluated is None and not self._prediction):
            return
        if module is self._evaluated or self._is_whole_model(module):
            self._end_evaluation()
            if self._prediction:
                self._prediction.resume()

    def _begin_evaluation(self, module: Module, swap: _Swap | None, awaits_score: bool) -> None:
        if swap is None:
            return
        engine = self._training.engine
        self.scored = AVERAGE if engine and engine.agrees else self.kind()
        self._evaluated = module
        self._swap = swap.put_in()
        self._awaits_score = awaits_score
        self._has_differentiated = False
        self._watch_forward_passes()

    def _end_evaluation(self) -> None:
        if self._evaluated is not None and self._swap is not None:
            reshard(self._evaluated)
            self._write_through()
            self._swap.take_out()
        self._evaluated = None
        self._swap = None
        self._awaits_score = False

    @contextlib.contextmanager
    def holding(
        self, module: Module, kind: str, compute: Callable[[], list[Tensor]]
    ) -> Iterator[None]:
        """Give the module the model of this `kind`, whatever its mode is or becomes."""
        self._check_not_held("common_model")
        interrupted = self._evaluated
        awaited_score = self._awaits_score
        self._end_evaluation()
        reshard(module)
        common = compute()
        tensors = self._tensors()[: len(common)]
        swap = _Swap(tensors, host_copies(tensors), common)
        self._note_read(swap)
        self._begin_evaluation(module, swap, awaits_score=False)
        self.scored = kind
        self._is_held = True
        try:
            yield
        finally:
            self._is_held = False
            self._end_evaluation()
            if interrupted is not None and not interrupted.training:
                self._begin_evaluation(interrupted, self._read(), awaited_score)

    @contextlib.contextmanager
    def own_model(self) -> Iterator[None]:
        """Interrupt any evaluation, so that the model has the worker's own weights."""
        tensors, own, _ = self._swap or _Swap([], [], [])
        interruption = _Swap(tensors, host_copies(tensors), own).put_in()
        try:
            yield
        finally:
            interruption.take_out()
