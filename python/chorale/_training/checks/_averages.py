"""Finds the moving averages (EMAs) of a model, in other modules or in lists and dictionaries.

Each worker's EMA follows that worker's own weights. An EMA is linear, so the mean of the workers'
EMAs is the EMA of the average model, and the workers need to exchange them only for a read.

A copy is a set of tensors with the shapes of the model's. It follows the model once it has changed
to values that the script has neither loaded nor read. A read recognises an EMA by its values.
"""

from __future__ import annotations

import dataclasses
import inspect
import weakref
from types import ModuleType
from typing import Any, Iterable, Iterator, Mapping, Sequence

import torch
from torch import Tensor
from torch.nn import Module
from torch.nn.parameter import is_lazy
from torch.optim import Optimizer

from ..model._inputs import script_frames
from ..model._replica import Replica, checksum, flatten, statistics_of
from ..model._sharded import local
from ..model._tensors import can_hash, sample

_STEPS_PER_LOOK = 16  # A look at a copy makes the host wait for a GPU, so there it is rare.
_DEPTH = 3  # It reaches a container such as self.ema.shadow.
_MOST_ITEMS = 64  # A longer container holds data, unless it is a copy itself.
_LEAST_COSINE = 0.5  # with the weights; gradients have their shapes too
_UNEXPLAINED_SHARE = 0.01  # of a change; with more, the change was no step towards the model
_LARGEST_SHARE = 0.95  # of the way to the model; a longer step has replaced the average


def _flat_sample(tensors: Sequence[Tensor]) -> Tensor:
    return flatten(sample(tensors), torch.float64)


def _parts_of(value: Any) -> Mapping:
    """Return what a container or a plain object holds, but nothing of an optimizer's state."""
    kind = type(value)  # isinstance() would run the code of proxy objects.
    if issubclass(kind, dict):
        return {} if "param_groups" in value else value
    if issubclass(kind, (list, tuple)):
        return dict(enumerate(value)) if len(value) <= _MOST_ITEMS else {}
    is_library = str(kind.__module__).startswith(("torch.", "chorale."))
    is_opaque = is_library or issubclass(kind, (Optimizer, Tensor, type, ModuleType))
    try:
        return {} if is_opaque else object.__getattribute__(value, "__dict__")
    except AttributeError:
        return {}


def _variables() -> dict[tuple, Any]:
    """Return the variables of the script's running functions."""
    found: dict[tuple, Any] = {}
    for frame in script_frames():
        for names in frame.f_globals, frame.f_locals:
            owner = id(names) if names is frame.f_globals else frame.f_code
            found.update(((owner, key), value) for key, value in names.items() if key[:2] != "__")
        if type(names) is dict and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
            names.clear()  # Before Python 3.13 this is a copy, which would keep tensors alive.
    return found


@dataclasses.dataclass
class _Copy:
    """What the latest look has seen of a copy."""

    values: int  # the checksum of a sample
    first: weakref.ref[Tensor]
    tensors: list[Tensor] = dataclasses.field(default_factory=list)  # only if it follows
    own_changes: int = 0  # the looks before which it has changed without a read of the model


class Averages:
    """The copies of one replica's model. The script has copied, loaded or read the `modules`."""

    def __init__(self, replica: Replica, modules: Mapping[int, Module]) -> None:
        self._replica = replica
        self._modules = modules
        self._other_modules: weakref.WeakValueDictionary[int, Module]
        self._other_modules = weakref.WeakValueDictionary()  # These are no copies.
        self._copies: dict[Any, _Copy] = {}  # by a module's id(), or by a container's path
        self._layouts: dict[tuple, list[int]] = {}
        self._known_values: set[int] = set()  # These two hold since the latest look.
        self.has_read_model = False
        self._latest_look = 0

    def counterparts(self, value: Any) -> list[Tensor]:
        """Return a module's or container's version of the replica's values and any statistics."""
        replica = self._replica
        if issubclass(type(value), Module):
            parameters = _floats(value.parameters())
            with_statistics = self._aligned(parameters + statistics_of(value.modules()))
            return with_statistics or self._aligned(parameters)
        if not issubclass(type(value), (list, tuple, dict)):
            return []
        items = value.values() if isinstance(value, dict) else value
        is_possible = len(replica.trained) <= len(value) <= _MOST_ITEMS * len(replica.trained)
        has_tensors = is_possible and issubclass(type(next(iter(items))), Tensor)
        return self._aligned(_floats(items)) if has_tensors else []

    def _aligned(self, tensors: list[Tensor]) -> list[Tensor]:
        self._layouts = self._layouts or _layouts_of(self._replica)
        positions = self._layouts.get(tuple(tensor.shape for tensor in tensors), [])
        found = [local(tensors[position]) for position in positions]
        return found if all(map(can_hash, found)) else []

    def within(self, parts: Mapping, depth: int = _DEPTH) -> Iterator[tuple[tuple, list[Tensor]]]:
        """Yield the path and the counterparts of each container among these values."""
        for key, value in list(parts.items()):
            tensors = [] if issubclass(type(value), Module) else self.counterparts(value)
            inner = {} if tensors or depth == 1 else _parts_of(value)
            if tensors:
                yield (key,), tensors
            elif 0 < len(inner) <= _MOST_ITEMS or not issubclass(type(value), dict):
                yield from (((key, *path), each) for path, each in self.within(inner, depth - 1))

    def _in_modules(self) -> dict[Any, list[Tensor]]:
        found = {}
        for key, module in list(self._modules.items()):
            if key not in self._other_modules:
                found[key] = self.counterparts(module)
                if not found[key]:
                    self._other_modules[key] = module
        return found

    def note_known(self, tensors: Sequence[Tensor]) -> None:
        """The script has read or loaded these values, so a copy that takes them follows nothing."""
        samples = sample(tensors[: len(self._replica.trained)])
        rounded = [each.to(value.dtype) for each, value in zip(samples, self._replica.values)]
        self._known_values.add(checksum(flatten(rounded, torch.float64)))

    def followers(self) -> list[list[Tensor]]:
        """Return the tensors of the moving averages. A script may replace those of a container."""
        following = {key: copy for key, copy in self._copies.items() if copy.tensors}
        if any(isinstance(key, tuple) for key in following):
            for path, tensors in self.within(_variables()):
                if path in following:
                    following[path].tensors = tensors
        return [copy.tensors for copy in following.values()]

    def follow_own_weights(self) -> bool:
        """Return whether some moving average is right only as the mean over the workers."""
        return any(copy.own_changes > 1 for copy in self._copies.values())

    def look_if_due(self, steps: int, earlier: list[Tensor], trained: Iterable[Tensor]) -> None:
        """Call this after each step, with the model of the step before and all trained tensors."""
        is_cheap = self._replica.device.type == "cpu"
        awaits_change = is_cheap and any(not copy.tensors for copy in self._copies.values())
        if steps > _STEPS_PER_LOOK and steps % _STEPS_PER_LOOK > 1 and not awaits_change:
            return
        found = {**self._in_modules(), **dict(self.within(_variables()))}
        addresses = {local(each).data_ptr() for each in trained} if found else set()
        copies = {}
        for key, tensors in found.items():
            if tensors and tensors[0].data_ptr() not in addresses:
                addresses.add(tensors[0].data_ptr())
                copies[key] = self._examine(key, tensors, earlier, steps == self._latest_look + 1)
        self._copies = copies
        self._known_values = set()
        self.has_read_model = False
        self._latest_look = steps

    def _examine(
        self, key: Any, tensors: list[Tensor], earlier: list[Tensor], is_next_step: bool
    ) -> _Copy:
        count = len(self._replica.trained)
        values = _flat_sample(tensors[:count])
        new = _Copy(checksum(values), weakref.ref(tensors[0]))
        old = self._copies.get(key, new)
        has_changed = new.values != old.values and new.values not in self._known_values
        if has_changed and isinstance(key, tuple) and not old.tensors and earlier:
            # A variable may also get a backup of the weights now and then, or their gradients.
            weights = _flat_sample(earlier[:count])
            is_updated = is_next_step or old.first() is tensors[0]
            resembles = bool(torch.cosine_similarity(values, weights, dim=0) > _LEAST_COSINE)
            has_changed = is_updated and resembles and not torch.equal(values, weights)
        if has_changed or old.tensors:
            new.tensors = tensors
        new.own_changes = old.own_changes + (has_changed and not self.has_read_model)
        return new


def _floats(values: Iterable[Any]) -> list[Tensor]:
    tensors = [each for each in values if isinstance(each, Tensor) and not is_lazy(each)]
    return [tensor for tensor in tensors if tensor.is_floating_point()]


def _layouts_of(replica: Replica) -> dict[tuple, list[int]]:
    """Return the shapes in each usual list of a model's tensors, and where the wanted ones are."""
    parameters = list(replica.model.parameters())
    statistics = replica.statistics()
    state = []  # as in state_dict(), whose hooks must not run
    for _, layer in replica.model.named_modules(remove_duplicate=False):
        state += [*layer.parameters(recurse=False), *statistics_of([layer])]
    layouts = {}
    for listed in map(_floats, (state, parameters + statistics, parameters, replica.trained)):
        positions = {id(tensor): position for position, tensor in enumerate(listed)}
        for wanted in replica.trained, replica.trained + statistics:
            if all(id(tensor) in positions for tensor in wanted):
                layouts[tuple(each.shape for each in listed)] = [positions[id(t)] for t in wanted]
    return layouts


def share_of_update(
    now: Sequence[Tensor], average: Sequence[Tensor], models: Iterable[Sequence[Tensor]]
) -> float | None:
    """Return the share of the way by which an EMA has moved from `average` towards some model.

    The result is None if no such update, nor its absence, explains the tensors.
    """
    if not now or len(now) != len(average):
        return None
    start = _flat_sample(average)
    change = _flat_sample(now) - start
    fits = [(float(change.norm()), 0.0)]
    for model in models:
        way = _flat_sample(model) - start
        if way.any():
            share = float(change @ way / (way @ way))
            fits.append((float((change - share * way).norm()), share))
    unexplained, share = min(fits)
    rounding = 2 * torch.finfo(now[0].dtype).eps * start.norm()
    is_explained = unexplained <= _UNEXPLAINED_SHARE * change.norm() + rounding
    return share if is_explained and share <= _LARGEST_SHARE else None
