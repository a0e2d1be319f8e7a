"""Takes over the exchanges of DistributedDataParallel (DDP).

- In synchronous training DDP stays in charge, and a hook averages its buckets by the chosen
  schedule.
- Under any other method DDP behaves as if the script never left no_sync(), and the method
  exchanges in the optimizer's step. patches/_ddp.py does that for any claim that does not sync
  its gradients.
- With --replica, DDP averages within each replica instead. The method then runs between the
  workers that have the same place in their replicas.
"""

from __future__ import annotations

import torch
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook
from torch.nn.parallel import DistributedDataParallel as DDP

from ... import Error, _patches
from ..context._claims import Claim, CommHook
from ..context._context import Context
from ..context._ranks import ranks_of
from ..context._record import BY_TORCH, Route
from ..exchanging import _carrier, _reducer
from ..exchanging._batches import type_name
from ..exchanging._buckets import BucketHook

BY_SCRIPTS_HOOK = Route(BY_TORCH, wire=None, schedule="the script's communication hook")


def take_over(context: Context, model: DDP, spec: str, carrier: str | None = None) -> None:
    """Put a model under a method. This is collective, unless the model is a copy of a claimed one.

    `carrier` is the script's own choice, if it has made one.
    """
    if model in context.claims.by_model:
        _change_method(context, model, spec)
        return
    is_synchronous = context.is_synchronous(spec)
    _check_uses_reducer(model, spec)
    claim = Claim.on(model, spec, ranks_of(model.process_group), syncs_gradients=is_synchronous)
    has_own_hook = _reducer.has_scripts_hook(model)
    if has_own_hook and not context.settings.allows_own_exchange(spec):
        raise own_hook_error(spec)

    if not is_synchronous:
        replica_size = context.replica_size()
        if replica_size > 1:
            _form_replicas(context, model, claim, replica_size)
        else:
            _stop_averaging(model)
    elif has_own_hook:
        claim.routes.append(BY_SCRIPTS_HOOK)
    else:
        _average_by_schedule(context, model, claim, context.settings.chosen_carrier(carrier))
    context.claims.by_model[model] = claim


def _change_method(context: Context, model: DDP, spec: str) -> None:
    """Let a second Method take a model over. A launcher has only one method, so it changes nothing.

    DDP's hook cannot be replaced. So DDP stops averaging for good, and the engines exchange.
    """
    claim = context.claims.by_model[model]
    if context.allreduce_of(spec) == context.allreduce_of(claim.spec):
        return
    if BY_SCRIPTS_HOOK in claim.routes:
        raise own_hook_error(spec)
    claim.spec = spec
    claim.syncs_gradients = False
    claim.is_left_to_ddp = False
    _stop_averaging(model)


def check_no_join(context: Context) -> None:
    """Refuse DDP's join() under a method that exchanges in the optimizer's step."""
    for model, claim in context.claims.by_model.items():
        if claim.is_left_to_ddp or context.is_synchronous(claim.spec):
            continue
        if _patches.private(model, "_join_config").enable:
            raise Error(
                f"{claim.spec}: DDP's join() lets workers make different numbers of steps: "
                "give all the same number"
            )


def own_hook_error(spec: str) -> Error:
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
        raise own_hook_error(spec)


def _average_by_schedule(context: Context, model: DDP, claim: Claim, carrier: str) -> None:
    """Give the model the hook of synchronous training, unless DDP can do the same by itself."""
    device = _device_of(claim)
    # The simulator needs a hook in any case, to see the buckets.
    needs_hook = context.record.simulates or not context.settings.allows_own_exchange(claim.spec)
    if not needs_hook and _carrier.is_torch(carrier, device):
        claim.is_left_to_ddp = True
        for name in sorted({type_name(each.dtype) for each in claim.parameters.values()}):
            claim.routes.append(Route(BY_TORCH, name, "DDP's own allreduce"))
        return
    # torch runs one of the library's schedules only if the user has named that carrier.
    by_torch = carrier == "torch" and _carrier.is_torch(carrier, device)
    schedule = context.settings.default_allreduce or context.allreduce_of(claim.spec)
    _register(model, BucketHook(context, model, claim, schedule, by_torch))


def _device_of(claim: Claim) -> torch.device:
    return next(iter(claim.parameters.values())).device


def _register(model: DDP, hook: BucketHook) -> None:
    slot = _reducer.slot_of(model)
    slot.hook = CommHook(slot.divisor, hook)


def _stop_averaging(model: DDP) -> None:
    model.broadcast_buffers = False
    model.require_forward_param_sync = False  # checks/_coverage.py notices if DDP sets it again.
    model.static_graph = False  # Its first backward would average in spite of no_sync().


def _form_replicas(context: Context, model: DDP, claim: Claim, size: int) -> None:
    """Let DDP average among `size` consecutive ranks, and narrow the claim to match.

    DDP has given all workers rank 0's model, so the replicas start equal.
    """
    workers = context.world_size()
    if len(claim.ranks) != workers:
        raise Error(
            "--replica: DDP's group is not that of all workers: "
            "remove its process_group, or the option"
        )
    place_in_replica = context.rank() % size
    model.process_group = context.process_groups.of_replica(size, _device_of(claim))
    # An older reducer lacks this method, and looks for unused parameters among all workers.
    if hasattr(model, "_update_process_group"):
        model._update_process_group(model.process_group)
    claim.ranks = claim.ranks[place_in_replica::size]
    claim.syncs_gradients = True
    claim.hook = CommHook(model.process_group, allreduce_hook)
    _register(model, BucketHook(context, model, claim, schedule=None))
