"""The training behind a chorale.torch.Method: its common start, its checkpoints and its DDP models.

Unlike a launcher's script, such a script may have no DDP. So the training itself gives all workers
the same model and different random numbers.
"""

from __future__ import annotations

import array
import weakref
from typing import Any, Iterable

import torch
from torch.nn.parallel import DistributedDataParallel as DDP

from ... import Error
from ..checkpoints import _checkpoint, _resume
from ..checkpoints._checkpoint import Entry
from ..context import _host
from ..context._claims import parameters_of
from ..context._context import Context
from ..context._findings import listed
from ..context._ranks import Ranks, ranks_of
from ..context._settings import python_file
from ..engines import _builtin, _plugin
from ..model._replica import Replica, checksum, optimized
from ..model._sharded import is_sharded, local
from ..stepping._training import Choices, Training
from ..stepping._trainings import Trainings
from . import _ddp, _fsdp

# With a stride of 1, runs with seeds 1 and 2 would share almost all their batches.
_SEED_STRIDE = 1000003
_SEED_LIMIT = 1 << 62  # A seed travels as an int64, and must leave room for the strides.


def ranks_of_replicas(
    context: Context, replica: Replica, spec: str | None, evaluates: bool
) -> Ranks:
    """Return the workers between which the method runs. This is collective."""
    if spec is not None and replica.has_shards:
        if evaluates:
            raise Error(
                "Method: rank 0 cannot evaluate a sharded model alone: "
                "remove evaluate=, and use chorale.log()"
            )
        return _fsdp.ranks_with_same_shard(context, spec, replica.trained, any_mesh=True)
    if context.replica_size() > 1:
        raise Error(
            "Method: --replica needs DDP's own training loop: "
            "remove Method, and wrap the model in DDP"
        )
    return tuple(range(context.group().size))


def ids_to_resume(entry: Entry | None, optimizer: torch.optim.Optimizer) -> set[int]:
    """Return the entry's trained parameters, or none. Workers differ in their empty shards."""
    saved = _checkpoint.trained_in(entry, optimizer)
    return set() if any(map(is_sharded, saved)) else set(map(id, saved))


def _has_history(optimizer: torch.optim.Optimizer) -> bool:
    """Return whether the optimizer's state shows earlier updates."""
    for state in optimizer.state.values():
        if state.get("step") or state.get("momentum_buffer") is not None:
            return True
    return False


class WrappedTraining(Training):
    """With a method, call start_together() once, before the first step."""

    def __init__(
        self, context: Context, trainings: Trainings[Training], replica: Replica, choices: Choices
    ) -> None:
        super().__init__(context, trainings, replica, choices)
        # The id() of its parameters, including those of which this worker's shard is empty.
        self.ids = {
            id(p)
            for p in optimized(replica.optimizer)
            if replica.has(p) or (p.requires_grad and local(p).numel() == 0)
        }

    def successor_with(self, ids: set[int]) -> WrappedTraining:
        """Return the training of the parameters with these id(). This is collective.

        If DDP averages the gradients, it alone decides which parameters are exchanged.
        """
        if ids == self.ids or self.finished or self.is_averaged():
            return self
        old = self.replica
        replica = Replica(old.model, old.optimizer, old.clip, shared=ids)
        successor = WrappedTraining(self.context, self._trainings, replica, self.choices)
        successor.ids = ids
        successor.average.evaluations = self.average.evaluations
        successor.average.plan_evaluations(self.average.every)
        successor.callbacks.after_next_pass = self.callbacks.after_next_pass
        with self.context.record.waiting(), self.context.tally.left_out(self.group):
            for parameter in replica.trained:
                if not old.has(parameter):  # The script may have created it just now.
                    _host.broadcast(self.group, local(parameter))
        successor.replace(self)
        return successor

    # ---- the common start ----

    def start_together(self, entry: Entry | None, every: int, in_training: set[int]) -> None:
        """Bring all workers to the same start, or resume from the entry. This is collective.

        The set has the id() of the tensors that other Methods are training already, which stay as
        they are.
        """
        # Only rank 0 needs the function `evaluate`, but all workers take part in the averages.
        own_numbers = array.array("q", [torch.initial_seed() % _SEED_LIMIT, every])
        seed_of_rank_0, every_of_rank_0 = self.context.group().broadcast(own_numbers)
        if entry and entry["steps"] > 0:
            _resume.resume(self, entry, strict=False)
        else:
            with self._update.copies.replaced_weights(), self.context.tally.left_out(self.group):
                self._broadcast_model(in_training)
            if _has_history(self.replica.optimizer):
                _resume.expect_loss(self)
        self.average.plan_evaluations(every_of_rank_0)
        self._seed_worker(seed_of_rank_0)

    def check_method_fits(self, spec: str) -> None:
        """Raise here what would otherwise fail only at the first step. This is collective."""
        replica = self.replica
        group = self.group
        if not self.is_averaged():
            replica.check(spec)
        if python_file(spec):
            _plugin.read(spec)
        else:
            _builtin.describe(self.context.settings, replica, group, spec)
        signatures = _host.gather_one(group, replica.signature())
        for rank, signature in zip(self.ranks, signatures):
            if signature != signatures[0]:
                raise Error(
                    f"Method: the tensors of workers {self.ranks[0]} and {rank} differ in shape: "
                    "build the same model on all"
                )

    def check_for_restart(self, running: list[Training]) -> None:
        """Call this in the first step, with the trainings that were `running` at the creation."""
        for other in running:
            names = [self.replica.name(p) for p in other.replica.trained if self.replica.has(p)]
            engine = other.engine
            if not names or engine is None or other.spec != self.spec or self.steps > 0:
                continue
            if engine.traits.keeps_state or engine.traits.has_warmup or not engine.agrees:
                text = (
                    f"after step {other.steps}, {listed(names)} get another optimizer with a new "
                    f"Method, so {self.spec} starts anew: call finish() on the old Method first"
                )
                self.report_restart(engine, text)
                return

    def _broadcast_model(self, in_training: set[int]) -> None:
        group = self.group
        for tensor in self.replica.values + self.replica.untrained():
            if tensor.numel() > 0 and id(tensor) not in in_training:
                _host.broadcast(group, tensor)

    def _seed_worker(self, seed_of_rank_0: int) -> None:
        """Give each worker other random numbers. This is collective."""
        world = self.context.group()
        if self.steps > 0:
            states = _host.gather_one(world, checksum(torch.get_rng_state()))
            if _host.all_differ(states):  # The script has restored each worker's own state.
                return
        if world.rank > 0:
            torch.manual_seed(seed_of_rank_0 + _SEED_STRIDE * world.rank + self.steps)

    # ---- DDP ----

    def take_over(self, model: DDP) -> None:
        """Put a DDP model under this method, if it has some of the parameters. It is collective."""
        if not self.spec or self.finished:
            return
        averaged_by_ddp = parameters_of(model)
        if not any(id(parameter) in averaged_by_ddp for parameter in self.replica.trained):
            return
        if ranks_of(model.process_group) != self.ranks:
            raise Error(
                "Method: DDP's group is not that of all workers: "
                "remove Method, and use chorale.launch"
            )
        _ddp.take_over(self.context, model, self.spec, self.choices.carrier)
        for other in self._trainings.unfinished:
            has_relied_on_ddp = other.engine is not None and other.engine.is_plain
            if has_relied_on_ddp and not other.is_averaged():
                other.close()  # Its next step opens an engine that exchanges.
        if self.reads.after_load and self.engine is not None and not self.is_averaged():
            # DDP has just given all workers rank 0's model, but a resumed worker has its own.
            self.reads.after_load(False)

    # ---- checkpoints ----

    def state_dict(self) -> dict:
        """Return the optimizer's state with this worker's entry. This is not collective."""
        optimizer = self.replica.optimizer
        entry = _checkpoint.entry_of(self, optimizer)
        state = optimizer.state_dict()
        if self.spec:
            state = _checkpoint.insert(state, entry, self.context.rank())
        return {**state, "chorale": entry}

    def load(self, optimizer_state: dict, entry: Entry | None) -> None:
        """Restore the optimizer, and the method if there is an entry. This is collective."""
        self.replica.optimizer.load_state_dict(optimizer_state)
        if entry:
            _resume.resume(self, entry, strict=True)
        elif self.spec:
            _resume.expect_loss(self)


def _optimized_ids(trainings: Iterable[Training]) -> set[int]:
    """A sharded parameter is represented by this worker's shard, as in Replica.values."""
    ids: set[int] = set()
    for training in trainings:
        ids.update(id(local(parameter)) for parameter in optimized(training.replica.optimizer))
    return ids


class Wrappers:
    """The Methods of one session that the script still holds, and their trainings."""

    def __init__(self) -> None:
        # The references are weak in both directions, because a training can refer to its Method.
        self._trainings: weakref.WeakKeyDictionary[Any, weakref.ref[WrappedTraining]]
        self._trainings = weakref.WeakKeyDictionary()

    def add(self, method: Any, training: WrappedTraining) -> None:
        """The Method must keep its training alive."""
        self._trainings[method] = weakref.ref(training)

    def trainings(self) -> list[WrappedTraining]:
        """Return the trainings in the order of their creation, which all workers share."""
        found = [reference() for reference in self._trainings.values()]
        return [training for training in found if training is not None]

    def training_of(self, optimizer: Any) -> WrappedTraining | None:
        """Return the training of a Method's next step, or None. This can be collective."""
        if not any(method is optimizer for method in self._trainings):  # It may have no hash.
            return None
        optimizer._take_in_new_parameters()
        return self._trainings[optimizer]()

    def optimized_ids(self) -> set[int]:
        """Return the id() of the parameters that the optimizer of any Method has."""
        return _optimized_ids(self.trainings())

    def ids_in_training(self) -> set[int]:
        """Return those of optimized_ids() whose Method has made a step, and its statistics."""
        begun = [training for training in self.trainings() if training.steps > 0]
        statistics = {id(buffer) for each in begun for buffer in each.replica.statistics()}
        return _optimized_ids(begun) | statistics
