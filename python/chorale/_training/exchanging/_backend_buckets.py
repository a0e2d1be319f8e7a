"""Gives error feedback to DDP's buckets on the backend "chorale", which needs no session.

The backend alone sees only a flat tensor. A hook also sees whose gradients that tensor holds.
"""

from __future__ import annotations

from typing import Any, Callable

import torch.distributed as dist
from torch import Tensor
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook
from torch.nn.parallel import DistributedDataParallel as DDP

from ..._backend._calls import Calls
from ..._backend._memory import print_once
from ..._backend._process_group import calls_of
from ..._backend._residual_watch import COMPRESSED_TYPES
from ..._bindings import _traffic
from ..context._claims import CommHook
from . import _feedback, _reducer

# These hooks only average a bucket in the group that is their state. chorale.torch adds its own.
plain_hooks: list[Callable] = [allreduce_hook]


class _Hook:
    """Its state is a function that returns the divisor for so many workers."""

    def __init__(self, model: DDP, calls: Calls) -> None:
        self._calls = calls
        self._feedback = _feedback.Feedback(model, calls.group)
        self._running = _reducer.RunningBuckets(model)

    def _send(self, gradients: Tensor, residual: Tensor, seed: int) -> Callable[[], Any]:
        return self._calls.sum_with_residual(gradients, residual, seed).wait

    def __call__(self, divisor: Callable[[int], int], bucket: dist.GradBucket) -> Any:
        gradients = bucket.buffer().div_(divisor(self._calls.group.size))
        if gradients.is_sparse or gradients.dtype not in COMPRESSED_TYPES:
            end = self._calls.allreduce([gradients], None).wait
        else:
            end = self._feedback.start(bucket, gradients, self._send)
        future = self._running.add(gradients, end)
        if self._running.must_wait_at(bucket):
            self._running.complete()
        return future


def _calls_with_feedback(group: Any) -> Calls | None:
    calls = calls_of(group)
    if calls is None or not calls.options.wire:
        return None
    return calls if _traffic.has_error_feedback(calls.group) else None


def attach(model: DDP) -> None:
    """Take the place of DDP's own allreduce, if that would use error feedback."""
    calls = _calls_with_feedback(model.process_group)
    if calls is None or model in _reducer.slots or not hasattr(model, "reducer"):
        return
    if not _reducer.has_scripts_hook(model):
        slot = _reducer.slot_of(model)
        slot.hook = CommHook(slot.divisor, _Hook(model, calls))


def in_place_of(model: DDP, hook: CommHook) -> CommHook:
    """Return what runs for a script's hook: an equivalent with error feedback, or the hook."""
    calls = _calls_with_feedback(dist.group.WORLD if hook.state is None else hook.state)
    _feedback.of_model.pop(model, None)
    if calls is None:
        return hook
    if hook.function in plain_hooks:
        return CommHook(lambda workers: workers, _Hook(model, calls))
    if calls.group.rank == 0 and calls.compresses_all:
        print_once(
            f"warning: under the script's communication hook, {calls.options.wire} can add one "
            "parameter's residual to another: register chorale.torch.allreduce_hook itself"
        )
    return hook
