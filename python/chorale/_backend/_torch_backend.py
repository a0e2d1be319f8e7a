"""chorale as a Backend below torch's own ProcessGroup. Python can subclass Backend from torch 2.14 on.

torch's dispatcher then sees every call, so torch.compile, the profiler and tensor subclasses work as with gloo.
"""

import functools
import sys
import zlib
from datetime import timedelta
from typing import Any, Callable, List, Optional, Set

import torch
import torch.distributed as dist
from torch import Tensor
from torch._C import _distributed_c10d as _c10d
from torch.utils import _pytree

import chorale

from ._calls import Calls, is_reducer
from ._work import TORCH, GlooWork, Work, complete_wrapper, never_compiled

AVAILABLE = TORCH >= (2, 14)
_Base: Any = _c10d.Backend if AVAILABLE else object
_open: Set["Backend"] = (
    set()
)  # torch's debug wrapper does not keep a backend's Python object alive.


def _ours(work: Any) -> Work:
    return work if issubclass(type(work), Work) else GlooWork(work)


def _by_calls(name: str) -> Callable[..., Work]:
    return lambda self, *arguments: _ours(getattr(self.calls, name)(*arguments))


def _by_gloo(name: str) -> Callable[..., Work]:
    return lambda self, *arguments: GlooWork(self.calls.fall_back(name, "no schedule", *arguments))


@never_compiled
class Backend(_Base):
    """torch calls these methods with all their arguments, by position."""

    supports_splitting = True
    # torch 2.14 recurses if one of these is missing.
    supports_coalescing = supports_shrinking = supports_reconfigure = supports_window = False
    supports_time_estimate = _supports_time_estimate = False

    def __init__(
        self, store: dist.Store, rank: int, size: int, timeout: timedelta, options: Any
    ) -> None:
        super().__init__(rank, size)
        _extend_torch()
        if isinstance(
            options, _Base.Options
        ):  # In "cpu:chorale,cuda:nccl", both backends get nccl's options.
            options = None
        self.calls = Calls(store, rank, size, timeout, options)
        _open.add(self)

    def allreduce(self, tensors: List[Tensor], opts: Any) -> Work:
        bucket = opts.asyncOp and is_reducer(sys._getframe().f_back)
        return _ours(self.calls.allreduce(tensors, opts, not opts.asyncOp, bucket))

    all_gather_single = _by_calls("all_gather_single")
    all_gather_single_coalesced = _by_calls("all_gather_single_coalesced")
    allgather = _by_calls("allgather")
    allreduce_coalesced = _by_calls("allreduce_coalesced")
    barrier = _by_calls("barrier")
    broadcast = _by_calls("broadcast")
    reduce_scatter = _by_calls("reduce_scatter")
    reduce_scatter_single = _by_calls("reduce_scatter_single")
    reduce_scatter_single_coalesced = _by_calls("reduce_scatter_single_coalesced")

    all_to_all_single = _by_gloo("alltoall_base")
    allgather_coalesced = _by_gloo("allgather_coalesced")
    allreduce_sparse = _by_gloo("allreduce_sparse")
    alltoall = _by_gloo("alltoall")
    gather = _by_gloo("gather")
    gather_single = _by_gloo("gather_single")
    recv = _by_gloo("recv")
    recv_anysource = _by_gloo("recv_anysource")
    reduce = _by_gloo("reduce")
    scatter = _by_gloo("scatter")
    send = _by_gloo("send")

    def monitored_barrier(self, opts: Any, wait_all_ranks: bool = False) -> None:
        self.calls.fall_back(
            "monitored_barrier", "no schedule", getattr(opts, "timeout", opts), wait_all_ranks
        )

    def split(self, store: dist.Store, ranks: List[int], opts: Any) -> Optional["Backend"]:
        if self.rank() not in ranks:
            if TORCH < (2, 16):
                raise chorale.Error(
                    "split_group: torch before 2.16 crashes on a worker without a part: give it one"
                )
            return None
        keys = dist.PrefixStore(f"split-{zlib.crc32(str(ranks).encode())}", store)
        return Backend(
            keys, ranks.index(self.rank()), len(ranks), opts._timeout, self.calls.options
        )

    def perform_nocolor_split(self, device: Any) -> None:
        """new_group() calls this on the workers outside the new group, which have nothing to do."""

    @property
    def options(self) -> Any:
        return _Base.Options("chorale", self.calls.gloo.timeout)

    def getBackendName(self) -> str:
        return "chorale"

    def set_timeout(self, timeout: timedelta) -> None:
        self.calls.set_timeout(timeout)

    _set_default_timeout = set_timeout

    def _get_sequence_number_for_group(self) -> int:
        return self.calls.started

    def _set_sequence_number_for_group(self) -> None:
        """All workers start at 0."""

    def abort(self) -> None:
        self.calls.abort()

    def shutdown(self) -> None:
        self.calls.shutdown()
        _open.discard(self)


def calls_below(group: Any) -> Optional[Calls]:
    """Return the calls of the chorale backend in one of torch's own process groups, or None."""
    if AVAILABLE and type(group) is dist.ProcessGroup:
        for device in group._device_types:
            backend = group._get_backend(device)
            backend = getattr(
                backend, "wrapped_pg", backend
            )  # TORCH_DISTRIBUTED_DEBUG=DETAIL adds this wrapper.
            if isinstance(backend, Backend):
                return backend.calls
    return None


class _Attribute:
    """An attribute of chorale.torch.ProcessGroup, for those of torch's own groups that have a chorale backend."""

    def __init__(self, name: str, read: Callable[[Any, Calls], Any]) -> None:
        self._name, self._read = name, read

    def __get__(self, group: Any, kind: Any = None) -> Any:
        if group is None:
            return self
        calls = calls_below(group)
        if calls is None:
            raise AttributeError(f"{type(group).__name__!r} object has no attribute {self._name!r}")
        return self._read(group, calls)


@never_compiled
def _on_negated_views(operator: Any, *arguments: Any, **named: Any) -> Any:
    """torch passes a backend copies of lazily negated views, and drops their results. Wait, and copy them back."""
    copies = _pytree.tree_map_only(Tensor, Tensor.resolve_neg, arguments)
    result = operator(*copies, **named)
    if calls_below(
        dist.ProcessGroup.unbox(
            next(part for part in arguments if isinstance(part, torch.ScriptObject))
        )
    ):
        _c10d.Work.unbox(result[-1] if isinstance(result, tuple) else result).wait()
        results = _pytree.tree_leaves(copies[0])
        for index, output in enumerate(_pytree.tree_leaves(arguments[0])):
            output.detach().copy_(results[index])
    return result


@functools.lru_cache(maxsize=None)
def _extend_torch() -> Any:
    """Scripts hold torch's objects, not ours, and torch's objects accept no attributes. So extend their classes."""
    complete_wrapper()
    for name, read in {
        "group": lambda _, calls: calls.group,
        "options": lambda _, calls: calls.options,
        "getBackendName": lambda *_: lambda: "chorale",
        "getGroupName": lambda group, _: lambda: group.group_name,
    }.items():
        if not hasattr(dist.ProcessGroup, name):
            setattr(dist.ProcessGroup, name, _Attribute(name, read))
    kernels = torch.library.Library("c10d", "IMPL")
    for name in (
        "allreduce_",
        "allreduce_coalesced_",
        "broadcast_",
        "allgather_",
        "_allgather_base_",
        "reduce_scatter_",
        "_reduce_scatter_base_",
    ):
        kernels.impl(
            name,
            functools.partial(_on_negated_views, getattr(torch.ops.c10d, name).default),
            "Negative",
        )
    return kernels  # The cache keeps them registered.
