"""Runs a method between the replicas of an FSDP2 model.

The workers that hold the same shard form a group, and each group runs the method on its shard.
FSDP2 goes on averaging within a replica, but not between replicas.
"""

from __future__ import annotations

from typing import Any, Sequence

from torch import Tensor

from .. import Error, _patches
from .._backend._work import TORCH
from . import _host, _job

_FIRST_TORCH_WITH_FSDP2 = (2, 6)
_REPLICA_GROUP = "FSDPParamGroup._all_reduce_process_group"


def is_sharded(tensor: Tensor) -> bool:
    """Recognise a DTensor by its private attribute, because older torch lacks the class."""
    return hasattr(tensor, "_local_tensor")


def local(tensor: Any) -> Tensor:
    """Return this worker's shard of a DTensor. Any other value is returned as it is."""
    return getattr(tensor, "_local_tensor", tensor)


def parameter_groups() -> Any:
    """Import FSDP2, and return its class of parameter groups, or None."""
    return _patches.owner_of(_REPLICA_GROUP) if TORCH >= _FIRST_TORCH_WITH_FSDP2 else None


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
    return parameter_groups() is not None and _patches.is_present(_REPLICA_GROUP)


def separate_replicas() -> None:
    """Stop all FSDP2 models from averaging between replicas. Ask can_separate_replicas() first."""
    _patches.replace(_REPLICA_GROUP, None)  # FSDP then divides by the number of shards alone.
    divisor = property(_get_divisor, _set_divisor)
    _patches.replace("FSDPParamGroup.gradient_divide_factor", divisor)


def check_recognised(parameters: Sequence[Tensor]) -> None:
    """Raise Error if a DTensor lacks the private attribute by which chorale finds its shard."""
    for parameter in parameters:
        if hasattr(parameter, "device_mesh"):
            _patches.private(parameter, "_local_tensor")


def _ranks_in_mesh(parameter: Any) -> _job.Ranks:
    """Return the ranks with the same shard in a mesh of replicas x shards. Others have none."""
    if not is_sharded(parameter):
        return ()
    mesh = parameter.device_mesh
    if parameter.placements[0].is_replicate():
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
    if not ranks:
        raise Error(
            f"{spec}: the sharded model's mesh has neither replicas nor all workers: "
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
    if not ranks and first.device_mesh.size() == _job.world_size():
        ranks = (_job.rank(),)
    _check_replicas(spec, ranks)
    if TORCH < _FIRST_TORCH_WITH_FSDP2:
        raise Error(
            f"{spec}: this torch's FSDP always averages between replicas: use torch 2.6 or later"
        )
    if not can_separate_replicas():
        raise Error(f"{spec}: {_patches.lack(_REPLICA_GROUP)}", "refused")
    separate_replicas()
    return ranks
