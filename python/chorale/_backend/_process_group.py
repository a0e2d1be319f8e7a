"""chorale as a whole ProcessGroup, which is all that torch before 2.14 lets Python provide.

Such a group bypasses torch's dispatcher, and older versions pass it too little. It reads the rest from their frames.
"""

import sys
from datetime import timedelta
from types import FrameType
from typing import Any, Callable, List, Optional

import torch
import torch.distributed as dist
from torch import Tensor
from torch._C import _distributed_c10d as _c10d

import chorale

from ._calls import Calls, Options, is_in, is_reducer
from ._torch_backend import calls_below
from ._work import TORCH, Work, never_compiled

_C10D = dist.distributed_c10d.__name__
_wants_registration = getattr(_c10d, "_allow_inflight_collective_as_graph_input", lambda: False)


def _calls_directly(frame: Optional[FrameType]) -> bool:
    """These callers reach the process group without passing through C++, and may never wait for their work."""
    return is_in(frame, _C10D) or (
        frame is not None and frame.f_code.co_name == "_match_unused_params_allreduce"
    )


def _is_join(frame: Optional[FrameType]) -> bool:
    while frame and is_in(
        frame, _C10D, "torch.distributed.c10d_logger", "torch.distributed.c10d_error_logger"
    ):
        frame = frame.f_back
    return frame is not None and frame.f_code.co_name == "notify_join_context"


def _listed(tensors: Any) -> List[Any]:
    return [tensors] if isinstance(tensors, Tensor) else tensors


def _by_torch(group: "ProcessGroup", name: str, *arguments: Any, **named: Any) -> _c10d.Work:
    """torch converts its other forms of a call, such as `op=` and `timeout=`, and calls the group again."""
    return getattr(dist.ProcessGroup, name)(
        group, *(part for part in arguments if part is not None), **named
    )


def _by_gloo(name: str) -> Callable[..., _c10d.Work]:
    def call(self: "ProcessGroup", *arguments: Any, **named: Any) -> _c10d.Work:
        work = self._calls.fall_back(name, "no schedule", *arguments, **named)
        return self._issue(work, arguments[0] if arguments and work is not None else [])

    return call


def calls_of(group: Any) -> Optional[Calls]:
    return group._calls if issubclass(type(group), ProcessGroup) else calls_below(group)


class _GroupType(type(dist.ProcessGroup)):  # type: ignore[misc]
    def __instancecheck__(cls, group: Any) -> bool:
        return issubclass(type(group), cls) or (
            cls is ProcessGroup and calls_below(group) is not None
        )


@never_compiled
class ProcessGroup(dist.ProcessGroup, metaclass=_GroupType):
    """A process group with the backend "chorale". Use it through torch.distributed.

    `options` holds its settings, and `group` is the chorale.Group below it. From torch 2.14 on, torch creates a group
    of its own class. That group has both attributes too, and counts as an instance of this class.

    >>> memory = dist.group.WORLD.group.alloc(1024)
    >>> dist.all_reduce(torch.frombuffer(memory, dtype=torch.float32))
    """

    options: Any = None  # This hides a read-only property of torch 2.0 to 2.5.

    def __init__(
        self,
        store: dist.Store,
        rank: int,
        size: int,
        timeout: timedelta,
        options: Optional[Options] = None,
    ) -> None:
        super().__init__(rank, size)
        self._calls, self._store, self._name, self._desc = (
            Calls(store, rank, size, timeout, options),
            store,
            "",
            "",
        )
        self.options = self._calls.options
        self.group: chorale.Group = self._calls.group

    def allreduce(
        self, tensors: Any = None, opts: Any = None, *more: Any, **named: Any
    ) -> _c10d.Work:
        if more or named:
            return _by_torch(self, "allreduce", tensors, opts, *more, **named)
        caller = sys._getframe().f_back
        blocking = (
            caller is not None
            and is_in(caller, _C10D)
            and not caller.f_locals.get("async_op", True)
        )
        work = self._calls.allreduce(_listed(tensors), opts, blocking, is_reducer(caller))
        if not blocking and _is_join(
            caller
        ):  # C++ calls this work's result(), which Python cannot override.
            return _c10d._create_work_from_future(work.get_future())
        return work if blocking else self._issue(work, tensors)

    def allreduce_coalesced(self, tensors: List[Tensor], opts: Any = None) -> _c10d.Work:
        return self._issue(self._calls.allreduce_coalesced(tensors, opts), tensors)

    def broadcast(
        self, tensors: Any = None, opts: Any = None, *more: Any, **named: Any
    ) -> _c10d.Work:
        if more or named:
            return _by_torch(self, "broadcast", tensors, opts, *more, **named)
        return self._issue(self._calls.broadcast(_listed(tensors), opts or 0), tensors)

    def allgather(
        self, outputs: Any = None, inputs: Any = None, opts: Any = None, **named: Any
    ) -> _c10d.Work:
        if named or isinstance(inputs, Tensor):
            return _by_torch(self, "allgather", outputs, inputs, opts, **named)
        return self._issue(self._calls.allgather(outputs, inputs, opts), outputs)

    def all_gather_single(self, output: Tensor, input: Tensor, opts: Any = None) -> _c10d.Work:
        return self._issue(self._calls.all_gather_single(output, input, opts), output)

    def allgather_into_tensor_coalesced(
        self, outputs: List[Tensor], inputs: List[Tensor], opts: Any = None
    ) -> _c10d.Work:
        return self._issue(self._calls.all_gather_single_coalesced(outputs, inputs, opts), outputs)

    def reduce_scatter(
        self, outputs: Any = None, inputs: Any = None, opts: Any = None, *more: Any, **named: Any
    ) -> _c10d.Work:
        if more or named or isinstance(outputs, Tensor):
            return _by_torch(self, "reduce_scatter", outputs, inputs, opts, *more, **named)
        return self._issue(self._calls.reduce_scatter(outputs, inputs, opts), outputs)

    def reduce_scatter_single(self, output: Tensor, input: Tensor, opts: Any = None) -> _c10d.Work:
        return self._issue(self._calls.reduce_scatter_single(output, input, opts), output)

    def reduce_scatter_tensor_coalesced(
        self, outputs: List[Tensor], inputs: List[Tensor], opts: Any = None
    ) -> _c10d.Work:
        return self._issue(
            self._calls.reduce_scatter_single_coalesced(outputs, inputs, opts), outputs
        )

    def alltoall(
        self, output_tensors: List[Tensor], input_tensors: List[Tensor], opts: Any = None
    ) -> _c10d.Work:
        return self._issue(self._calls.alltoall(output_tensors, input_tensors, opts), [])

    def barrier(self, opts: Any = None, **named: Any) -> _c10d.Work:
        if named or isinstance(opts, timedelta):
            return _by_torch(self, "barrier", opts, **named)
        return self._issue(self._calls.barrier(opts), [])

    _allgather_base, _reduce_scatter_base = (
        all_gather_single,
        reduce_scatter_single,
    )  # the names before torch 2.14
    allgather_coalesced = _by_gloo("allgather_coalesced")
    alltoall_base = all_to_all_single = _by_gloo("alltoall_base")
    gather = _by_gloo("gather")
    monitored_barrier = _by_gloo("monitored_barrier")
    recv = _by_gloo("recv")
    recv_anysource = _by_gloo("recv_anysource")
    reduce = _by_gloo("reduce")
    scatter = _by_gloo("scatter")
    send = _by_gloo("send")

    def set_timeout(self, timeout: timedelta) -> None:
        self._calls.set_timeout(timeout)

    def abort(self) -> None:
        self._calls.abort()

    def shutdown(self) -> None:
        self._calls.shutdown()

    # torch 2 asks a group's C++ backends for the following, and this group has none.

    def getBackendName(self) -> str:
        return "chorale"

    def getGroupName(self) -> str:
        return self._name

    def get_group_store(self) -> dist.Store:
        return self._store

    def _get_backend(self, device: torch.device) -> Any:
        return self._calls.gloo

    def _set_group_name(self, name: str) -> None:
        self._name = name

    def _set_group_desc(self, desc: str) -> None:
        self._desc = desc

    group_name = property(getGroupName)
    group_desc = property(lambda self: self._desc)
    _device_types = property(lambda self: [torch.device("cpu"), torch.device("cuda")])

    def _issue(self, work: Any, outputs: Any) -> _c10d.Work:
        """Do what torch does for its own groups' works. Only the public methods call this."""
        is_ours = type(work) is Work
        # Before torch 2.7, a C++ caller does not keep the Python object alive, and would wait for ever without it.
        if TORCH < (2, 7) and is_ours and not _calls_directly(sys._getframe(1).f_back):
            self._calls._unclaimed.add(work)
        if _wants_registration() and isinstance(outputs, (Tensor, list)):
            tensors = [tensor for part in _listed(outputs) for tensor in _listed(part)]
            for tensor in tensors:
                _c10d._register_work(tensor, work)
            if is_ours:  # Only wait_tensor() removes the entries.
                work._after_wait = lambda: [
                    torch.ops._c10d_functional.wait_tensor(tensor) for tensor in tensors
                ]
        return work


class _GroupNames(dict):
    """Before torch 2.7, destroy_process_group() does not call shutdown(). It only removes groups from this table."""

    def __delitem__(self, group: dist.ProcessGroup) -> None:
        super().__delitem__(group)
        if isinstance(group, ProcessGroup):
            group.shutdown()

    def clear(self) -> None:
        for group in list(self):
            del self[group]


if TORCH < (2, 7):
    dist.distributed_c10d._pg_names = _GroupNames(dist.distributed_c10d._pg_names)
