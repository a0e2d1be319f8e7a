"""Finds an optimizer's own copies of the weights, by which it could undo the method's exchanges.

During the first updates, every set of tensors that is shaped like the weights is compared with
samples of the weights from before and after the update:

- A master copy equals the weights after every update, as float32 master weights do. Whatever an
  exchange adds to the weights is added to this copy too.
- A copy that equals the old weights may still turn out either way, and is examined again.
- A copy that lags, as in Lookahead or dual averaging, is left to _undoing.py. Moving it would be
  right for some optimizers and wrong for others.

A set's name is its key in the optimizer's state, or the name of its attribute.
"""

from __future__ import annotations

import collections
import contextlib
from typing import Any, Iterator, NamedTuple

import torch
from torch import Tensor
from torch.optim import Optimizer

import chorale

from ..context import _host
from ..context._context import Context
from ..model._objects import instances_of
from ..model._replica import Replica, digest, flatten, optimized
from ..model._sharded import local
from ..model._tensors import SAMPLE_SIZE, has_memory, leaves, sample

_EXAMINED_UPDATES = 16  # Some forms of Lookahead create their copy after 5 to 10 updates.
_SHARING_STEPS = 4  # In these first steps, the workers tell each other their master's name.

# Moments and step sizes are not this close to so many weights by chance.
_RESEMBLING_DISTANCE = 0.25  # relative to the norm of the weights
_RESEMBLING_ELEMENTS = SAMPLE_SIZE // 2


class _Copy(NamedTuple):
    """A tensor of the optimizer that is shaped like one parameter."""

    position: int  # the parameter's index in replica.trained
    tensor: Tensor


class _Master(NamedTuple):
    """One parameter's master copy."""

    position: int
    tensor: Tensor
    last_weights: Tensor  # the parameter's value when the master was last in step with it


def _is_close(copy: Tensor, value: Tensor) -> Tensor:
    """Return for each element whether the copy equals the value, in the value's precision."""
    limits = torch.finfo(value.dtype)
    return torch.isclose(copy.to(value), value, rtol=limits.eps, atol=limits.tiny)


def _all_close(copies: list[Tensor], values: list[Tensor]) -> bool:
    return all(_is_close(copy, value).all() for copy, value in zip(copies, values))


def _all_zero(tensors: list[Tensor]) -> bool:
    return not any(tensor.any() for tensor in tensors)


def _resembles(copies: list[Tensor], values: list[Tensor]) -> bool:
    copy = flatten(copies, torch.float32)
    value = flatten(values, torch.float32)
    if len(value) < _RESEMBLING_ELEMENTS:
        return False
    return bool((copy - value).norm() < _RESEMBLING_DISTANCE * value.norm())


def _is_third_party(optimizer: Optimizer) -> bool:
    """The updates of torch.optim start from the model's weights, so they need no examination."""
    return type(optimizer) not in vars(torch.optim).values()


def _with_wrappers(optimizer: Optimizer) -> set[Optimizer]:
    """Add the optimizers that hold this one, as Lookahead does. It has no link to them."""
    others = instances_of(Optimizer)
    return {optimizer, *(each for each in others if id(optimizer) in map(id, vars(each).values()))}


def _per_parameter(owner: Optimizer, parameters: list[Tensor]) -> Iterator[tuple[str, Tensor, Any]]:
    """Yield the name, the parameter and the value of all that the owner keeps per parameter."""
    state = getattr(owner, "state", {})
    for parameter in parameters:
        for key, value in state.get(parameter, {}).items():
            yield str(key), parameter, value
    for name, attribute in vars(owner).items():
        if name == "state":
            continue
        values = leaves(attribute)
        if len(values) == len(parameters):
            for parameter, value in zip(parameters, values):
                yield name, parameter, value


def _could_be_copy(value: Any, parameter: Tensor) -> bool:
    return (
        isinstance(value, Tensor)
        and has_memory(local(value))
        and local(value).shape == local(parameter).shape
        and local(value).data_ptr() != local(parameter).data_ptr()
    )


class Copies:
    """The copies of the weights in one replica's optimizer."""

    def __init__(self, context: Context, replica: Replica) -> None:
        self._context = context
        self._replica = replica
        self._steps = 0
        self._owners: set[Optimizer] = set()
        self._examined_names: set[str] = set()  # These have been compared at least once.
        self._dismissed_names: set[str] = set()  # These are no masters, and need no further look.
        self._master_names: set[str] = set()
        self._masters: list[_Master] = []
        self.lagging_names: list[str] = []  # The caller removes those that it has dealt with.

    def has_masters(self) -> bool:
        return bool(self._master_names)

    def may_exist(self) -> bool:
        return bool(self._owners)

    def begin_with_new_optimizer(self) -> None:
        """Forget the last optimizer's copies. The caller counts the updates from 1 again."""
        self._steps = 0
        self._owners = set()
        self._examined_names = set()
        self._master_names = set()
        self._masters = []

    @contextlib.contextmanager
    def followed(self, update: int) -> Iterator[list[Tensor]]:
        """Surround an update, counted from 1.

        Yield a sample of the weights as long as the optimizer is examined, and then an empty list.
        """
        if update == 1 and _is_third_party(self._replica.optimizer):
            self._owners = {self._replica.optimizer}
        self.move_masters()
        examines = bool(self._owners) and update <= _EXAMINED_UPDATES
        before = sample(self._replica.values) if examines else []
        yield before
        if before:
            for name, copies in self._find().items():
                if name not in self._dismissed_names:
                    self._classify(name, copies, before)
        self._remember_masters()

    @contextlib.contextmanager
    def replaced_weights(self) -> Iterator[None]:
        """Surround a change of the weights before the first update. Their copies get it too."""
        self._owners = _with_wrappers(self._replica.optimizer)
        values = self._replica.values
        for name, copies in self._find().items():
            weights = sample([values[copy.position] for copy in copies])
            held = sample([copy.tensor for copy in copies])
            if not _all_zero(weights) and _all_close(held, weights):
                self._master_names.add(name)
        self._remember_masters()
        yield
        self.move_masters()
        self.begin_with_new_optimizer()

    def end_step(self, group: chorale.Group | None) -> None:
        """Let the masters follow the exchanges. With a `group`, the first calls are collective."""
        self._steps += 1
        shares_names = self._steps <= _SHARING_STEPS and _is_third_party(self._replica.optimizer)
        if group is not None and shares_names:
            self._share_master_name(group)
        self.move_masters()

    def _share_master_name(self, group: chorale.Group) -> None:
        """A worker whose shard has only zeros cannot recognise the master by itself."""
        # A worker without a master sends the empty name, which matches no set of tensors.
        own_name = min(self._master_names, default="")
        numbers = _host.gather_one(group, digest(own_name))
        for name in self._find():
            if digest(name) in numbers:
                self._master_names.add(name)

    def _find(self) -> dict[str, list[_Copy]]:
        """Return the tensors that are shaped like the weights, by name."""
        positions = {id(p): position for position, p in enumerate(self._replica.trained)}
        parameters = optimized(self._replica.optimizer)
        # A wrapper may share its state with its optimizer, so the inner keys are the tensors' id().
        found: dict[str, dict[int, _Copy]] = collections.defaultdict(dict)
        for owner in self._owners:
            for name, parameter, value in _per_parameter(owner, parameters):
                if id(parameter) in positions and _could_be_copy(value, parameter):
                    found[name][id(value)] = _Copy(positions[id(parameter)], local(value))
        return {name: list(copies.values()) for name, copies in found.items()}

    def _classify(self, name: str, copies: list[_Copy], before: list[Tensor]) -> None:
        """Compare one set of tensors with the weights before and after an update."""
        values = self._replica.values
        old_weights = [before[copy.position] for copy in copies]
        new_weights = sample([values[copy.position] for copy in copies])
        if _all_zero(old_weights + new_weights):  # Zeros prove nothing.
            return
        held = sample([copy.tensor for copy in copies])
        equals_new = _all_close(held, new_weights)
        equals_old = _all_close(held, old_weights)
        # The first comparison would have dismissed a set that equalled no weights.
        has_equalled_weights = equals_new or name in self._examined_names
        self._examined_names.add(name)

        if equals_new and not _all_zero(new_weights):
            self._master_names.add(name)
            return
        self._master_names.discard(name)
        if equals_old:
            return
        self._dismissed_names.add(name)
        if not _all_zero(new_weights) and (has_equalled_weights or _resembles(held, new_weights)):
            self.lagging_names.append(name)

    def _remember_masters(self) -> None:
        """Note the weights that an update has left. An update may also replace the masters."""
        self._masters = []
        if not self._master_names:
            return
        found = self._find()
        values = self._replica.values
        for name in self._master_names:
            for copy in found.get(name, []):
                weights = values[copy.position].detach().clone()
                self._masters.append(_Master(copy.position, copy.tensor, weights))

    @torch.no_grad()
    def move_masters(self) -> None:
        """Give each master the new weights, plus the low bits that its parameter cannot hold."""
        if not self._masters:
            return
        values = self._replica.values
        for position, master, last_weights in self._masters:
            low_bits = master - last_weights.to(master)
            moved = values[position].to(master) + low_bits
            # An element that differs was set by somebody else, such as a load, and stays.
            is_in_step = _is_close(master, last_weights).to(master.device)
            master.copy_(torch.where(is_in_step, moved, master))
            last_weights.copy_(values[position])
