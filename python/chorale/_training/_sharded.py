"""Runs a method between the replicas of an FSDP2 model. Workers that hold the same shard form a group."""

import importlib
from typing import Any, Optional, Sequence

from torch import Tensor

from .. import Error
from .._backend._work import TORCH
from . import _ddp, _job


def is_sharded(tensor: Tensor) -> bool:
    return hasattr(tensor, "_local_tensor")


def local(tensor: Any) -> Tensor:
    return getattr(tensor, "_local_tensor", tensor)


def parameter_groups() -> Any:
    """Import FSDP2, and return its class of parameter groups, or None."""
    name = "torch.distributed.fsdp._fully_shard._fsdp_param_group"
    return importlib.import_module(name).FSDPParamGroup if TORCH >= (2, 6) else None


def _divisor(group: Any) -> Optional[float]:
    """A script's own divisor is meant for the sum over all replicas."""
    divisor = vars(group).get("gradient_divide_factor")
    return divisor and divisor / getattr(group.mesh_info, "replicate_mesh_size", 1)


def separate_replicas() -> bool:
    """Stop FSDP2 from averaging between replicas, and return whether this torch allows that."""
    groups = parameter_groups()
    if hasattr(groups, "_all_reduce_process_group"):
        groups._all_reduce_process_group = None  # FSDP then divides by the number of shards alone.
        groups.gradient_divide_factor = property(
            _divisor, lambda group, value: vars(group).update(gradient_divide_factor=value)
        )
    return hasattr(groups, "_all_reduce_process_group")


def _replicas(parameter: Any) -> _job.Ranks:
    replicated = (
        is_sharded(parameter)
        and parameter.device_mesh.ndim > 1
        and parameter.placements[0].is_replicate()
    )
    return _job.ranks_of(parameter.device_mesh.get_group(0)) if replicated else ()


def join(spec: str, parameters: Sequence[Any], any_mesh: bool) -> _job.Ranks:
    """Return the ranks that hold this worker's shard. With `any_mesh`, separate meshes of shards count as replicas."""
    ranks, rank = _replicas(parameters[0]), _job.place()[0]
    if not all(is_sharded(p) and _replicas(p) == ranks for p in parameters):
        raise Error(
            f"{spec}: the optimizer's parameters are not all sharded alike: give all to fully_shard(), on one mesh"
        )
    if _job.allreduce_of(spec):
        if not _ddp.allows_own_exchange(spec):
            raise Error(
                f"{spec}: FSDP averages its shards by its own backend: use plain synchronous, and choose the "
                'schedule with the backend "chorale"'
            )
        if any_mesh and parameters[0].device_mesh.size() < _job.place()[1]:
            raise Error(
                f"{spec}: FSDP averages only within its mesh: give fully_shard() a mesh of replicas x shards"
            )
        return ranks or (rank,)
    if any_mesh and not ranks:
        shard = parameters[0].device_mesh.mesh.flatten().tolist().index(rank)
        ranks = tuple(
            other for other, its in enumerate(_job.gather(_job.group(), shard)[0]) if its == shard
        )
    if len(ranks) < 2:
        raise Error(
            f"{spec}: the sharded model has one replica, so the method would never take effect: "
            "give fully_shard() a mesh of replicas x shards"
        )
    size, workers = _job.replica_size(), _job.place()[1]
    if size > 1 and ranks != tuple(range(rank % size, workers, size)):
        raise Error(
            f"--replica: FSDP2's mesh defines the replicas: give fully_shard() a mesh of {workers // size} x {size}"
        )
    if not separate_replicas():
        raise Error(
            f"{spec}: this torch's FSDP always averages between replicas: use torch 2.6 or later"
        )
    return ranks
