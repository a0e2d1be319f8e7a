"""Takes over the exchanges of DistributedDataParallel (DDP).

In synchronous training DDP stays in charge, and a hook averages its buckets by the chosen schedule. For any other
method DDP behaves as if the script never left no_sync(), and the method exchanges in the optimizer's step.
With --replica, DDP averages within each replica instead, and the method runs between equal places of the replicas.
"""

import dataclasses
import os
import weakref
from typing import Any, Callable, Dict, Iterable, List, Optional, Tuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook
from torch.nn.parallel import DistributedDataParallel as DDP

from .. import Error
from .._bindings import _library
from ..results import _record
from . import _carrier, _job
from ._patch import around

_DTYPES = {
    torch.float32: _library.F32,
    torch.float64: _library.F64,
    torch.float16: _library.F16,
    torch.bfloat16: _library.BF16,
}


@dataclasses.dataclass
class Claim:
    """A DDP model that was taken over."""

    spec: str
    module: torch.nn.Module
    parameters: Dict[int, Tensor]  # those that DDP would average, by id()
    ranks: _job.Ranks
    averages: bool
    hook: Optional[Tuple[Any, Callable]] = None  # the script's own state and hook
    is_left: bool = False  # DDP has no hook of ours.


models: "weakref.WeakKeyDictionary[DDP, Optional[Claim]]" = weakref.WeakKeyDictionary()
on_creation: List[Callable[[DDP], None]] = []


def parameters_of(model: DDP) -> Dict[int, Tensor]:
    return {
        id(p): p
        for name, p in model.module.named_parameters()
        if p.requires_grad and name not in model.parameters_to_ignore
    }


def claims(parameters: Iterable[Tensor]) -> List[Claim]:
    """Return the claims that cover some of the parameters."""
    wanted = set(map(id, parameters))
    return [claim for claim in models.values() if claim and not wanted.isdisjoint(claim.parameters)]


def allows_own_exchange(spec: str) -> bool:
    """The script's hook, or FSDP, may average in chorale's place if the user has named no schedule or wire format."""
    return spec in ("synchronous", "sync") and not _job.chosen_wire()


class _Buckets:
    """DDP's hook. The last bucket waits for all, so a failure reaches the script as a chorale.Error."""

    def __init__(self, model: DDP, claim: Claim, allreduce: str) -> None:
        self.claim, self.allreduce, self.process_group = claim, allreduce, model.process_group
        self.group = _job.group(claim.ranks)
        self.running: List[tuple] = []
        self.staging: Dict[
            int, Tensor
        ] = {}  # Error feedback follows the address, so each GPU bucket keeps one.
        self.overlaps = not getattr(
            model, "skip_all_reduce_unused_params", False
        )  # The last bucket may never come.
        self.used_map = (
            len(claim.parameters) if model.find_unused_parameters and not model.static_graph else 0
        )

    def _describe(self, spec: Optional[str], dtype: int, length: int) -> _record.Call:
        return _record.Call(
            _record.ALLREDUCE,
            spec,
            dtype,
            length,
            self.group.size,
            _job.spacing(self.claim.ranks),
            compressed=spec is not None,
        )

    def _on_host(self, index: int, gradients: Tensor) -> Tensor:
        if gradients.device.type == "cpu":
            return gradients
        host = self.staging.get(index)
        if host is None or (host.shape, host.dtype) != (gradients.shape, gradients.dtype):
            host = self.staging[index] = torch.empty_like(
                gradients, device="cpu", pin_memory=gradients.is_cuda
            )
        return host.copy_(gradients)

    def __call__(self, _: Any, bucket: dist.GradBucket) -> torch.futures.Future:
        if self.claim.hook:
            with _record.current.bucket(bucket.is_last()):
                return self.claim.hook[1](self.claim.hook[0], bucket)
        gradients, last = bucket.buffer().div_(self.group.size), bucket.is_last()
        future: torch.futures.Future = torch.futures.Future(
            devices=[gradients.device] if gradients.is_cuda else []
        )
        waits = last or not self.overlaps
        if gradients.is_sparse or gradients.dtype not in _DTYPES:
            dist.all_reduce(gradients, group=self.process_group)
            future.set_result(gradients)
        else:
            dtype, host = _DTYPES[gradients.dtype], self._on_host(bucket.index(), gradients)
            with _record.current.bucket(waits):
                _record.current.call(self._describe(self.allreduce, dtype, host.numel()))
            with _record.current.waiting(_record.IN_METHOD):
                call = _job.allreduce(self.group, self.allreduce, host, dtype, "sum", wait=waits)
            self.running.append((None if waits else call, host, gradients, future))
        if last and self.used_map:
            _record.current.call(self._describe(None, _library.I32, self.used_map))
        while waits and self.running:
            call, host, gradients, earlier = self.running.pop(0)
            if call:
                call.result()  # Calls end in order, so this one has ended, or a sparse bucket came last.
            earlier.set_result(gradients if host is gradients else gradients.copy_(host))
        return future


def _has_hook(spec: str) -> Error:
    return Error(
        f"{spec}: the script gives DDP a communication hook of its own: remove it, and compress with a wire format"
    )


def _syncs(model: DDP) -> bool:
    claim = models.get(model)
    return vars(model)["require_backward_grad_sync"] and (claim is None or claim.averages)


def _set_sync(model: DDP, value: bool) -> None:
    vars(model)["require_backward_grad_sync"] = value


def _form_replicas(model: DDP, claim: Claim, size: int) -> None:
    """DDP has already given all workers rank 0's model."""
    rank, workers = _job.place()
    if len(claim.ranks) != workers:
        raise Error(
            "--replica: DDP's group is not that of all workers: remove its process_group, or the option"
        )
    if len(set(_job.gather(_job.group(), size)[0])) > 1:
        raise Error(
            "--replica: the replicas differ in size: start the same number of workers on each node"
        )
    model.process_group = [
        dist.new_group(list(range(first, first + size))) for first in range(0, workers, size)
    ][rank // size]
    if hasattr(
        model, "_update_process_group"
    ):  # An older reducer looks for unused parameters among all workers.
        model._update_process_group(model.process_group)
    claim.ranks, claim.averages, claim.hook = (
        claim.ranks[rank % size :: size],
        True,
        (model.process_group, allreduce_hook),
    )
    dist._register_comm_hook(model.reducer, None, _Buckets(model, claim, ""))


def _averages_itself(claim: Claim, carrier: Optional[str]) -> bool:
    """With the carrier torch, DDP needs no hook. The simulator needs one, to see the buckets."""
    return (
        allows_own_exchange(claim.spec)
        and not _record.current.simulates
        and _carrier.is_torch(next(iter(claim.parameters.values())).device, carrier)
    )


def take_over(model: DDP, spec: str, carrier: Optional[str] = None) -> None:
    """This is collective."""
    if models.get(model):
        return
    allreduce = _job.allreduce_of(spec)
    if getattr(model, "_use_python_reducer", False) or getattr(
        model, "_delay_all_reduce_params", None
    ):
        raise Error(
            f"{spec}: DDP averages outside its reducer: turn off python_reducer and delay_all_reduce_named_params"
        )
    if getattr(model, "mixed_precision", None) or any(
        getattr(p, "_in_backward_optimizers", None) for p in model.parameters()
    ):
        raise _has_hook(spec)
    claim = Claim(
        spec,
        model.module,
        parameters_of(model),
        _job.ranks_of(model.process_group),
        bool(allreduce),
    )
    if model._get_ddp_logging_data().get("comm_hook"):
        if not allows_own_exchange(spec):
            raise _has_hook(spec)
    elif allreduce and _averages_itself(claim, carrier):
        claim.is_left = True
    elif allreduce:
        dist._register_comm_hook(model.reducer, None, _Buckets(model, claim, allreduce))
    if not allreduce and _job.replica_size() > 1:
        _form_replicas(model, claim, _job.replica_size())
    elif not allreduce:
        # Scripts and trainers assign this attribute themselves, so only a property keeps it off.
        DDP.require_backward_grad_sync = property(_syncs, _set_sync)
        model.broadcast_buffers = False
        model.static_graph = False  # Its first backward would average in spite of no_sync().
    models[model] = claim


def check_no_join() -> None:
    for model, claim in models.items():
        if claim and not _job.allreduce_of(claim.spec) and model._join_config.enable:
            raise Error(
                f"{claim.spec}: DDP's join() lets workers make different numbers of steps: give all the same number"
            )


def _refuse_unused_variable(model: DDP) -> None:
    """Only the first backward shows that no Method follows."""

    def check(_: Tensor) -> None:
        handle.remove()
        if not any(models.values()):
            raise Error(
                f"CHORALE_METHOD={spec}: nothing applies it, so DDP would train as usual: "
                "start the script with -m chorale.launch, or unset the variable"
            )

    spec = os.environ["CHORALE_METHOD"]
    handle = next(iter(parameters_of(model).values())).register_hook(check)


@around(DDP, "__init__")
def _created(original: Callable, model: DDP, *arguments: Any, **named: Any) -> None:
    with _record.current.waiting():
        original(model, *arguments, **named)
    models[model] = None
    for function in on_creation:
        function(model)
    if not models[model] and os.environ.get("CHORALE_METHOD", "synchronous") not in (
        "",
        "synchronous",
        "sync",
    ):
        _refuse_unused_variable(model)


@around(DDP, "register_comm_hook")
def _register(original: Callable, model: DDP, state: Any, hook: Callable) -> None:
    claim = models.get(model)
    if claim is None or claim.is_left or (claim.hook and allows_own_exchange(claim.spec)):
        original(model, state, hook)
    elif allows_own_exchange(claim.spec):
        claim.hook = state, hook
    else:
        raise _has_hook(claim.spec)
