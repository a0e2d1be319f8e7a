"""Runs a method between the replicas of an FSDP2 model.

The workers that hold the same shard form a group, and each group runs the method on its shard.
FSDP2 goes on averaging within a replica, but not between replicas.
"""

from __future__ import annotations

import importlib
from typing import Any, Sequence

from torch import Tensor

from .. import Error
from .._backend._work import TORCH
from . import _host, _job


def is_sharded(tensor: Tensor) -> bool:
    """Recognise a DTensor by its private attribute, because older torch lacks the class."""
    return hasattr(tensor, "_local_tensor")


def local(tensor: Any) -> Tensor:
    """Return this worker's shard of a DTensor. Any other value is returned as it is."""
    return getattr(tensor, "_local_tensor", tensor)


def parameter_groups() -> Any:
    """Import FSDP2, and return its class of parameter groups, or None."""
    if TORCH < (2, 6):
        return None
    module = importlib.import_module("torch.distributed.fsdp._fully_shard._fsdp_param_group")
    return module.FSDPParamGroup


def _get_divisor(group: Any) -> float | None:
    """A script's own divisor is meant for the sum over all replicas, and FSDP sums only one."""
    divisor = vars(group).get("gradient_divide_factor")
    if divisor is None:
        return None
    replicas = getattr(group.mesh_info, "replicate_mesh_size", 1)
    return divisor / replicas


def _set_divisor(group: Any, divisor: float | None) -> None:
    vars(group)["gradient_divide_factor"] = divisor


def can_separate_replicas() -> bool:
    return hasattr(parameter_groups(), "_all_reduce_process_group")


def separate_replicas() -> None:
    """Stop all FSDP2 models from averaging between replicas. Ask can_separate_replicas() first."""
    group_class = parameter_groups()
    # Without this group, FSDP divides by the number of shards alone.
    group_class._all_reduce_process_group = None
    group_class.gradient_divide_factor = property(_get_divisor, _set_divisor)


def _ranks_in_mesh(parameter: Any) -> _job.Ranks:
    """Return the ranks with the same shard in a mesh of replicas x shards. Others have none."""
    if not is_sharded(parameter):
        return ()
    mesh = parameter.device_mesh
    if mesh.ndim > 1 and parameter.placements[0].is_replicate():
        return _job.ranks_of(mesh.get_group(0))
    return ()


def _ranks_across_meshes(parameter: Any) -> _job.Ranks:
    """Return the ranks that have this worker's place in their own meshes. This is collective."""
    own_shard = parameter.device_mesh.mesh.flatten().tolist().index(_job.rank())
    shards = _host.gather_one(_job.group(), own_shard)
    return tuple(rank for rank, shard in enumerate(shards) if shard == own_shard)


def _check_synchronous(spec: str, parameter: Any, any_mesh: bool) -> None:
    if not _job.allows_own_exchange(spec):
        raise Error(
            f"{spec}: FSDP averages its shards by its own backend: use plain synchronous, "
            'and choose the schedule with the backend "chorale"'
        )
    if any_mesh and parameter.device_mesh.size() < _job.world_size():
        raise Error(
            f"{spec}: FSDP averages only within its mesh: "
            "give fully_shard() a mesh of replicas x shards"
        )


def _check_replicas(spec: str, ranks: _job.Ranks) -> None:
    if len(ranks) < 2:
        raise Error(
            f"{spec}: the sharded model has one replica, so the method would never take effect: "
            "give fully_shard() a mesh of replicas x shards"
        )
    size = _job.replica_size()
    workers = _job.world_size()
    ranks_by_option = tuple(range(_job.rank() % size, workers, size))
    if size > 1 and ranks != ranks_by_option:
        raise Error(
            "--replica: FSDP2's mesh defines the replicas: "
            f"give fully_shard() a mesh of {workers // size} x {size}"
        )


def join(spec: str, parameters: Sequence[Any], any_mesh: bool) -> _job.Ranks:
    """Prepare FSDP2 for the method, and return the ranks that hold this worker's shard.

    With `any_mesh`, separate meshes of shards count as replicas, and the call is collective.
    """
    first = parameters[0]
    ranks = _ranks_in_mesh(first)
    if not all(is_sharded(p) and _ranks_in_mesh(p) == ranks for p in parameters):
        raise Error(
            f"{spec}: the optimizer's parameters are not all sharded alike: "
            "give all to fully_shard(), on one mesh"
        )
    if _job.allreduce_of(spec):
        _check_synchronous(spec, first, any_mesh)
        is_only_replica = not ranks
        return (_job.rank(),) if is_only_replica else ranks
    if any_mesh and not ranks:
        ranks = _ranks_across_meshes(first)
    _check_replicas(spec, ranks)
    if not can_separate_replicas():
        raise Error(
            f"{spec}: this torch's FSDP always averages between replicas: use torch 2.6 or later"
        )
    separate_replicas()
    return ranks
