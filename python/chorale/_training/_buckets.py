"""The communication hook that averages DDP's buckets by one of the library's schedules.

Each bucket starts an allreduce in the background. The last bucket waits for all of them, and only
then completes their futures. A failure therefore reaches the script as a chorale.Error.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP

from .._bindings import _library
from ..results import _record
from . import _host, _job
from ._claims import Claim

_DTYPES = {
    torch.float32: _library.F32,
    torch.float64: _library.F64,
    torch.float16: _library.F16,
    torch.bfloat16: _library.BF16,
}


class _Pending(NamedTuple):
    """A bucket whose future is not complete yet."""

    call: Any  # the library's running call, or None if it has been waited for
    host: Tensor  # the memory of that call
    gradients: Tensor
    future: torch.futures.Future


class BucketHook:
    """The hook of one DDP model. `schedule` may be None if the claim has a hook of its own.

    Creating it is collective.
    """

    def __init__(self, model: DDP, claim: Claim, schedule: str | None) -> None:
        self._claim = claim
        self._schedule = schedule
        self._process_group = model.process_group
        self._group = _job.group(claim.ranks)
        self._pending: list[_Pending] = []
        # Error feedback follows the address, so each bucket on a GPU keeps its host memory.
        self._staging: dict[int, Tensor] = {}
        # If DDP skips the buckets of unused parameters, the last bucket may never come.
        self._overlaps = not getattr(model, "skip_all_reduce_unused_params", False)
        # DDP then also reduces one flag for each parameter, which takes simulated time.
        self._reduces_usage_flags = model.find_unused_parameters and not model.static_graph

    def __call__(self, _state: Any, bucket: dist.GradBucket) -> torch.futures.Future:
        is_last = bucket.is_last()
        hook = self._claim.hook
        if hook is not None:
            with _record.current.bucket(is_last):
                return hook.function(hook.state, bucket)

        gradients = bucket.buffer().div_(self._group.size)
        devices = [gradients.device] if gradients.is_cuda else []
        future: torch.futures.Future = torch.futures.Future(devices=devices)
        waits = is_last or not self._overlaps
        if gradients.is_sparse or gradients.dtype not in _DTYPES:
            dist.all_reduce(gradients, group=self._process_group)
            future.set_result(gradients)
        else:
            host = self._on_host(bucket.index(), gradients)
            call = self._allreduce(host, waits)
            self._pending.append(_Pending(call, host, gradients, future))
        if is_last and self._reduces_usage_flags:
            self._record_allreduce(None, _library.I32, len(self._claim.parameters))
        if waits:
            self._complete_pending()
        return future

    def _on_host(self, index: int, gradients: Tensor) -> Tensor:
        if gradients.device.type == "cpu":
            return gradients
        host = self._staging.get(index)
        # DDP rebuilds its buckets after the first step.
        if host is None or host.shape != gradients.shape or host.dtype != gradients.dtype:
            host = torch.empty_like(gradients, device="cpu", pin_memory=gradients.is_cuda)
            self._staging[index] = host
        return host.copy_(gradients)

    def _allreduce(self, host: Tensor, waits: bool) -> Any:
        """Sum a bucket over all workers. Return the running call, or None if it `waits`."""
        assert self._schedule
        dtype = _DTYPES[host.dtype]
        with _record.current.bucket(waits):
            self._record_allreduce(self._schedule, dtype, host.numel())
        with _record.current.waiting(_record.IN_METHOD):
            call = _host.allreduce(self._group, self._schedule, host, dtype, "sum", wait=waits)
        return None if waits else call

    def _record_allreduce(self, schedule: str | None, dtype: int, length: int) -> None:
        call = _record.Call(
            collective=_record.ALLREDUCE,
            spec=schedule,
            dtype=dtype,
            length=length,
            workers=self._group.size,
            spacing=_job.spacing(self._claim.ranks),
            compressed=schedule is not None,
        )
        _record.current.call(call)

    def _complete_pending(self) -> None:
        while self._pending:
            pending = self._pending.pop(0)
            if pending.call is not None:
                # Calls end in order, so this blocks only if the last bucket went to torch.
                pending.call.result()
            if pending.host is not pending.gradients:
                pending.gradients.copy_(pending.host)
            pending.future.set_result(pending.gradients)
