"""The calls of one torch.distributed group.

chorale runs a call if it has a schedule for it and supports its tensors. A second group, of gloo,
runs all other calls. _process_group.py and _torch_backend.py adapt this module to torch's versions.

Every collective passes through here, so avoid further function calls on that path.
"""

import collections
import dataclasses
import multiprocessing.util
import os
import sys
from concurrent.futures import Future
from datetime import timedelta
from typing import Any, Callable, Counter, List, Optional, Set, Tuple

import torch
import torch.distributed as dist
from torch import Tensor

import chorale

from .._bindings import _exit, _library, _traffic
from . import _gpu, _totals
from ._callers import sends_gradients
from ._gloo_copies import Copies, CopyingWork, needs_copies
from ._memory import Buckets, Host, local_pids, print_once, size_of
from ._residual_watch import ResidualWatch
from ._store import Store
from ._wire_report import WireReport
from ._work import Work, explained

# The number of this process's calls of torch.distributed, by (name, route). The route is "chorale"
# if chorale ran the call, and otherwise the reason why gloo ran it.
counts: Counter[Tuple[str, str]] = collections.Counter()
_BY_CHORALE = "chorale"
NO_SCHEDULE = "no schedule"

_DTYPES = {
    torch.float32: _library.F32,
    torch.float64: _library.F64,
    torch.int32: _library.I32,
    torch.int64: _library.I64,
    torch.float16: _library.F16,
    torch.bfloat16: _library.BF16,
}
# torch has two classes of operators, and only == relates them. So this is no dictionary.
_OPS = [(getattr(dist.ReduceOp, name.upper()), number) for name, number in _library.OPS.items()]
_DEFAULT_SPEC = None

# gloo and nccl use these names in torch's profiler.
_PROFILER_NAMES = {"allreduce": "all_reduce", "allgather": "all_gather"}
_NEWER_GLOO_NAMES = {
    "alltoall_base": "all_to_all_single",
    "_reduce_scatter_base": "reduce_scatter_single",
}
_POINT_TO_POINT = ("send", "recv", "recv_anysource")


def _from_variable(name: str, default: Optional[str] = None) -> Any:
    """Declare a field whose default is read from the environment when an object is created."""
    return dataclasses.field(default_factory=lambda: os.environ.get(name) or default)


class _JobsWire(str):
    """The value of CHORALE_WIRE, by which no script has asked for anything."""


def _wire_by_default() -> Optional[str]:
    return _JobsWire(os.environ.get("CHORALE_WIRE", "")) or None


def _shares_by_default() -> bool:
    return os.environ.get("CHORALE_SHARE") != "0"


@dataclasses.dataclass
class Options:
    """The settings of a process group with the backend "chorale", to be passed as `pg_options`.

    Each setting defaults to an environment variable, so you can also choose it without changing
    the script. chorale.open() describes the values of `transport`, `interface` and `wire`.

    >>> options = chorale.torch.Options(allreduce="ring", wire="bf16")
    >>> group = dist.new_group(backend="chorale", pg_options=options)
    """

    # the allreduce algorithm, such as "ring"; the default is CHORALE_ALLREDUCE, or else "auto"
    allreduce: str = _from_variable("CHORALE_ALLREDUCE", "auto")
    # shared memory, TCP or a libfabric provider; the default is CHORALE_TRANSPORT
    transport: Optional[str] = _from_variable("CHORALE_TRANSPORT")
    # the network interfaces or adapters; the default is CHORALE_INTERFACE
    interface: Optional[str] = _from_variable("CHORALE_INTERFACE")
    # the compression of gradients; the default is CHORALE_WIRE. If you pass it to new_group(), it
    # also applies to your own sums and means of float32, float16 and bfloat16 in that group.
    wire: Optional[str] = dataclasses.field(default_factory=_wire_by_default)
    # move DDP's gradient buckets to shared memory; the default is True unless CHORALE_SHARE=0
    share: bool = dataclasses.field(default_factory=_shares_by_default)


class _Gloo(dist.ProcessGroupGloo):
    """The gloo group beside a chorale group.

    It holds the timeout of both, because older torch sets only gloo's.
    """

    supports_splitting = False  # Its parts would lack a chorale group.

    def __init__(self, store: dist.Store, group: chorale.Group, timeout: timedelta) -> None:
        super().__init__(store, group.rank, group.size, timeout)
        self._group = group
        self.timeout = timeout

    def set_timeout(self, timeout: timedelta) -> None:
        self._group.set_deadline(timeout.total_seconds())
        self.timeout = timeout
        # The method's name depends on torch's version, and the oldest versions have none.
        if hasattr(super(), "set_timeout"):
            super().set_timeout(timeout)
        elif hasattr(super(), "_set_default_timeout"):
            super()._set_default_timeout(timeout)

    _set_default_timeout = set_timeout


def _print_fallbacks() -> None:
    fallbacks = []
    for (name, route), count in sorted(counts.items()):
        if route != _BY_CHORALE:
            fallbacks.append(f"{count} {name} ({route})")
    listed = ", ".join(fallbacks) or "none"
    print_once(f"of {sum(counts.values())} calls, gloo ran {listed}")


def _op(opts: Any) -> Optional[int]:
    """Return the chorale_op, or None if there is none. `opts` may be options, or an operator."""
    wanted = dist.ReduceOp.SUM if opts is None else getattr(opts, "reduceOp", opts)
    for op, number in _OPS:
        if wanted == op:
            return number
    return None


def _reason_for_gloo(
    tensors: List[Tensor], reduces: bool = False, opts: Any = None
) -> Optional[str]:
    """Return the reason why chorale cannot run a call, or None if it can."""
    if len(tensors) != 1:
        return "several tensors"
    if tensors[0].layout != torch.strided:
        return "sparse tensor"
    if not reduces:
        return None
    if tensors[0].dtype not in _DTYPES:
        return str(tensors[0].dtype)
    if _op(opts) is None:
        return "unsupported operator"
    return None


def _begin_profiler_event(name: str, tensors: List[Tensor]) -> Callable[[], None]:
    """Start an event in the running profile. Any thread may end it by calling the result."""
    label = f"chorale:{_PROFILER_NAMES.get(name, name)}"
    event = torch.autograd._record_function_with_args_enter(label, *tensors)
    ended = torch.futures.Future()
    torch.ops.profiler._call_end_callbacks_on_jit_fut(event, ended)
    return lambda: ended.set_result(None)


def _after_backward(function: Callable[[], Any]) -> bool:
    """Append a function to those that end this backward().

    Returns False outside of backward(), as in DDP's join(). The function is then never called.
    """
    try:
        torch.autograd.Variable._execution_engine.queue_callback(function)
    except RuntimeError:
        return False
    return True


def after_reducer(function: Callable[[], Any]) -> bool:
    """Like _after_backward(), but in two steps, which puts the function behind DDP's own."""
    return _after_backward(lambda: _after_backward(function))


class Calls:
    """A chorale group, its gloo group and its buckets.

    The collectives have the names and arguments of torch's Backend. They return our Work, or gloo's
    work after a fallback.
    """

    def __init__(
        self,
        store: dist.Store,
        rank: int,
        size: int,
        timeout: timedelta,
        options: Optional[Options],
        job_ranks: Optional[List[int]],
    ) -> None:
        """`job_ranks` are the members' ranks in the default group, or None for that group."""
        if options is None:
            options = Options()
        if not isinstance(options, Options):
            raise chorale.Error(
                f"pg_options: the type is {type(options).__name__}: use chorale.torch.Options"
            )
        self.options = options
        self.job_ranks = job_ranks or list(range(size))
        own_store = Store(store, rank, self.job_ranks, timeout.total_seconds())
        self.group = chorale.open(
            own_store,
            rank,
            size,
            transport=options.transport,
            wire=options.wire,
            interface=options.interface,
            deadline=timeout.total_seconds(),
            job_ranks=self.job_ranks,
        )
        self.started = 0  # the number of collectives, on either route
        self._spec = chorale._encode(options.allreduce)
        is_for_job = job_ranks is None or isinstance(options.wire, _JobsWire)
        self.compresses_all = bool(options.wire) and not is_for_job
        self._buckets = Buckets(self.group, options.share)
        self._wire_report: Optional[WireReport] = None
        if options.wire:
            self._wire_report = WireReport(self.group, options.wire, self.job_ranks[rank])
        self._residual_watch: Optional[ResidualWatch] = None  # Rank 0 speaks for all workers.
        self._pids: List[int] = []  # of the workers on this host
        # ProcessGroup._issue() adds the works that nothing else would keep alive. Each work removes
        # itself when its caller waits for it, or asks for its future.
        self._unclaimed: Set[Work] = set()
        self._staged: Set[Future] = set()  # running calls that end with a copy
        self._copying: Set[CopyingWork] = set()  # the same among the collectives of gloo
        self._gloo: Optional[_Gloo] = None
        self._gloo_may_run = False  # gloo has started a collective since the last barrier.
        self._add_to_summary: Callable[[], object] = lambda: None
        try:
            self._pids = local_pids(self.group)
            self._check_spec()
            if rank == 0 and options.wire and _traffic.has_error_feedback(self.group):
                self._residual_watch = ResidualWatch(options.wire)
            # Creating a gloo group needs all workers, so it cannot wait for the first send().
            self._gloo = _Gloo(dist.PrefixStore("gloo", own_store.keys), self.group, timeout)
        except BaseException:
            self.shutdown()
            raise
        if self.job_ranks[rank] == 0:
            self._add_to_summary = _totals.add_group(self.group, counts)
        if rank == 0:
            print_once(f"allreduce={options.allreduce}, workers={size}, {self.group.description}")

    def _check_spec(self) -> None:
        library = _library.load()
        chorale._check(library.chorale_check(self.group._handle, _library.ALLREDUCE, self._spec))
        # If another worker has a bad spec, this call fails, whereas gloo would wait for it.
        self.group.barrier()

    @property
    def gloo(self) -> _Gloo:
        if self._gloo is None:
            raise chorale.Error("cannot use the process group: it was destroyed: create a new one")
        return self._gloo

    def set_timeout(self, timeout: timedelta) -> None:
        self.gloo.set_timeout(timeout)

    def abort(self) -> None:
        self.group.abort("the process group was aborted")

    def shutdown(self) -> None:
        # In `finally: destroy_process_group()`, the other workers need the exception as the cause.
        cause = _exit.describe(sys.exc_info()[1])
        if self._wire_report:
            self._wire_report.finish()
        self._add_to_summary()
        _exit.closer().close(self.group, cause, seconds=1)
        self._gloo = None
        self._buckets = Buckets(self.group, share=False)  # This releases the staging buffers.
        self._unclaimed.clear()
        self._copying.clear()

    # ---- collectives ----

    def allreduce(
        self, tensors: List[Tensor], opts: Any, blocking: bool = False, bucket: bool = False
    ) -> Any:
        """`blocking` runs the call in this thread. `bucket` marks a call of DDP's reducer."""
        reason = _reason_for_gloo(tensors, reduces=True, opts=opts)
        if reason:
            return self.fall_back("allreduce", reason, tensors, opts)
        if not bucket:
            return self._allreduce_of_script(tensors, opts, blocking)
        # DDP's own wait would turn PeerLost into a plain RuntimeError. Waiting before DDP does
        # would delay its copies of earlier buckets. So DDP sees no failure, and a callback raises
        # it afterwards.
        work = self._reduce_bucket(tensors[0], opts)
        callback_will_wait = after_reducer(work.wait)
        work._future_fails = not callback_will_wait
        return work

    def average_bucket(self, bucket: Tensor) -> Any:
        """Average a bucket for chorale.torch.allreduce_hook."""
        if _reason_for_gloo([bucket], reduces=True):
            bucket.div_(self.group.size)  # gloo cannot average.
            return self.allreduce([bucket], None)
        # A hook's future must fail too, because an optimizer's step may be chained to it.
        work = self._reduce_bucket(bucket, dist.ReduceOp.AVG)
        _after_backward(work.wait)
        return work

    def sum_with_residual(self, bucket: Tensor, residual: Tensor, seed: int) -> Work:
        """Sum a bucket by chorale_allreduce_with_residual(). The residual is on the host."""
        host = self._buckets.host(bucket).load()
        call = (self._spec, host, host, bucket.numel(), _DTYPES[bucket.dtype], _op(None))
        arguments = (*call, Host([residual]), seed)
        return self._start(
            "allreduce", arguments, None, [bucket], [bucket], host, variant="_with_residual"
        )

    def allreduce_coalesced(self, tensors: List[Tensor], opts: Any) -> Any:
        for tensor in tensors:
            reason = _reason_for_gloo([tensor], reduces=True, opts=opts)
            if reason:
                return self.fall_back("allreduce_coalesced", reason, tensors, opts)
        if len({tensor.dtype for tensor in tensors}) != 1:
            return self.fall_back("allreduce_coalesced", "several types", tensors, opts)
        return self._allreduce_of_script(tensors, opts)

    def broadcast(self, tensors: List[Tensor], opts: Any) -> Any:
        """`opts` may be the root's rank."""
        reason = _reason_for_gloo(tensors)
        if reason:
            return self.fall_back("broadcast", reason, tensors, opts)
        host = Host(tensors).load()
        root = getattr(opts, "rootRank", opts)
        arguments = (_DEFAULT_SPEC, host, size_of(tensors), root)
        return self._start("broadcast", arguments, opts, tensors, tensors, host)

    def allgather(self, outputs: List[List[Tensor]], inputs: List[Tensor], opts: Any) -> Any:
        reason = _reason_for_gloo(inputs)
        if reason:
            return self.fall_back("allgather", reason, outputs, inputs, opts)
        blocks = outputs[0]
        self._check_blocks("allgather", blocks, inputs[0])
        target = Host(blocks)
        source = Host(inputs).load()
        arguments = (_DEFAULT_SPEC, source, target, size_of(inputs))
        return self._start("allgather", arguments, opts, inputs, blocks, target)

    def all_gather_single(self, output: Tensor, input: Tensor, opts: Any) -> Any:
        return self.allgather([[output]], [input], opts)

    def all_gather_single_coalesced(
        self, outputs: List[Tensor], inputs: List[Tensor], opts: Any
    ) -> Work:
        return self._separately(self.all_gather_single, outputs, inputs, opts)

    def reduce_scatter(self, outputs: List[Tensor], inputs: List[List[Tensor]], opts: Any) -> Any:
        reason = _reason_for_gloo(outputs, reduces=True, opts=opts)
        if reason:
            return self.fall_back("reduce_scatter", reason, outputs, inputs, opts)
        blocks = inputs[0]
        output = outputs[0]
        self._check_blocks("reduce_scatter", blocks, output)
        target = Host(outputs)
        source = Host(blocks).load()
        dtype = _DTYPES[output.dtype]
        arguments = (_DEFAULT_SPEC, source, target, output.numel(), dtype, _op(opts))
        return self._start("reduce_scatter", arguments, opts, blocks, outputs, target)

    def reduce_scatter_single(self, output: Tensor, input: Tensor, opts: Any) -> Any:
        reason = _reason_for_gloo([output], reduces=True, opts=opts)
        if reason:
            return self.fall_back("_reduce_scatter_base", reason, output, input, opts)
        return self.reduce_scatter([output], [[input]], opts)

    def reduce_scatter_single_coalesced(
        self, outputs: List[Tensor], inputs: List[Tensor], opts: Any
    ) -> Work:
        return self._separately(self.reduce_scatter_single, outputs, inputs, opts)

    def alltoall(self, outputs: List[Tensor], inputs: List[Tensor], opts: Any = None) -> Work:
        """Older gloo lacks the form with lists, so this call uses the flat one. It blocks."""
        has_one_per_worker = len(outputs) == len(inputs) == self.group.size
        has_one_type = len({part.dtype for part in outputs + inputs}) == 1
        if not has_one_per_worker or not has_one_type:
            raise chorale.Error(
                "alltoall: the lists do not match: "
                f"pass {self.group.size} tensors of one type in each"
            )
        source = Host(inputs).load()
        target = Host(outputs)
        self._count_fallback("alltoall", NO_SCHEDULE)
        work = self._by_gloo(
            "alltoall_base",
            target.memory.view(-1),
            source.memory.view(-1),
            [part.numel() for part in outputs],
            [part.numel() for part in inputs],
            opts,
        )
        work.wait()
        target.store()
        return Work(None, outputs, self)

    def barrier(self, opts: Any) -> Work:
        """The barrier also waits for this worker's earlier collectives, as gloo's does."""
        earlier = [Work(call, [], self) for call in self._staged.copy()]
        earlier += self._copying.copy()
        work = self._start("barrier", (), opts, [], [])
        # All workers agree on this condition, because they make the same collective calls.
        if self._gloo_may_run:
            self._gloo_may_run = False
            earlier.append(self._by_gloo("barrier", opts))
        work._others = earlier
        return work

    # ---- the route through chorale ----

    def _check_blocks(self, name: str, blocks: List[Tensor], block: Tensor) -> None:
        """Raise Error unless `blocks` hold one tensor like `block` per worker."""
        for other in blocks:
            if other.dtype != block.dtype or other.numel() != blocks[0].numel():
                raise chorale.Error(
                    f"{name}: the tensors differ in type or length: convert or pad them"
                )
        self.group._check_blocks(name, size_of(blocks), size_of([block]))

    def _reduce_bucket(self, bucket: Tensor, opts: Any) -> Work:
        if _gpu.can_reduce(self.group, self.options.wire, bucket):
            return self._allreduce_on_gpu(bucket, opts)
        return self._allreduce([bucket], self._buckets.host(bucket), opts)

    def _allreduce_on_gpu(self, tensor: Tensor, opts: Any, blocking: bool = False) -> Work:
        with _gpu.allreduce(self.group, tensor) as (buffer, stream):
            call = (self._spec, buffer, buffer, tensor.numel(), _DTYPES[tensor.dtype], _op(opts))
            return self._start(
                "allreduce", (*call, stream), opts, [tensor], [tensor], buffer, blocking, "_on_gpu"
            )

    def _allreduce_of_script(
        self, tensors: List[Tensor], opts: Any, blocking: bool = False
    ) -> Work:
        if self.options.wire and not self.compresses_all and not sends_gradients(sys._getframe()):
            return self._allreduce(tensors, Host(tensors), opts, blocking, "_uncompressed")
        if len(tensors) == 1 and _gpu.can_reduce(self.group, self.options.wire, tensors[0]):
            return self._allreduce_on_gpu(tensors[0], opts, blocking)
        host = Host(tensors)
        if self._residual_watch:
            self._residual_watch.note_allreduce(host.memory, _op(opts))
        return self._allreduce(tensors, host, opts, blocking)

    def _allreduce(
        self,
        tensors: List[Tensor],
        host: Host,
        opts: Any,
        blocking: bool = False,
        variant: str = "",
    ) -> Work:
        host.load()
        dtype = _DTYPES[tensors[0].dtype]
        if self._wire_report and not variant:
            self._wire_report.inspect(host.memory)
        source = target = host
        arguments = (self._spec, source, target, host.memory.numel(), dtype, _op(opts))
        return self._start("allreduce", arguments, opts, tensors, tensors, host, blocking, variant)

    def _start(
        self,
        name: str,
        arguments: tuple,
        opts: Any,
        inputs: List[Tensor],
        outputs: List[Tensor],
        target: Optional[Host] = None,
        blocking: bool = False,
        variant: str = "",
    ) -> Work:
        """Call chorale_NAME() of chorale.h, with the `arguments` between its group and its work.

        A `variant` is appended to the function's name.
        `target` is the host memory of the outputs. Only torch's profiler gets the `inputs`.
        Pass each Host itself and not its address: the group keeps `arguments` alive for the call.
        """
        counts[name, _BY_CHORALE] += 1
        self.started += 1
        end_event = None
        if torch.autograd._profiler_enabled():
            end_event = _begin_profiler_event(name, inputs)

        def finish() -> None:
            if target:
                target.store()
            if end_event:
                end_event()
            if self._wire_report:
                self._wire_report.check(may_be_scaled=True)

        # torch marks an unset timeout by a negative value, and some forms of `opts` have none.
        seconds = opts.timeout.total_seconds() if hasattr(opts, "timeout") else -1
        has_own_timeout = seconds > 0
        if has_own_timeout:
            self.group.set_deadline(seconds)
            blocking = False  # Other threads' calls must not get this deadline in the meantime.
        try:
            call = self.group._call(name + variant, arguments, finish, blocking)
        except chorale.Error as error:
            raise explained(error, self) from None
        finally:
            if has_own_timeout:
                self.group.set_deadline(self.gloo.timeout.total_seconds())
        if call is not None and target and target.is_staged:
            self._staged.add(call)
            call.add_done_callback(self._staged.discard)
        return Work(call, outputs, self)

    def _separately(
        self, method: Callable, outputs: List[Tensor], inputs: List[Tensor], opts: Any
    ) -> Work:
        """Run a coalesced call as one call per tensor."""
        if len(outputs) != len(inputs):
            raise chorale.Error(
                f"coalesced call: {len(inputs)} inputs have {len(outputs)} outputs: "
                "pass one for each"
            )
        parts = [method(output, input, opts) for output, input in zip(outputs, inputs)]
        # The last call completes the work's future. A work of gloo has no such call.
        last_call = getattr(parts[-1], "_call", None) if parts else None
        work = Work(last_call, outputs, self)
        work._others = parts
        return work

    # ---- the route through gloo ----

    def fall_back(self, name: str, reason: str, *arguments: Any, **named: Any) -> Any:
        """Let gloo run a call. Return its work, or None if gloo's method blocks."""
        self._count_fallback(name, reason)
        if needs_copies(arguments) or needs_copies(list(named.values())):
            work = self._by_gloo_on_copies(name, Copies(name, self.group.rank, arguments, named))
        else:
            work = self._by_gloo(name, *arguments, **named)
        if work is not None and name not in _POINT_TO_POINT:
            self._gloo_may_run = True
        return work

    def _by_gloo_on_copies(self, name: str, copies: Copies) -> CopyingWork:
        running = self._by_gloo(name, *copies.arguments, **copies.named)
        work = CopyingWork(running, copies, self, self._copying)
        if name not in _POINT_TO_POINT:
            self._copying.add(work)
        return work

    def _count_fallback(self, name: str, reason: str) -> None:
        counts[name, reason] += 1
        if name not in _POINT_TO_POINT:
            self.started += 1
        if counts[name, reason] > 1:
            return
        # Rank 0 speaks for all workers, but it may never see their point-to-point messages.
        if self.group.rank == 0 or name == "send":
            print_once(f"gloo runs {name} ({reason})")
            # Unlike atexit, this also runs at the end of a process of multiprocessing.
            multiprocessing.util.Finalize(None, _print_fallbacks, exitpriority=0)

    def _by_gloo(self, name: str, *arguments: Any, **named: Any) -> Any:
        """An argument that is None was absent from the call.

        A collective that may still run afterwards must go through fall_back(), or else barrier()
        would not wait for it. So must any call whose tensors may be views.
        """
        method = getattr(self.gloo, _NEWER_GLOO_NAMES.get(name, name), None)
        if method is None:
            method = getattr(self.gloo, name)
        given = [argument for argument in arguments if argument is not None]
        return method(*given, **named)
