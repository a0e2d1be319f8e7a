"""The calls of one torch.distributed group: chorale runs those that it has a schedule for, and gloo the others."""

import collections
import dataclasses
import multiprocessing.util
import os
import sys
from concurrent.futures import Future
from datetime import timedelta
from types import FrameType
from typing import Any, Callable, Counter, List, Optional, Set, Tuple

import torch
import torch.distributed as dist
from torch import Tensor

import chorale

from .._bindings import _exit, _library
from ._memory import Buckets, Host, local_pids, print_once, size_of
from ._work import Work, explained

counts: Counter[Tuple[str, str]] = collections.Counter()

_DTYPES = {
    torch.float32: _library.F32,
    torch.float64: _library.F64,
    torch.int32: _library.I32,
    torch.int64: _library.I64,
    torch.float16: _library.F16,
    torch.bfloat16: _library.BF16,
}
_OPS = [(getattr(dist.ReduceOp, name.upper()), number) for name, number in _library.OPS.items()]
_EVENTS = {
    "allreduce": "all_reduce",
    "allgather": "all_gather",
}  # gloo's and nccl's names in a profile
_NEWER_NAMES = {
    "alltoall_base": "all_to_all_single",
    "_reduce_scatter_base": "reduce_scatter_single",
}
_NOT_COLLECTIVE = ("send", "recv", "recv_anysource")


def _variable(name: str, default: Optional[str] = None) -> Any:
    return dataclasses.field(default_factory=lambda: os.environ.get(name) or default)


@dataclasses.dataclass
class Options:
    """A group's `pg_options`. The defaults come from the environment.

    `allreduce` names the schedule. `share` moves DDP's buckets to shared memory. chorale.open() explains the rest.

    >>> group = dist.new_group(backend="chorale", pg_options=chorale.torch.Options(allreduce="ring", wire="bf16"))
    """

    allreduce: str = _variable("CHORALE_ALLREDUCE", "auto")
    transport: Optional[str] = _variable("CHORALE_TRANSPORT")
    interface: Optional[str] = _variable("CHORALE_INTERFACE")
    wire: Optional[str] = _variable("CHORALE_WIRE")
    share: bool = dataclasses.field(default_factory=lambda: os.environ.get("CHORALE_SHARE") != "0")


class Store:
    """One group's keys in torch's store, which can outlive destroy_process_group() and restarts by torchrun."""

    def __init__(self, store: dist.Store, rank: int, size: int) -> None:
        prefix = f"chorale/{os.environ.get('TORCHELASTIC_RESTART_COUNT', 0)}/{size}"
        self.keys = dist.PrefixStore(
            f"{prefix}/{store.add(f'{prefix}/opened-by-{rank}', 1)}", store
        )

    def set(self, key: str, text: str) -> None:
        self.keys.set(key, text)

    def get(self, key: str, seconds: float) -> str:
        self.keys.wait([key], timedelta(seconds=seconds))
        return self.keys.get(key).decode()


class _Gloo(dist.ProcessGroupGloo):
    """The gloo group beside a chorale group. It holds the timeout of both, because older torch sets only gloo's."""

    supports_splitting = False  # Its parts would lack a chorale group.

    def __init__(self, store: dist.Store, group: chorale.Group, timeout: timedelta) -> None:
        super().__init__(store, group.rank, group.size, timeout)
        self._group, self.timeout = group, timeout

    def set_timeout(self, timeout: timedelta) -> None:
        self._group.set_deadline(timeout.total_seconds())
        self.timeout = timeout
        for name in "set_timeout", "_set_default_timeout":
            if hasattr(super(), name):
                getattr(super(), name)(timeout)
                break

    _set_default_timeout = set_timeout


def _print_fallbacks() -> None:
    calls = [
        f"{count} {name} ({route})"
        for (name, route), count in sorted(counts.items())
        if route != "chorale"
    ]
    print_once(f"of {sum(counts.values())} calls, gloo ran {', '.join(calls) or 'none'}")


def _op(opts: Any) -> Optional[int]:
    wanted = dist.ReduceOp.SUM if opts is None else getattr(opts, "reduceOp", opts)
    for op, number in _OPS:
        if wanted == op:
            return number
    return None


def _obstacle(tensors: List[Tensor], reduces: bool = False, opts: Any = None) -> Optional[str]:
    """Return the reason why chorale cannot run a call, or None."""
    if len(tensors) != 1:
        return "several tensors"
    if tensors[0].layout != torch.strided:
        return "sparse tensor"
    if reduces and tensors[0].dtype not in _DTYPES:
        return str(tensors[0].dtype)
    return "unsupported operator" if reduces and _op(opts) is None else None


def _begin_event(name: str, tensors: List[Tensor]) -> Callable[[], None]:
    """Start an event in the running profile. Any thread may call the returned function to end it."""
    event = torch.autograd._record_function_with_args_enter(
        f"chorale:{_EVENTS.get(name, name)}", *tensors
    )
    over = torch.futures.Future()
    torch.ops.profiler._call_end_callbacks_on_jit_fut(event, over)
    return lambda: over.set_result(None)


def _after_backward(function: Callable[[], Any]) -> bool:
    """Append a function to those that end this backward(). Returns False outside of backward(), as in DDP's join()."""
    try:
        torch.autograd.Variable._execution_engine.queue_callback(function)
    except RuntimeError:
        return False
    return True


def is_in(frame: Optional[FrameType], *modules: str) -> bool:
    return frame is not None and frame.f_globals.get("__name__") in modules


def is_reducer(caller: Optional[FrameType]) -> bool:
    """No argument marks DDP's buckets. Its reducer is C++ code within backward(), or in autograd's device threads."""
    return caller is None or is_in(caller, "torch.autograd", "torch.autograd.graph")


class Calls:
    """A chorale group, its gloo group and its buckets. The methods have the names and arguments of torch's Backend."""

    def __init__(
        self,
        store: dist.Store,
        rank: int,
        size: int,
        timeout: timedelta,
        options: Optional[Options],
    ) -> None:
        options = Options() if options is None else options
        if not isinstance(options, Options):
            raise chorale.Error(
                f"pg_options: the type is {type(options).__name__}: use chorale.torch.Options"
            )
        own = Store(store, rank, size)
        self.options = options
        self.group = chorale.open(
            own,
            rank,
            size,
            transport=options.transport,
            wire=options.wire,
            interface=options.interface,
            deadline=timeout.total_seconds(),
        )
        self.started = 0  # collectives, on either route
        self._spec, self._buckets = (
            chorale._encode(options.allreduce),
            Buckets(self.group, options.share),
        )
        self._unclaimed: Set[Work] = set()
        self._staged: Set[Future] = set()  # running calls that end with a copy
        self._gloo: Optional[_Gloo] = None
        self._gloo_may_run = False
        try:
            self._pids = local_pids(self.group)
            chorale._check(
                _library.load().chorale_check(self.group._handle, _library.ALLREDUCE, self._spec)
            )
            self.group.barrier()  # If another worker has a bad spec, this call fails, whereas gloo would wait.
            # Creating a gloo group needs all workers, so it cannot wait for the first send().
            self._gloo = _Gloo(dist.PrefixStore("gloo", own.keys), self.group, timeout)
        except BaseException:
            self.shutdown()
            raise
        if rank == 0:
            print_once(f"allreduce={options.allreduce}, workers={size}, {self.group.description}")

    @property
    def gloo(self) -> _Gloo:
        if self._gloo is None:
            raise chorale.Error("cannot use the process group: it was destroyed: create a new one")
        return self._gloo

    def allreduce(
        self, tensors: List[Tensor], opts: Any, blocking: bool = False, bucket: bool = False
    ) -> Any:
        reason = _obstacle(tensors, True, opts)
        if reason:
            return self.fall_back("allreduce", reason, tensors, opts)
        if not bucket:
            return self._allreduce(tensors, Host(tensors), opts, blocking)
        # DDP's own wait would turn PeerLost into a plain RuntimeError. Waiting before it would delay the copies of
        # earlier buckets. So DDP sees no failure, and a callback raises it afterwards, still within backward().
        work = self._allreduce(tensors, self._buckets.host(tensors[0]), opts)
        work._future_fails = not _after_backward(lambda: _after_backward(work.wait))
        return work

    def average_bucket(self, bucket: Tensor) -> Any:
        if _obstacle([bucket], True):
            return self.allreduce([bucket.div_(self.group.size)], None)
        work = self._allreduce([bucket], self._buckets.host(bucket), dist.ReduceOp.AVG)
        _after_backward(
            work.wait
        )  # A hook's future must fail, because an optimizer's step may be chained to it.
        return work

    def allreduce_coalesced(self, tensors: List[Tensor], opts: Any) -> Any:
        reason = next(filter(None, (_obstacle([tensor], True, opts) for tensor in tensors)), None)
        if reason or len({tensor.dtype for tensor in tensors}) != 1:
            return self.fall_back("allreduce_coalesced", reason or "several types", tensors, opts)
        return self._allreduce(tensors, Host(tensors), opts)

    def broadcast(self, tensors: List[Tensor], opts: Any) -> Any:
        reason = _obstacle(tensors)
        if reason:
            return self.fall_back("broadcast", reason, tensors, opts)
        host = Host(tensors).load()
        arguments = (None, host, size_of(tensors), getattr(opts, "rootRank", opts))
        return self._start("broadcast", arguments, opts, tensors, tensors, host)

    def allgather(self, outputs: List[List[Tensor]], inputs: List[Tensor], opts: Any) -> Any:
        reason = _obstacle(inputs)
        if reason:
            return self.fall_back("allgather", reason, outputs, inputs, opts)
        self._check_blocks("allgather", outputs[0], inputs[0])
        host = Host(outputs[0])
        arguments = (None, Host(inputs).load(), host, size_of(inputs))
        return self._start("allgather", arguments, opts, inputs, outputs[0], host)

    def all_gather_single(self, output: Tensor, input: Tensor, opts: Any) -> Any:
        return self.allgather([[output]], [input], opts)

    def all_gather_single_coalesced(
        self, outputs: List[Tensor], inputs: List[Tensor], opts: Any
    ) -> Work:
        return self._each(self.all_gather_single, outputs, inputs, opts)

    def reduce_scatter(self, outputs: List[Tensor], inputs: List[List[Tensor]], opts: Any) -> Any:
        reason = _obstacle(outputs, True, opts)
        if reason:
            return self.fall_back("reduce_scatter", reason, outputs, inputs, opts)
        self._check_blocks("reduce_scatter", inputs[0], outputs[0])
        host = Host(outputs)
        arguments = (
            None,
            Host(inputs[0]).load(),
            host,
            outputs[0].numel(),
            _DTYPES[outputs[0].dtype],
            _op(opts),
        )
        return self._start("reduce_scatter", arguments, opts, inputs[0], outputs, host)

    def reduce_scatter_single(self, output: Tensor, input: Tensor, opts: Any) -> Any:
        reason = _obstacle([output], True, opts)
        if reason:
            return self.fall_back("_reduce_scatter_base", reason, output, input, opts)
        return self.reduce_scatter([output], [[input]], opts)

    def reduce_scatter_single_coalesced(
        self, outputs: List[Tensor], inputs: List[Tensor], opts: Any
    ) -> Work:
        return self._each(self.reduce_scatter_single, outputs, inputs, opts)

    def alltoall(self, outputs: List[Tensor], inputs: List[Tensor], opts: Any = None) -> Work:
        """Older gloo lacks the form with lists, so this call uses the flat one. It blocks."""
        if (
            not len(outputs) == len(inputs) == self.group.size
            or len({part.dtype for part in outputs + inputs}) != 1
        ):
            raise chorale.Error(
                f"alltoall: the lists do not match: pass {self.group.size} tensors of one type in each"
            )
        source, target = Host(inputs).load(), Host(outputs)
        lengths = [[part.numel() for part in parts] for parts in (outputs, inputs)]
        self._count("alltoall", "no schedule")
        self._by_gloo(
            "alltoall_base", target.memory.view(-1), source.memory.view(-1), *lengths, opts
        ).wait()
        target.store()
        return Work(None, outputs, self)

    def barrier(self, opts: Any) -> Work:
        """The barrier also waits for this worker's earlier collectives, as gloo's does."""
        earlier = [Work(call, [], self) for call in self._staged.copy()]
        work = self._start("barrier", (), opts, [], [])
        if (
            self._gloo_may_run
        ):  # All workers agree on this, because they make the same collective calls.
            self._gloo_may_run = False
            earlier.append(self._by_gloo("barrier", opts))
        work._others = earlier
        return work

    def fall_back(self, name: str, reason: str, *arguments: Any, **named: Any) -> Any:
        self._count(name, reason)
        work = self._by_gloo(name, *arguments, **named)
        self._gloo_may_run |= work is not None and name not in _NOT_COLLECTIVE
        return work

    def set_timeout(self, timeout: timedelta) -> None:
        self.gloo.set_timeout(timeout)

    def abort(self) -> None:
        self.group.abort("the process group was aborted")

    def shutdown(self) -> None:
        # In `finally: destroy_process_group()`, the exception is the cause that the other workers need.
        _exit.closer().close(self.group, _exit.describe(sys.exc_info()[1]), seconds=1)
        self._gloo, self._buckets = None, Buckets(self.group, share=False)
        self._unclaimed.clear()

    def _check_blocks(self, name: str, blocks: List[Tensor], block: Tensor) -> None:
        if any(
            other.dtype != block.dtype or other.numel() != blocks[0].numel() for other in blocks
        ):
            raise chorale.Error(
                f"{name}: the tensors differ in type or length: convert or pad them"
            )
        self.group._check_blocks(name, size_of(blocks), size_of([block]))

    def _allreduce(
        self, tensors: List[Tensor], host: Host, opts: Any, blocking: bool = False
    ) -> Work:
        arguments = (
            self._spec,
            host.load(),
            host,
            host.memory.numel(),
            _DTYPES[tensors[0].dtype],
            _op(opts),
        )
        return self._start("allreduce", arguments, opts, tensors, tensors, host, blocking)

    def _start(
        self,
        name: str,
        arguments: tuple,
        opts: Any,
        inputs: List[Tensor],
        outputs: List[Tensor],
        host: Optional[Host] = None,
        blocking: bool = False,
    ) -> Work:
        counts[name, "chorale"] += 1
        self.started += 1
        end_event = _begin_event(name, inputs) if torch.autograd._profiler_enabled() else None

        def finish() -> None:
            if host:
                host.store()
            if end_event:
                end_event()

        seconds = (
            opts.timeout.total_seconds() if hasattr(opts, "timeout") else 0
        )  # Unset, it is negative.
        if seconds > 0:
            self.group.set_deadline(seconds)
        try:
            call = self.group._call(name, arguments, finish, blocking and seconds <= 0)
        except chorale.Error as error:
            raise explained(error, self) from None
        finally:
            if seconds > 0:
                self.group.set_deadline(self.gloo.timeout.total_seconds())
        if call is not None and host and host.is_staged:
            self._staged.add(call)
            call.add_done_callback(self._staged.discard)
        return Work(call, outputs, self)

    def _each(
        self, method: Callable, outputs: List[Tensor], inputs: List[Tensor], opts: Any
    ) -> Work:
        """Run a coalesced call as separate calls."""
        if len(outputs) != len(inputs):
            raise chorale.Error(
                f"coalesced call: {len(inputs)} inputs have {len(outputs)} outputs: pass one for each"
            )
        parts = [method(output, inputs[index], opts) for index, output in enumerate(outputs)]
        work = Work(getattr(parts[-1], "_call", None) if parts else None, outputs, self)
        work._others = parts
        return work

    def _count(self, name: str, reason: str) -> None:
        counts[name, reason] += 1
        self.started += name not in _NOT_COLLECTIVE
        if counts[name, reason] == 1 and (self.group.rank == 0 or name == "send"):
            print_once(f"gloo runs {name} ({reason})")
            multiprocessing.util.Finalize(None, _print_fallbacks, exitpriority=0)

    def _by_gloo(self, name: str, *arguments: Any, **named: Any) -> Any:
        method = getattr(self.gloo, _NEWER_NAMES.get(name, name), None) or getattr(self.gloo, name)
        return method(*(argument for argument in arguments if argument is not None), **named)
