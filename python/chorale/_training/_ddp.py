"""Takes over the exchanges of DistributedDataParallel (DDP). Importing this module patches DDP.

- In synchronous training DDP stays in charge, and a hook averages its buckets by the chosen
  schedule.
- Under any other method DDP behaves as if the script never left no_sync(), and the method
  exchanges in the optimizer's step.
- With --replica, DDP averages within each replica instead. The method then runs between the
  workers that have the same place in their replicas.
"""

from __future__ import annotations

import os
from typing import Any, Callable

import torch
import torch.distributed as dist
from torch import Tensor
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook
from torch.nn.parallel import DistributedDataParallel as DDP

from .. import Error, _patches
from ..results import _record
from . import _carrier, _claims, _host, _job, _process_groups
from ._buckets import BucketHook
from ._claims import Claim, CommHook

# These functions get each new model. _takeover.py and _method.py add one each, in either order. The
# first to call take_over() makes the claim.
on_creation: list[Callable[[DDP], None]] = []


def take_over(model: DDP, spec: str, carrier: str | None = None) -> None:
    """Put a model under a method, unless it has one. This is collective."""
    if _claims.models.get(model) is not None:
        return
    schedule = _job.allreduce_of(spec)
    _check_uses_reducer(model, spec)
    claim = Claim(
        spec=spec,
        module=model.module,
        parameters=_claims.parameters_of(model),
        ranks=_job.ranks_of(model.process_group),
        syncs_gradients=schedule is not None,
    )
    # Only DDP's private logging data show that a hook has been registered.
    has_own_hook = bool(_patches.private(model, "_get_ddp_logging_data")().get("comm_hook"))
    if has_own_hook and not _job.allows_own_exchange(spec):
        raise _own_hook_error(spec)

    if schedule is None:
        replica_size = _job.replica_size()
        if replica_size > 1:
            _form_replicas(model, claim, replica_size)
        else:
            _stop_averaging(model)
    elif not has_own_hook:
        if _can_leave_to_ddp(claim, carrier):
            claim.is_left_to_ddp = True
        else:
            by_torch = _carrier.is_named(carrier) and _carrier.is_torch(_device_of(claim), carrier)
            _register(model, BucketHook(model, claim, schedule, by_torch))
    _claims.models[model] = claim


def check_no_join() -> None:
    """Refuse DDP's join() under a method that exchanges in the optimizer's step."""
    for model, claim in _claims.models.items():
        if claim is None or _job.allreduce_of(claim.spec):
            continue
        if _patches.private(model, "_join_config").enable:
            raise Error(
                f"{claim.spec}: DDP's join() lets workers make different numbers of steps: "
                "give all the same number"
            )


def _own_hook_error(spec: str) -> Error:
    return Error(
        f"{spec}: the script gives DDP a communication hook of its own: "
        "remove it, and compress with a wire format"
    )


def _check_uses_reducer(model: DDP, spec: str) -> None:
    """Refuse the features of DDP that bypass its reducer or occupy the reducer's one hook."""
    uses_python_reducer = getattr(model, "_use_python_reducer", False)
    delays_allreduce = getattr(model, "_delay_all_reduce_params", None)
    if uses_python_reducer or delays_allreduce:
        raise Error(
            f"{spec}: DDP averages outside its reducer: "
            "turn off python_reducer and delay_all_reduce_named_params"
        )
    mixes_precision = getattr(model, "mixed_precision", None)
    steps_in_backward = any(getattr(p, "_in_backward_optimizers", None) for p in model.parameters())
    if mixes_precision or steps_in_backward:
        raise _own_hook_error(spec)


def _can_leave_to_ddp(claim: Claim, carrier: str | None) -> bool:
    """With the carrier torch, DDP needs no hook. The simulator needs one, to see the buckets."""
    if not _job.allows_own_exchange(claim.spec) or _record.current.simulates:
        return False
    return _carrier.is_torch(_device_of(claim), carrier)


def _device_of(claim: Claim) -> torch.device:
    return next(iter(claim.parameters.values())).device


def _register(model: DDP, hook: BucketHook) -> None:
    """DDP's own method would log the hook as the script's, and accepts only plain functions."""
    _patches.private(dist, "_register_comm_hook")(model.reducer, None, hook)


def _get_sync(model: DDP) -> bool:
    """The property serves all DDP models. Each one's own value stays in its __dict__."""
    claim = _claims.models.get(model)
    is_allowed = claim is None or claim.syncs_gradients
    return vars(model)["require_backward_grad_sync"] and is_allowed


def _set_sync(model: DDP, value: bool) -> None:
    vars(model)["require_backward_grad_sync"] = value


def _stop_averaging(model: DDP) -> None:
    # Scripts and trainers assign this attribute themselves, so only a property keeps it off.
    sync = property(_get_sync, _set_sync)
    _patches.replace("DistributedDataParallel.require_backward_grad_sync", sync)
    model.broadcast_buffers = False
    model.static_graph = False  # Its first backward would average in spite of no_sync().


def _form_replicas(model: DDP, claim: Claim, size: int) -> None:
    """Let DDP average among `size` consecutive ranks, and narrow the claim to match.

    This is collective. DDP has given all workers rank 0's model, so the replicas start equal.
    """
    workers = _job.world_size()
    if len(claim.ranks) != workers:
        raise Error(
            "--replica: DDP's group is not that of all workers: "
            "remove its process_group, or the option"
        )
    if _host.differ(_host.gather_one(_job.group(), size)):
        raise Error(
            "--replica: the replicas differ in size: start the same number of workers on each node"
        )
    place_in_replica = _job.rank() % size
    first = _job.rank() - place_in_replica
    replica = tuple(range(first, first + size))
    model.process_group = _process_groups.create(replica, _device_of(claim))
    # An older reducer lacks this method, and looks for unused parameters among all workers.
    if hasattr(model, "_update_process_group"):
        model._update_process_group(model.process_group)
    claim.ranks = claim.ranks[place_in_replica::size]
    claim.syncs_gradients = True
    claim.hook = CommHook(model.process_group, allreduce_hook)
    _register(model, BucketHook(model, claim, schedule=None))


def _refuse_unused_variable(model: DDP, spec: str) -> None:
    """Fail if nothing applies CHORALE_METHOD. Only the first backward shows that no Method does."""

    def check(_gradient: Tensor) -> None:
        handle.remove()
        if not _claims.every():
            raise Error(
                f"CHORALE_METHOD={spec}: nothing applies it, so DDP would train as usual: "
                "start the script with -m chorale.launch, or unset the variable"
            )

    first_parameter = next(iter(_claims.parameters_of(model).values()))
    handle = first_parameter.register_hook(check)


def _create(original: Callable, model: DDP, *arguments: Any, **named: Any) -> None:
    with _record.current.waiting():
        original(model, *arguments, **named)
    _claims.models[model] = None
    for function in on_creation:
        function(model)
    spec = os.environ.get("CHORALE_METHOD", "")
    expects_method = spec not in ("", *_job.SYNCHRONOUS_NAMES)
    if expects_method and _claims.models[model] is None:
        _refuse_unused_variable(model, spec)


def _register_comm_hook(original: Callable, model: DDP, state: Any, hook: Callable) -> None:
    claim = _claims.models.get(model)
    if claim is None or claim.is_left_to_ddp:
        original(model, state, hook)
    elif not _job.allows_own_exchange(claim.spec):
        raise _own_hook_error(claim.spec)
    elif claim.hook is None:
        # The reducer accepts only one hook, so chorale's hook calls the script's.
        claim.hook = CommHook(state, hook)
    else:
        original(model, state, hook)  # torch refuses a second hook in its own words.


_patches.around("DistributedDataParallel.__init__", _create)
_patches.around("DistributedDataParallel.register_comm_hook", _register_comm_hook)
