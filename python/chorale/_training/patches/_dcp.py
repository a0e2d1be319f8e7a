"""Makes torch.distributed.checkpoint store one replica, and keep the method's entries.

torch takes each tensor that several ranks offer from any of them. Under a method the ranks differ,
so Adam's two moments would come from different workers. These patches take each tensor from the
lowest rank that has it, which belongs to the first replica.
"""

from __future__ import annotations

import contextvars
import dataclasses
import functools
import importlib
import re
from typing import Any, Callable

from ... import _patches
from .. import _session
from ..checkpoints._checkpoint import METHOD, RESIDUALS
from ..exchanging import _feedback

# True while torch calls step() at the rate 0 to create an optimizer's state, which is no step of
# the training.
only_initialises = contextvars.ContextVar("only_initialises", default=False)

# In a flattened state, the key of a method's entry follows its group's path.
_FLAT_ENTRY_KEY = re.compile(
    rf"(?P<path>.*)\.(?P<key>(?P<kind>{METHOD}|{RESIDUALS}) (?P<rank>\d+))"
)


def module(name: str) -> Any:
    """Return one of torch's checkpoint modules, or None if this torch lacks it."""
    try:
        return importlib.import_module(f"torch.distributed.checkpoint.{name}")
    except ImportError:
        return None


def _initialise(original: Callable, optim: Any) -> None:
    token = only_initialises.set(True)
    try:
        original(optim)
    finally:
        only_initialises.reset(token)


@functools.lru_cache(maxsize=None)
def install_initialiser() -> None:
    """Any training needs this patch, even without a method. Further calls do nothing."""
    _patches.around_if_present("state_dict._init_optim_state", _initialise)


# ---- one replica ----


def _from_lowest_ranks(plans: list[Any]) -> list[Any]:
    """Leave each item only in the first plan that has it. Plans of a load stay as they are."""
    if not isinstance(plans[0], module("planner").SavePlan):
        return plans
    lowest_rank: dict[Any, int] = {}
    for rank, plan in enumerate(plans):
        for item in plan.items:
            lowest_rank.setdefault(item.index, rank)
    reduced = []
    for rank, plan in enumerate(plans):
        items = [item for item in plan.items if lowest_rank[item.index] == rank]
        reduced.append(dataclasses.replace(plan, items=items))
    return reduced


def _reduce_scatter(
    original: Callable, wrapper: Any, step: str, map_fun: Callable, reduce_fun: Callable
) -> Any:
    """Give any planner, even the script's own, plans without duplicates."""

    def reduce_without_duplicates(plans: list[Any]) -> Any:
        return reduce_fun(_from_lowest_ranks(plans))

    return original(wrapper, step, map_fun, reduce_without_duplicates)


def _dedup_save_plans(original: Callable, plans: list[Any], *arguments: Any) -> Any:
    """The default planner may add plans from its cache, which can have duplicates."""
    return original(_from_lowest_ranks(plans), *arguments)


def _execute_save(original: Callable, *arguments: Any, planner: Any = None, **named: Any) -> Any:
    """A saving process has none of these patches, but it gets a copy of the planner."""
    if planner is None:
        planner = module("default_planner").DefaultSavePlanner()
    planner.dedup_save_to_lowest_rank = True
    return original(*arguments, planner=planner, **named)


# ---- the method's entries ----


def _entry_keys(flat_state: dict) -> list[re.Match[str]]:
    matches = (_FLAT_ENTRY_KEY.fullmatch(str(key)) for key in flat_state)
    return [match for match in matches if match]


def _stand_in(own: re.Match[str], stored: list[re.Match[str]]) -> str | None:
    """Return the stored key that a worker reads if it did not exist when the checkpoint was saved.

    Replicas consist of consecutive ranks, so the remainder is a rank that held the same shard.
    """
    key_of_rank = {int(each["rank"]): each.string for each in stored if each["path"] == own["path"]}
    rank = int(own["rank"])
    if rank in key_of_rank or not key_of_rank:
        return None
    return key_of_rank.get(rank % len(key_of_rank))


def _create_load_plan(
    original: Callable, state: dict, metadata: Any, *arguments: Any, **named: Any
) -> Any:
    """Let a checkpoint load that has no entries, or those of fewer workers.

    An emptied entry tells the optimizer that there is none. Either all ranks get an entry or none
    does, because only a rank with an entry enters the collective resume.
    """
    all_stored = _entry_keys(metadata.state_dict_metadata)
    wanted = dict(state)
    own_keys = {}  # by the stored key that stands in
    for match in _entry_keys(state):
        stored = [each for each in all_stored if each["kind"] == match["kind"]]
        stand_in = _stand_in(match, stored)
        if not stored:
            entry = wanted.pop(match.string)[0]
            entry.clear()
        elif stand_in is not None:
            wanted[stand_in] = wanted.pop(match.string)
            own_keys[stand_in] = match.string
    plan = original(wanted, metadata, *arguments, **named)
    return dataclasses.replace(plan, items=[_redirected(item, own_keys) for item in plan.items])


def _redirected(item: Any, own_keys: dict[str, str]) -> Any:
    """Let a read of a stand-in fill this worker's own entry."""
    own_key = own_keys.get(item.dest_index.fqn)
    if own_key is None:
        return item
    return dataclasses.replace(item, dest_index=type(item.dest_index)(own_key))


def _flatten(original: Callable, state: dict) -> dict:
    """Keep each entry once. torch repeats a group's keys for each of its parameters."""
    flat = original(state)
    seen = set()
    for match in _entry_keys(flat):
        identity = id(flat[match.string])
        if identity in seen:
            del flat[match.string]
        seen.add(identity)
    return flat


def _unflatten(original: Callable, optimizer: Any, flat: dict, *arguments: Any) -> dict:
    """Add the entries. torch looks only for the keys that the optimizer's groups have."""
    state = original(optimizer, flat, *arguments)
    first_group = state["param_groups"][0]
    for match in _entry_keys(flat):
        # The path is "param_groups.PARAMETER". The parameter may be another optimizer's.
        _, _, parameter_name = match["path"].partition(".")
        if parameter_name in first_group["params"]:
            first_group[match["key"]] = flat[match.string]
    return state


_FUNCTIONS: dict[str, Callable] = {
    "_DistWrapper.reduce_scatter": _reduce_scatter,
    "default_planner.dedup_save_plans": _dedup_save_plans,
    "_ProcessBasedAsyncCheckpointExecutor.execute_save": _execute_save,
    "default_planner.create_default_local_load_plan": _create_load_plan,
    "state_dict._flatten_optim_state_dict": _flatten,
    "state_dict._unflatten_optim_state_dict": _unflatten,
}


def _if_needed(function: Callable, original: Callable, /, *arguments: Any, **named: Any) -> Any:
    """The patches outlast their session, and a later session may be synchronous."""
    models_can_differ = _session.has_started() and _session.current().models_can_differ
    if models_can_differ or _feedback.of_model:
        return function(original, *arguments, **named)
    return original(*arguments, **named)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches. Further calls do nothing."""
    for label, function in _FUNCTIONS.items():
        _patches.around_if_present(label, functools.partial(_if_needed, function))
