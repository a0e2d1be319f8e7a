"""The trainings that a launcher has taken over from a script, and which optimizer has which.

A training belongs to a set of parameters, not to an optimizer. It therefore continues when the
script replaces or wraps its optimizer. If the set changes, a new training follows the old one.
"""

from __future__ import annotations

import weakref
from typing import Any, Callable, FrozenSet

import torch
from torch.optim import Optimizer

from .. import Error
from . import _checkpoint, _claims, _ddp, _job, _orphans, _resume, _sharded, _training
from ._audit import is_power_of_two
from ._replica import Replica, optimized
from ._training import Training
from ._update import Closure

ParameterIds = FrozenSet[int]

optimizers: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # all that the script has created
_trainings: dict[ParameterIds, TakenTraining] = {}

# An optimizer's step() may call another's, which is then no step of the script. This is the stack
# of the updates that are running.
_running_updates: list[Callable] = []


def is_inside_update() -> bool:
    return len(_running_updates) > 0


def run_update(update: Callable[[], Any]) -> Any:
    """Call a function in which the step() of any optimizer runs as if it were not patched."""
    _running_updates.append(update)
    try:
        return update()
    finally:
        _running_updates.pop()


def run_closure(closure: Closure) -> Any:
    """Call the script's closure from within an update. A step() in it is the script's again."""
    suspended = list(_running_updates)
    _running_updates.clear()
    try:
        return closure()
    finally:
        _running_updates[:] = suspended


class TakenTraining(Training):
    """A training in which the script sees its optimizer and its gradients as it left them."""

    def __init__(
        self, optimizer: Optimizer, model: torch.nn.Module, shared: ParameterIds, ranks: _job.Ranks
    ) -> None:
        replica = Replica(model, optimizer, clip=None, shared=shared)
        super().__init__(replica, _job.launcher_method(), ranks, _job.settings.steps)
        replica.optimize = lambda: run_update(self.update)
        self.at_next_step.append(_ddp.check_no_join)

    def plain_update(self) -> Any:
        # A scheduler replaces the object's step() to count the calls, so use that of the class.
        optimizer = self.replica.optimizer
        return type(optimizer).step(optimizer)

    def is_averaged(self) -> bool:
        return _job.allreduce_of(_job.launcher_method()) is not None

    def follow(self, earlier: TakenTraining) -> None:
        """Continue the count of a training that has some of the same parameters.

        That training ends if it had this optimizer.
        """
        self.lane = earlier.lane
        self.inherited_steps = earlier.steps
        self.steps = max(self.steps, earlier.steps)
        if earlier.finished or earlier.replica.optimizer is not self.replica.optimizer:
            return
        change = f"the trained parameters change after step {self.steps}"
        if earlier.engine is not None and earlier.engine.asynchronous:
            raise Error(f"{self.spec}: {change}: use a method that is not asynchronous")
        if earlier.engine is not None and earlier.engine.keeps_state:
            _job.warn(f"{change}: {self.spec} starts anew")
        earlier.leave()
        earlier.close()

    def step(
        self,
        skips: bool = False,
        call: Callable[..., Any] | None = None,
        closure: Closure | None = None,
    ) -> Any:
        # The check can wait for the device, so it comes ever more rarely.
        if is_power_of_two(self.steps + 1) and not self.is_averaged():
            _orphans.check(_optimized_ids())
        if not skips:
            return super().step(skips, call, closure)
        # A skipped step drops the gradients, but the script may still read them.
        gradients = [parameter.grad for parameter in self.replica.trained]
        result = super().step(skips, call, closure)
        for parameter, gradient in zip(self.replica.trained, gradients):
            parameter.grad = gradient
        return result

    def finish(self, extensible: bool = False) -> bool:
        if self.engine is not None and self.engine.is_plain:
            # DDP leaves nothing to do, and its join() allows loops of unequal length.
            self.leave()
            return False
        return super().finish(extensible)


def _optimized_ids() -> set[int]:
    """Return the id() of all parameters that an optimizer has, or has had in a training."""
    ids: set[int] = set()
    for optimizer in optimizers:
        ids.update(id(parameter) for parameter in optimized(optimizer))
    for shared in _trainings:
        ids.update(shared)
    return ids


def is_wrapped_by_method(optimizer: Any) -> bool:
    """Return whether a chorale.torch.Method trains with this optimizer, and needs no take-over."""
    training = _training.by_optimizer.get(id(optimizer))
    return training is not None and not isinstance(training, TakenTraining)


def _shared_ids(optimizer: Optimizer) -> ParameterIds:
    """Return the optimizer's parameters that DDP or FSDP would average."""
    parameters = optimized(optimizer)
    ids = frozenset(id(parameter) for parameter in parameters)
    by_ddp = ids.intersection(_claims.claimed_ids(parameters))
    if by_ddp:
        return by_ddp
    if _job.world_size() == 1:  # A single worker needs neither DDP nor FSDP.
        return ids
    _sharded.check_recognised(parameters[:1])
    return frozenset(id(parameter) for parameter in parameters if _sharded.is_sharded(parameter))


def _create(optimizer: Optimizer, shared: ParameterIds) -> TakenTraining:
    spec = _job.launcher_method()
    parameters = [parameter for parameter in optimized(optimizer) if id(parameter) in shared]
    claims = _claims.covering(parameters)
    has_several_groups = len({claim.ranks for claim in claims}) > 1
    if has_several_groups and not _job.allreduce_of(spec):
        raise Error(
            f"{spec}: one optimizer has DDP models of different groups: give each its own optimizer"
        )
    if claims:
        ranks = claims[0].ranks
    elif _job.world_size() > 1:
        ranks = _sharded.join(spec, parameters, any_mesh=False)
    else:
        ranks = (0,)
    modules = [claim.module for claim in claims]
    model = modules[0] if len(modules) == 1 else torch.nn.ModuleList(modules)
    return TakenTraining(optimizer, model, shared, ranks)


def _follow_earlier_trainings(training: TakenTraining, shared: ParameterIds) -> None:
    for earlier_shared, earlier in list(_trainings.items()):
        if earlier_shared.isdisjoint(shared):
            continue
        training.follow(earlier)
        was_replaced = earlier.finished and earlier.engine is None
        if was_replaced:
            del _trainings[earlier_shared]


def _resume_if_loaded(optimizer: Optimizer, training: Training) -> None:
    if optimizer not in _checkpoint.loaded:
        return
    entry = _checkpoint.loaded.pop(optimizer)
    if entry:
        _resume.resume(training, entry, strict=False)
    else:
        _resume.expect_loss(training)


def existing_training(optimizer: Optimizer) -> TakenTraining | None:
    """Return the training of the optimizer's parameters, without creating or resuming one."""
    return _trainings.get(_shared_ids(optimizer))


def attach(optimizer: Any) -> TakenTraining | None:
    """Make the optimizer that of its parameters' training, and return the training.

    This creates the training if necessary, and resumes it if the optimizer has loaded a checkpoint.
    Both are collective. The result is None for an optimizer that the launcher leaves alone.
    """
    if optimizer not in optimizers or is_wrapped_by_method(optimizer):
        return None
    shared = _shared_ids(optimizer)
    if not shared:
        return None
    if shared not in _trainings:
        created = _create(optimizer, shared)
        _follow_earlier_trainings(created, shared)
        _trainings[shared] = created
    training = _trainings[shared]
    training.replica.optimizer = optimizer  # The script may have replaced or wrapped the last one.
    _resume_if_loaded(optimizer, training)
    return training
