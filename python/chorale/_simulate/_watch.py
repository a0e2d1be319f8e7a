"""The patches of torch that only a simulated worker needs. They last until the process ends.

Tensor.backward, GradScaler.scale and two setters of FSDPModule are wrapped to record the losses.
init_process_group and destroy_process_group are wrapped to replace NCCL, and to date a failure.
"""

import os
import sys
import time
from typing import Any, Callable, NamedTuple, Optional

import torch
import torch.distributed as dist
from torch import Tensor

from .._training._patch import around
from .._training._replica import Replica
from ..results._record import Purpose, Record

_FSDP_FACTOR_SETTERS = ("set_gradient_divide_factor", "set_reduce_scatter_divide_factor")


class _Scaling(NamedTuple):
    """One call of GradScaler.scale()."""

    unscaled: Any
    scaled: Any
    factor: float


def _fsdp_workers(module: Any) -> Optional[int]:
    """Return the number of workers over which FSDP reduces the module's gradients, if any."""
    state = module._get_fsdp_state()
    groups = getattr(state, "_fsdp_param_groups", None)
    group = groups[-1] if groups else state._fsdp_param_group
    return group.mesh_info.mesh.size() if group else None


class Losses:
    """Records the values on which the script calls backward(), without the factors of its tools."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._scaling: Optional[_Scaling] = None  # the last one since the previous backward
        # If FSDP sums the workers' gradients, each worker's loss is only a share of the script's.
        self._weight = 1.0

    def install(self) -> None:
        fsdp_module = getattr(sys.modules.get("torch.distributed.fsdp"), "FSDPModule", None)
        for name in _FSDP_FACTOR_SETTERS:
            if hasattr(fsdp_module, name):
                around(fsdp_module, name)(self._set_divide_factor)
        scaler = getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler
        around(scaler, "scale")(self._scale)
        around(Tensor, "backward")(self._backward)

    def _set_divide_factor(self, original: Callable, module: Any, factor: float) -> None:
        original(module, factor)
        workers = _fsdp_workers(module)
        if workers is not None:
            self._weight = workers / factor

    def _scale(self, original: Callable, scaler: Any, outputs: Any) -> Any:
        scaled = original(scaler, outputs)
        self._scaling = _Scaling(outputs, scaled, scaler.get_scale())
        return scaled

    def _unscaled(self, loss: Tensor) -> Tensor:
        if self._scaling is None:
            return loss.detach()
        if loss is self._scaling.scaled:
            return self._scaling.unscaled.detach()
        return loss.detach() / self._scaling.factor

    def _backward(self, original: Callable, loss: Tensor, *arguments: Any, **named: Any) -> Any:
        if loss.numel() == 1:
            self._record.losses.append(self._weight * self._unscaled(loss))
        self._scaling = None
        self._record.begin_backward()
        return original(loss, *arguments, **named)


def time_updates(record: Record) -> None:
    """Count the optimizer's updates as a part of the pass, although the method calls them."""

    @around(Replica, "step")
    def update(original: Callable, *arguments: Any, **named: Any) -> Any:
        with record.updating():
            return original(*arguments, **named)


def _world_size(init_method: Any = None, timeout: Any = None, world_size: int = 1, *_: Any) -> int:
    """Take the positional arguments of init_process_group() that follow the backend."""
    return world_size


def _would_use_nccl(backend: Optional[str]) -> bool:
    if backend is None:
        return torch.cuda.device_count() > 0
    return "nccl" in str(backend).lower()


class Groups:
    """Adapts the script's process groups to a simulation, and notes when the worker leaves them."""

    def __init__(self, purpose: Purpose) -> None:
        self._purpose = purpose
        self._left_at: Optional[float] = None

    def install(self) -> None:
        around(dist, "init_process_group")(self._init)
        around(dist, "destroy_process_group")(self._destroy)

    def time_of_failure(self) -> float:
        """Date the exception that ends this worker, so that it precedes the errors that it causes.

        Peers fail only when this worker's connections close. `finally: destroy_process_group()`
        closes them before the exception has left the script.
        """
        return time.monotonic() if self._left_at is None else self._left_at

    def _init(
        self, original: Callable, backend: Optional[str] = None, *arguments: Any, **named: Any
    ) -> Any:
        has_peers = named.get("world_size", _world_size(*arguments)) > 1
        if self._purpose is Purpose.MEMORY and has_peers:
            os._exit(1)  # The worker that measures the memory is alone, and would wait for ever.
        if _would_use_nccl(backend):  # NCCL cannot put two workers on one GPU.
            backend = "gloo"
            named.pop("pg_options", None)
            named.pop("device_id", None)
        self._left_at = None
        return original(backend, *arguments, **named)

    def _destroy(self, original: Callable, group: Any = None) -> None:
        destroys_all = group is None or group is dist.group.WORLD
        handles_exception = sys.exc_info()[1] is not None
        if self._left_at is None and (destroys_all or handles_exception):
            self._left_at = time.monotonic()
        original(group)
