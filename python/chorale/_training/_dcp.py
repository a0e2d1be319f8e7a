"""Makes torch.distributed.checkpoint store one replica, and keep the method's entries in flattened states.

torch takes each tensor that several ranks offer from any of them. Under a method the ranks differ, so Adam's two moments
would come from different workers. The lowest rank of every shard belongs to the first replica.
"""

import dataclasses
import functools
import importlib
import re
from typing import Any, Callable, List, Optional

from ._patch import around

_ENTRY = re.compile(r"(.*)\.(chorale \d+)")


def module(name: str) -> Any:
    """Return one of torch's checkpoint modules, or None if this torch lacks it."""
    try:
        return importlib.import_module(f"torch.distributed.checkpoint.{name}")
    except ImportError:
        return None


def _if_present(owner: Any, name: str) -> Callable[[Callable], Callable]:
    return around(owner, name) if hasattr(owner, name) else lambda function: function


def _from_lowest_ranks(plans: List[Any]) -> List[Any]:
    if not isinstance(plans[0], module("planner").SavePlan):
        return plans
    lowest = {
        item.index: rank for rank, plan in reversed(list(enumerate(plans))) for item in plan.items
    }
    return [
        dataclasses.replace(plan, items=[item for item in plan.items if lowest[item.index] == rank])
        for rank, plan in enumerate(plans)
    ]


def _entries(state: dict) -> List[Any]:
    return list(filter(None, map(_ENTRY.fullmatch, map(str, state))))


@functools.lru_cache(maxsize=None)
def install() -> None:
    planners, states = module("default_planner"), module("state_dict")
    if not planners:
        return

    @around(module("utils")._DistWrapper, "reduce_scatter")
    def plan(
        original: Callable, wrapper: Any, step: str, map_fun: Callable, reduce_fun: Callable
    ) -> Any:
        """Any planner gets plans without duplicates."""
        return original(wrapper, step, map_fun, lambda plans: reduce_fun(_from_lowest_ranks(plans)))

    @_if_present(planners, "dedup_save_plans")
    def merge(original: Callable, plans: List[Any], *arguments: Any) -> Any:
        """The default planner may add plans from its cache."""
        return original(_from_lowest_ranks(plans), *arguments)

    @_if_present(
        getattr(module("_async_process_executor"), "_ProcessBasedAsyncCheckpointExecutor", None),
        "execute_save",
    )
    def in_process(
        original: Callable, *arguments: Any, planner: Optional[Any] = None, **named: Any
    ) -> Any:
        """The saving process has none of these changes, but it gets a copy of the planner."""
        chosen = planner or planners.DefaultSavePlanner()
        chosen.dedup_save_to_lowest_rank = True
        return original(*arguments, planner=chosen, **named)

    @around(planners, "create_default_local_load_plan")
    def load(original: Callable, state: dict, metadata: Any, *arguments: Any, **named: Any) -> Any:
        """A checkpoint without entries must load too. An empty entry tells the optimizer that it had none."""
        missing = (
            []
            if _entries(metadata.state_dict_metadata)
            else [found[0] for found in _entries(state)]
        )
        for key in missing:
            state[key][0].clear()
        return original(
            {key: state[key] for key in state if key not in missing}, metadata, *arguments, **named
        )

    @_if_present(states, "_flatten_optim_state_dict")
    def flatten(original: Callable, state: dict) -> dict:
        """torch repeats a group's keys for each of its parameters."""
        flat, seen = original(state), set()
        for found in _entries(flat):
            if id(flat[found[0]]) in seen:
                del flat[found[0]]
            else:
                seen.add(id(flat[found[0]]))
        return flat

    @_if_present(states, "_unflatten_optim_state_dict")
    def unflatten(original: Callable, optimizer: Any, flat: dict, *arguments: Any) -> dict:
        """torch looks only for the keys that the optimizer's groups have."""
        state = original(optimizer, flat, *arguments)
        group = state["param_groups"][0]
        group.update(
            (found[2], flat[found[0]])
            for found in _entries(flat)
            if found[1].partition(".")[2] in group["params"]
        )
        return state
