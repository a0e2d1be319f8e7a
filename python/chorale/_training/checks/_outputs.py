"""Gives the script's saves and evaluations the common model, while the workers' models differ.

The common model is the average of all workers' models after the latest step, with their statistics.
It is the method's shared model under --shared-model, and where the workers have no common step.
Elements that the script has changed since that step stay as it left them.

Each read swaps the common values into the tensors, and the own ones back at its end:

- torch.save(), common_model() and an evaluation under no_grad() (_passes.py) end with their block.
- state_dict() and deepcopy() return copies of the common values.
- eval() lasts until train(), or until the next pass of the training.

A moving average in a copy of the model is read in the same ways (_averages.py).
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
from ..model._inputs import Place, hook_all_modules, may_be_compiling, script_place
from ..model._replica import Replica, assign, checksum, host_copies, statistics_of
from ..model._sharded import local, reshard
from ..model._tensors import can_hash, sample_one
from ._averages import Averages, share_of_update
from ._origin import Origin

_STEPS_PER_WALK = 64  # So late may a snapshot notice the buffers of a layer that is new.
_COSTLY_STEPS = 16  # A pass that gets the common model in so many in a row is worth a warning.
_RESCALING = 0.01  # An edit of most elements by less than this share, such as a decay, is repeated.


class _Training(Protocol):
    """The part of a Training that its Outputs use."""

    replica: Replica
    ranks: Ranks
    engine: Engine | None
    steps: int
    finished: bool

    @property
    def offloads(self) -> bool: ...


def _address(value: Any) -> int | None:
    return local(value).data_ptr() if isinstance(value, Tensor) and can_hash(value) else None


def _equal(tensor: Tensor, other: Tensor) -> bool:
    return torch.equal(tensor, other.to(tensor))


def _identity(tensor: Tensor) -> tuple:
    return tensor.shape, checksum(sample_one(tensor))


def _with_edits(common: Tensor, after_step: Tensor, edited: Tensor) -> Tensor:
    """Return the common tensor with the changes that the script has made to the own one."""
    is_edited = edited != after_step
    if is_edited.float().mean() > 0.5 and torch.allclose(edited, after_step, rtol=_RESCALING):
        return common + (edited - after_step)
    return torch.where(is_edited, edited, common)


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
        self._steps = 0  # in this process
        # For the script's reads before and since the latest step, how many steps in a row had them.
        self._streaks: dict[Place, int] = {}
        self._new_streaks: dict[Place, int] = {}
        self._origin: Origin | None = None  # only once the reads get another model than the own
        self.is_superseded = False  # A model of the same shapes has made a later step.
        self._snapshots: Snapshots | None = None  # only if the common model is their average
        self._spare: Snapshot | None = None  # during a step, that of the step before
        self._are_averages_paired = False  # All workers had equally many at the latest read.
        # An asynchronous training without a shared model sets this after each step of all workers.
        self.average: list[Tensor] = []

        self._evaluated: Module | None = None  # It holds the common model.
        self._swap = _Swap([], [], [])  # of the evaluated module
        self._awaits_score = False  # A pass with gradients would still belong to the evaluation.
        self._has_differentiated = False  # There has been such a pass.
        self._is_held = False  # The script is within common_model().
        self._lent: list[_Swap] = []  # all other swaps that are open
        # A tensor, its latest copy in a state_dict(), and the checksum of that copy.
        self._handed_out: dict[tuple, tuple[Tensor, Tensor, int]] = {}
        self._remove_hook: Callable[[], Any] | None = None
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

    def is_apart(self) -> bool:
        """Return whether the latest step has left this worker other weights than reads get."""
        engine = self._training.engine
        return self._snapshot is not None and engine is not None and not engine.agrees

    def _streak_of(self, place: Place) -> int:
        """Note a read, and return in how many steps in a row the script has made it."""
        self._new_streaks[place] = self._streaks.get(place, 0) + 1
        return self._new_streaks[place]

    def _check_may_go_on(self, call: str) -> None:
        if self._is_held:
            raise Error(f"{call}: the script is within common_model(): end that block first")
        if self._origin and self._origin.is_broken and self._context.findings.fault:
            raise self._context.findings.fault

    def begin_step(self) -> None:
        self._check_may_go_on("step")
        if self._evaluated is not None and self._has_differentiated:
            raise Error(
                "step: the script trains in eval mode, so its forward pass used the workers' "
                "common model: call model.train() after each evaluation"
            )
        self._give_back()
        self._spare, self._snapshot = self._snapshot, None  # A read within a step gets nothing.
        if self._snapshots is not None:
            self._snapshots.begin_step()
        if self._origin is None and self.kind() != OWN:
            self._origin = Origin(self._context, self.replica)

    def end_step(self, trained: Iterable[Tensor]) -> None:
        """`trained` has the parameters of all trainings. The first call is collective."""
        self._give_back()
        training = self._training
        engine = training.engine
        assert engine
        self._steps += 1
        self._streaks, self._new_streaks = self._new_streaks, {}
        if training.steps % _STEPS_PER_WALK == 0:
            self._layers = []
        if self._origin is None or engine.over:
            self._begin_interval(None)
            return
        self._origin.note_own(self.replica.values, engine.agrees)
        if engine.asynchronous or self._context.settings.sites:
            self._context.tally.read_model = self.kind()
        if self.kind() == SHARED or engine.asynchronous:
            self._begin_interval(Snapshot([self._tensors()], training.offloads, self._spare))
        else:
            self._snapshots = self._snapshots or Snapshots(
                self._context, training.ranks, training.offloads, self._origin.note_common
            )
            self._averages.look_if_due(self._steps, trained)
            models = [self._tensors(), *self._averages.followers]
            self._begin_interval(self._snapshots.take(models, engine.is_alive()))
        self._spare = None

    def end_training(self, script_goes_on: bool) -> None:
        """A script that goes on keeps the means of its moving averages."""
        self._check_may_go_on("finish")
        self._give_back()
        for tensors in self._averages.followers if script_goes_on else ():
            self._lend_mean(tensors)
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

    # ---- the model ----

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
        if engine is None or training.finished or engine.over or training.steps == 0:
            return self.scored or AVERAGE
        return AVERAGE if engine.agrees else self.scored or OWN

    def _has_part_of_model(self, module: Module) -> bool:
        return any(map(self.replica.has, module.parameters()))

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
        self._are_averages_paired = len(snapshot.means) > 1 and self._steps > 1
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
                    common = _with_edits(common.to(own), after_step.to(own), own)
            swap.tensors.append(tensor)
            swap.own.append(own)
            swap.common.append(common)
        self._note_read(swap)
        if self.kind() == SHARED:
            self._context.tally.effects["--shared-model"] += 1
        return swap

    def _note_read(self, swap: _Swap) -> None:
        self._first_read = self._first_read or swap
        if self._origin is not None:
            self._origin.note_common(swap.common)

    def saved_values(self) -> list[Tensor]:
        """Return the parameters that a save gets now, or none if those are the worker's own."""
        swap = self._read()
        values = self._swap.tensors if swap is None else swap.common
        return [part.to(value.dtype) for part, value in zip(values, self.replica.values)]

    def _give_back(self) -> None:
        """Let the model and its moving averages have their own values."""
        self._write_through()
        self._handed_out.clear()
        self._take_back()
        self._end_evaluation()
        if self._remove_hook is not None:
            self._remove_hook()
        self._remove_hook = None

    def _take_back(self, but: int = 0) -> None:
        """End the swaps that are lent, except for so many earlier ones."""
        while len(self._lent) > but:
            self._lent.pop().take_out()

    def _watch_forward_passes(self) -> None:
        """A hook on the model itself would be copied and pickled with it."""
        self._remove_hook = hook_all_modules(self._before_forward, precedes_pass=True)

    def _before_forward(self, module: Module, inputs: Any) -> None:
        if may_be_compiling() or self._is_held:
            return
        self._write_through()
        self._handed_out.clear()
        if module is not self._evaluated and not self._has_part_of_model(module):
            return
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

    # ---- copies of the model ----

    def _lend(self, tensors: list[Tensor], common: list[Tensor]) -> None:
        # A script that evaluates its average may point the model's parameters at that memory.
        memory = [tensor.data for tensor in tensors[: len(common)]]
        self._lent.append(_Swap(memory, host_copies(memory), common).put_in())
        self._watch_forward_passes()

    def _lend_mean(self, tensors: list[Tensor]) -> bool:
        """Give tensors that hold a moving average the workers' mean. Return whether they do."""
        if any(_address(swap.tensors[0]) == _address(tensors[0]) for swap in self._lent):
            return True
        own, *averages = self._snapshot.models if self._snapshot else [[]]
        count = len(self.replica.trained)
        for index, average in enumerate(averages, 1):
            models = [own, *([self._first_read.common] if self._first_read else [])]
            share, share_of_statistics = (
                share_of_update(tensors[part], average[part], [each[part] for each in models])
                for part in (slice(count), slice(count, None))
            )
            means = [] if share is None else self._means()
            if len(means) > index:
                # The update since the snapshot is repeated on the means. Any other change stays.
                shares = [share] * count + [share_of_statistics] * len(tensors)
                terms = zip(means[index], means[0], shares)
                self._lend(tensors, [old.lerp(new, s) for old, new, s in terms if s is not None])
                return True
        return False

    def lend_to(self, module: Module) -> bool:
        """Read the copies in a module. The model itself can hold an average, to evaluate it."""
        if self._origin is None:
            return False
        self._write_through()
        whole = self._averages.counterparts(module)
        copies = [whole] if whole else map(self._averages.counterparts, module.children())
        has_mean = False
        for tensors in filter(None, copies):
            if self._lend_mean(tensors):
                has_mean = True
                self.scored = AVERAGE
            else:
                self._check_origin(tensors)
        return has_mean

    def _check_origin(self, tensors: list[Tensor]) -> None:
        engine = self._training.engine
        is_within_step = self._snapshot is None and not self._training.finished
        if self._origin is None or engine is None or is_within_step or self.is_superseded:
            return
        # Another rank may have saved one of these, which this worker has then loaded.
        has_final_model = self._training.finished and not self._has_loaded
        common = self.replica.values if has_final_model else engine.shared()
        if common:
            self._origin.note_common(common)
        self._origin.check(tensors)

    def _lend_to_clones(self, tensors: list[Tensor]) -> None:
        """Give the common values to those tensors that equal a parameter of the model."""
        positions = {_identity(each): index for index, each in enumerate(self.replica.values)}
        found = [(each, positions.get(_identity(each))) for each in tensors]
        clones = [(each, position) for each, position in found if position is not None]
        values = self.replica.values
        clones = [(each, position) for each, position in clones if _equal(each, values[position])]
        swap = self._read() if clones else None
        if swap is not None:
            self._lend([each for each, _ in clones], [swap.common[place] for _, place in clones])

    def on_copy(self, module: Module) -> None:
        """The script has copied some module. A copy of the whole model gets the common one."""
        tensors = self._averages.counterparts(module) if self._snapshot else []
        is_other = bool(tensors) and _address(tensors[0]) != _address(self.replica.trained[0])
        swap = self._read() if is_other and all(map(_equal, tensors, self.replica.values)) else None
        if swap is not None:
            _Swap(tensors, [], swap.common).put_in()

    def is_on_all_workers(self, average: Module) -> bool:
        """Only then may a moving average follow the worker's own weights."""
        followers = self._averages.followers if self._are_averages_paired else []
        return any(_address(each[0]) in map(_address, average.parameters()) for each in followers)

    def updates_averages(self) -> bool:
        """Return whether the script calls from here in every step, and all workers have an EMA."""
        is_regular = self._streak_of(script_place()) > 1
        return is_regular and self._are_averages_paired and self._evaluated is None

    # ---- saves and loads ----

    @contextlib.contextmanager
    def reading(self, parts: list[Any]) -> Iterator[None]:
        """Surround a call that reads these modules, tensors and other values."""
        lent = len(self._lent)
        modules = [each for each in parts if isinstance(each, Module)]
        loose = [local(each) for each in parts if _address(each) and each.is_floating_point()]
        addresses = set(map(_address, loose))
        for module in modules:
            self.lend_to(module)
        for tensors in self._averages.followers:
            if _address(tensors[0]) in addresses:
                self._lend_mean(tensors)
        own = set(map(_address, self._tensors()))
        if self._snapshot is not None:
            self._lend_to_clones([each for each in loose if _address(each) not in own])
        with contextlib.ExitStack() as stack:
            stack.callback(self._take_back, lent)
            addresses.update(_address(each) for m in modules for each in m.parameters())
            if not own.isdisjoint(addresses - {None}):
                if self._prediction and self._prediction.is_in_model:
                    self._prediction.suspend()
                    stack.callback(self._prediction.resume)
                    self._lent.append(_Swap(self._tensors(), [], []))  # hand_out() must copy them.
                self._lent += [swap.put_in() for swap in [self._read()] if swap]
            self._check_origin(loose)
            yield

    def hand_out(self, state: dict[Any, Any]) -> None:
        """Within reading(), copy the swapped tensors of a state_dict(). Tied weights stay tied."""
        swapped = {_address(each) for swap in (self._swap, *self._lent) for each in swap.tensors}
        copies: dict[tuple, Tensor] = {}
        for key, value in state.items():
            # With keep_vars=True, the script asks for the parameters themselves.
            if _address(value) in swapped - {None} and not isinstance(value, Parameter):
                identity = _address(value), value.shape, value.stride()
                if identity not in copies:
                    copy = copies[identity] = value.detach().clone()
                    self._handed_out[identity] = local(value), local(copy), checksum(copy)
                    self._watch_forward_passes()
                state[key] = copies[identity]

    def _write_through(self) -> None:
        """A script may change its model by writing to the tensors of state_dict()."""
        for identity, (tensor, copy, as_handed_out) in list(self._handed_out.items()):
            if checksum(copy) != as_handed_out:
                tensor.data.copy_(copy)
                del self._handed_out[identity]

    @contextlib.contextmanager
    def loading(self, module: Module) -> Iterator[None]:
        """Surround load_state_dict(). Loading this step's common model changes no training."""
        loads_model = self._has_part_of_model(module)
        may_be_backup = loads_model and self.after_load is None and not self._is_held
        self._write_through()
        if may_be_backup:
            self._read()
        yield
        self._averages.note_load(module)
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
            self.lend_to(evaluated)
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

    def on_eval(self, module: Module, feeds: bool) -> None:
        """The script calls eval() on any module. If that `feeds` the training, it reads nothing."""
        if self._snapshot is not None:
            if feeds:
                return
            reshard(module)  # Otherwise FSDP2 would evaluate weights that it has gathered before.
        self.lend_to(module)
        if self._evaluated is not None or not self._is_whole_model(module):
            return
        if self._prediction:
            self._prediction.suspend()
        # A model that is in eval mode already also trains in it.
        was_training = any(part.training for part in module.modules())
        self._begin_evaluation(module, self._read(), awaits_score=was_training)

    def has_own_weights(self, module: Module) -> bool:
        """Return whether a pass of the module would now use weights that only this worker has."""
        if not self.is_apart() or self._lent:
            return False
        if self._has_part_of_model(module):
            return self._evaluated is None and not self._has_loaded
        return self.is_on_all_workers(module)

    @contextlib.contextmanager
    def passing(self, module: Module, place: Place, is_evaluation: bool) -> Iterator[bool]:
        """Surround a block under no_grad() that calls the module.

        Yield whether the pass gets common weights although it may well feed the training.
        """
        is_model = self._has_part_of_model(module)
        if self._snapshot is None:
            yield False
        elif is_model and self._evaluated is not None:
            yield self._streak_of(place) > 1
        elif is_evaluation:
            is_read = self.lend_to(module) or is_model
            if is_read and self._streak_of(place) == _COSTLY_STEPS:
                text = (
                    f"{place.line}: this pass gets the common model in every step, which can cost "
                    "an allreduce each time: evaluate less often"
                )
                self._context.findings.warn_once(text, text)
            if is_model:
                reshard(self.replica.model)
                self._begin_evaluation(self.replica.model, self._read(), awaits_score=False)
            yield is_read
            if is_model and not self._is_held:
                self._end_evaluation()
            self._take_back()
        else:
            self._take_back()
            yield False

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
        self.scored = self.kind()
        self._evaluated = module
        self._swap = swap.put_in()
        self._awaits_score = awaits_score
        self._has_differentiated = False
        self._watch_forward_passes()

    def _end_evaluation(self) -> None:
        if self._evaluated is not None:
            reshard(self._evaluated)
            self._write_through()
            self._swap.take_out()
        self._evaluated = None
        self._swap = _Swap([], [], [])
        self._awaits_score = False

    @contextlib.contextmanager
    def holding(
        self, module: Module, kind: str, compute: Callable[[], list[Tensor]]
    ) -> Iterator[None]:
        """Give the module the model of this `kind`, whatever its mode is or becomes."""
        self._check_may_go_on("common_model")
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
        with contextlib.ExitStack() as stack:
            for tensors, own, _ in reversed([self._swap, *self._lent]):
                stack.callback(_Swap(tensors, host_copies(tensors), own).put_in().take_out)
            yield
