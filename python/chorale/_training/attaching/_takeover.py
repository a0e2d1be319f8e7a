"""Finds the training of each optimizer in a script that a launcher runs.

A training belongs to a set of parameters, not to an optimizer. It therefore continues when the
script replaces or wraps its optimizer. If the set changes, a new training follows the old one.

Creating and resuming a training are collective. All workers run the same script, so they stay in
step as long as this module acts in the order of the script's calls. It therefore never starts a
collective while it iterates over a set, whose order depends on addresses.
"""

from __future__ import annotations

import weakref
from typing import Any, FrozenSet

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

from ... import Error
from ..checkpoints import _resume
from ..checkpoints._checkpoint import Entry, LoadedEntries, trained_in
from ..checks._rules import is_power_of_two
from ..context._claims import Claim
from ..context._context import Context
from ..context._ranks import Ranks
from ..model import _sharded
from ..model._replica import Replica, optimized
from ..stepping._training import Training
from ..stepping._trainings import Trainings
from . import _ddp, _fsdp
from ._nesting import Nesting
from ._taken import TakenTraining

ParameterIds = FrozenSet[int]


class Takeover:
    """The take-over of one script by the launcher's method, which is the `spec`."""

    def __init__(
        self, context: Context, trainings: Trainings[Training], loaded: LoadedEntries, spec: str
    ) -> None:
        self.spec = spec
        self.nesting = Nesting()
        self._context = context
        self._trainings = trainings
        self._loaded = loaded
        self._optimizers: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # all of the script's
        self._late: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # created after a step
        # This keeps each trained model alive, so no id() here or in Coverage is ever reused.
        self._by_parameters: dict[ParameterIds, TakenTraining] = {}

    # ---- what the script creates ----

    def add_optimizer(self, optimizer: Optimizer) -> None:
        if optimizer not in self._optimizers and self._trainings.most_steps() > 0:
            self._late.add(optimizer)
        self._optimizers.add(optimizer)

    def add_model(self, model: DDP) -> None:
        """Put a new DDP model under the method. This is collective."""
        _ddp.take_over(self._context, model, self.spec)
        # DDP has just given all workers rank 0's model. If an optimizer has loaded a checkpoint
        # before, resuming gives each worker its own model back.
        for optimizer in list(self._loaded):
            if self._context.claims.covering(optimized(optimizer)):
                self._resume_if_loaded(optimizer)

    def note_load(self, optimizer: Optimizer, entry: Entry | None) -> None:
        """Resume the training, unless the DDP model is still to come. This is collective."""
        is_initial = entry and entry["steps"] == 0
        running = self.existing_training(optimizer) if is_initial else None
        if entry and running:
            _resume.roll_back(running)
        if not is_initial and not self._context.is_synchronous(self.spec):
            self._loaded[optimizer] = entry
            self._resume_if_loaded(optimizer)

    def note_end_of_script(self, has_failed: bool) -> None:
        """The launcher calls this before it finishes the trainings."""

    # ---- questions without communication ----

    def is_wrapped_by_method(self, optimizer: Any) -> bool:
        """Return whether a chorale.torch.Method trains with this optimizer."""
        training = self._trainings.created_with(optimizer)
        return training is not None and not isinstance(training, TakenTraining)

    def leaves_alone(self, optimizer: Any) -> bool:
        """True for a Method's optimizer, and for one that was never constructed or copied."""
        return optimizer not in self._optimizers or self.is_wrapped_by_method(optimizer)

    def existing_training(self, optimizer: Optimizer) -> TakenTraining | None:
        """Return the training of the optimizer's parameters, without creating or resuming one."""
        # A change of the optimizer's parameters takes effect only in its next step.
        trainings = reversed(self._by_parameters.values())
        last = next((each for each in trainings if each.replica.optimizer is optimizer), None)
        return self._by_parameters.get(self._shared_ids(optimizer), last)

    def check_update(self, optimizer: Optimizer, training: Training | None) -> None:
        """Call this after each step() of the script, with the result of attach()."""
        is_in_run = training is not None or bool(self._trainings.unfinished)
        is_methods_own = training is None and self._trainings.is_busy  # such as an outer optimizer
        if not is_in_run or is_methods_own or self.leaves_alone(optimizer):
            return
        if self._context.world_size() == 1 and not self._context.settings.sites:
            return
        self._trainings.coverage.check_update(
            optimizer,
            is_covered=training.replica.has if training else lambda _: False,
            step=training.steps if training else self._trainings.most_steps(),
            cure="let DDP wrap it while it is not frozen",
        )

    def check_method_takes_effect(self) -> None:
        """An optimizer outside DDP stays local, but the method must get at least one optimizer."""
        if not self._trainings.is_empty():
            return
        if any(self._has_distributed_parameters(optimizer) for optimizer in self._optimizers):
            return
        if self._context.claims.every():
            cause = "no optimizer has DDP's own parameters"
        else:
            cause = "the script has no DDP or FSDP2 model"
        raise Error(
            f"{self.spec}: {cause}, so the method would never take effect: "
            "wrap the model in DistributedDataParallel, "
            "or add optimizer = chorale.torch.Method(model, optimizer)",
            "script",
        )

    def _has_distributed_parameters(self, optimizer: Optimizer) -> bool:
        parameters = optimized(optimizer)
        if self._context.claims.covering(parameters):
            return True
        return any(_sharded.is_sharded(parameter) for parameter in parameters)

    def _shared_ids(self, optimizer: Optimizer) -> ParameterIds:
        """Return the optimizer's parameters that DDP or FSDP would average."""
        parameters = optimized(optimizer)
        ids = frozenset(id(parameter) for parameter in parameters)
        by_ddp = ids.intersection(self._context.claims.claimed_ids(parameters))
        if by_ddp:
            return by_ddp
        if self._context.world_size() == 1:  # A single worker needs neither DDP nor FSDP.
            return ids
        _sharded.check_recognised(parameters[:1])
        return frozenset(id(each) for each in parameters if _sharded.is_sharded(each))

    def check_pass_before_steps(self) -> None:
        """A script that updates its weights itself, as in a hook, would never reach a step."""
        if is_power_of_two(self._context.tally.passes):
            self._check_orphans(step=0)

    def _check_orphans(self, step: int) -> None:
        """A parameter is no orphan if an optimizer has it, or has had it in a training."""
        optimized_ids: set[int] = set()
        for optimizer in self._optimizers:
            optimized_ids.update(id(parameter) for parameter in optimized(optimizer))
        for shared in self._by_parameters:
            optimized_ids.update(shared)
        names = self._trainings.coverage.learning_orphans(optimized_ids)
        if names:
            self._report_orphans(names, step)

    def _report_orphans(self, names: list[str], step: int) -> None:
        raise Error(
            f"{self.spec}: {names[0]} learns without an optimizer, so the workers would "
            "drift apart: update it by a torch.optim.Optimizer"
        )

    # ---- attaching ----

    def attach(self, optimizer: Any) -> TakenTraining | None:
        """Before a step, make the optimizer that of its parameters' training, and return that.

        This creates the training if necessary, and resumes it if the optimizer has loaded a
        checkpoint. Both are collective. The result is None for an optimizer that stays local.
        """
        if self.leaves_alone(optimizer):
            return None
        self._resume_if_loaded(optimizer)
        has_unfrozen = self._context.claims.take_in(
            p for p in optimized(optimizer) if p.requires_grad
        )
        shared = self._shared_ids(optimizer)
        return self._training_of(optimizer, shared, has_unfrozen) if shared else None

    def _training_of(
        self, optimizer: Optimizer, shared: ParameterIds, has_unfrozen: bool = False
    ) -> TakenTraining:
        if shared not in self._by_parameters:
            created = self._create(optimizer, shared)
            self._follow_earlier_trainings(created, shared, has_unfrozen)
            self._by_parameters[shared] = created
        training = self._by_parameters[shared]
        training.use_optimizer(optimizer)
        return training

    def _create(self, optimizer: Optimizer, shared: ParameterIds) -> TakenTraining:
        parameters = [parameter for parameter in optimized(optimizer) if id(parameter) in shared]
        claims = self._context.claims.covering(parameters)
        ranks = self._ranks_of_replicas(parameters, claims)
        modules = [claim.module for claim in claims]
        model = modules[0] if len(modules) == 1 else torch.nn.ModuleList(modules)
        replica = Replica(model, optimizer, clip=None, shared=shared)
        return TakenTraining(
            self._context, self._trainings, replica, ranks, self.nesting, self._check_orphans
        )

    def _ranks_of_replicas(self, parameters: list[Tensor], claims: list[Claim]) -> Ranks:
        context = self._context
        has_several_groups = len({claim.ranks for claim in claims}) > 1
        if has_several_groups and not context.is_synchronous(self.spec):
            raise Error(
                f"{self.spec}: one optimizer has DDP models of different groups: "
                "give each its own optimizer"
            )
        if claims:
            return claims[0].ranks
        if context.world_size() == 1:
            return (0,)
        return _fsdp.ranks_with_same_shard(context, self.spec, parameters, any_mesh=False)

    def _follow_earlier_trainings(
        self, training: TakenTraining, shared: ParameterIds, has_unfrozen: bool
    ) -> None:
        """An earlier training with another optimizer may go on, unless a new stage has ended it.

        Optimizers that take turns exist before the first step, whereas a later one is a successor.
        """
        for earlier_shared, earlier in list(self._by_parameters.items()):
            if earlier_shared.isdisjoint(shared):
                continue
            has_all = shared.issuperset(earlier_shared)
            has_same_optimizer = earlier.replica.optimizer is training.replica.optimizer
            can_hand_over = earlier.engine is not None and not earlier.engine.traits.asynchronous
            is_successor = can_hand_over and training.replica.optimizer in self._late
            is_next_stage = has_all and (has_unfrozen or is_successor) and training.engine is None
            if not earlier.finished and (has_same_optimizer or is_next_stage):
                training.replace(earlier)
                del self._by_parameters[earlier_shared]
                continue
            training.follow(earlier)
            if has_all:
                earlier.note_covered()

    def _resume_if_loaded(self, optimizer: Optimizer) -> None:
        """Resume with the checkpoint's parameters, whichever the script has unfrozen so far."""
        if optimizer not in self._loaded:
            return
        saved = trained_in(self._loaded[optimizer], optimizer)
        self._context.claims.take_in(saved)
        shared = self._shared_ids(optimizer)
        if not shared:
            return
        entry = self._loaded.pop(optimizer)
        is_sharded = any(map(_sharded.is_sharded, saved))  # An empty shard is never listed.
        if saved and not is_sharded:
            shared = shared.intersection(map(id, saved)) or shared
        training = self._training_of(optimizer, shared)
        if entry:
            _resume.resume(training, entry, strict=False)
        else:
            _resume.expect_loss(training)
