"""The communication hook that averages DDP's buckets by one of the library's schedules.

The library sends a bucket from its GPU if it can, and else from host memory. If the user has named
the carrier torch, DDP's own process group runs the schedule instead, on the bucket's device. Either
way the hook notes in the claim how the bucket has travelled.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Any, Callable, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP

from ... import Mismatch
from ..._backend import _gpu
from ..._backend._calls import after_reducer
from ..._backend._memory import size_of
from ..._bindings import _library, _programs, _traffic
from ..._common import spec as specs
from ..context import _host, _record
from ..context._background import End
from ..context._claims import Claim
from ..context._collectives import uncounted
from ..context._context import Context
from ..context._ranks import spacing
from ..context._record import BY_LIBRARY, BY_TORCH, Route
from . import _batches
from ._batches import DTYPES, type_name
from ._feedback import Feedback
from ._reducer import RunningBuckets
from ._rounding import Rounding

_LEAST_ROOM = 1 << 18  # elements; a small bucket need not be cut
_USE_COMMON_TYPES = "use dense gradients of float32, bfloat16 or float16"
_USE_WHOLE_INPUTS = "name the algorithm one-shot or all-pairs"


class _Program(NamedTuple):
    """How torch sums one length and type of bucket."""

    steps: _programs.Program
    summed_type: torch.dtype  # The steps work on a copy unless this is the bucket's type.
    sent_bytes: int


class BucketHook:
    """The hook of one DDP model. `schedule` may be None if the claim has a hook of its own.

    Creating it is collective.
    """

    def __init__(
        self,
        context: Context,
        model: DDP,
        claim: Claim,
        schedule: str | None,
        by_torch: bool = False,
    ) -> None:
        self._context = context
        self._record = context.record
        self._claim = claim
        self._schedule = schedule
        self._by_torch = by_torch
        self._process_group = model.process_group
        self._group = context.groups.with_chosen_wire(claim.ranks)
        self._report = None
        if schedule is not None:
            claim.wire = context.settings.chosen_wire()
            context.tally.add_group(self._group)
            self._report = context.groups.wire_report(self._group, claim.wire)
        self._advised: set[str] = set()  # the fixes that a warning has named
        self._running = RunningBuckets(model)
        self._runners: dict[torch.device, _batches.Runner] = {}
        # The program for each length and type of bucket, or None if the library sends it.
        self._programs: dict[tuple[int, torch.dtype], _Program | None] = {}
        self._staging: dict[int, Tensor] = {}  # host memory for a device's buckets, by their index
        self._feedback: Feedback | None = None
        if self._report is not None and _traffic.has_error_feedback(self._group):
            self._feedback = Feedback(model, self._group)
        # DDP also reduces one flag for each parameter, which takes simulated time.
        self._reduces_usage_flags = model.find_unused_parameters and not model.static_graph

    def __call__(self, divisor: Callable[[int], int], bucket: dist.GradBucket) -> Any:
        """Return the bucket's future. The hook's state is Slot.divisor()."""
        try:
            return self._average(divisor, bucket)
        except Mismatch as error:
            message = f"{error}: give all workers the same number of batches, or use DDP's join()"
            raise Mismatch(message, error.status) from None

    def _average(self, divisor: Callable[[int], int], bucket: dist.GradBucket) -> Any:
        is_last = bucket.is_last()
        hook = self._claim.hook
        if hook is not None:
            is_scripts_hook = self._schedule is not None  # Otherwise it serves --replica.
            counting = contextlib.nullcontext() if is_scripts_hook else uncounted
            with self._record.bucket(bucket.buffer().numel(), is_last), counting:
                return hook.function(hook.state, bucket)

        gradients = bucket.buffer().div_(divisor(self._group.size))
        waits = self._running.must_wait_at(bucket)
        if gradients.is_sparse or gradients.dtype not in DTYPES:
            route = Route(BY_TORCH, type_name(gradients.dtype), _record.BACKENDS_ALLREDUCE)
            kind = "sparse" if gradients.is_sparse else route.wire
            self._note_route(route, f"{kind} gradients", _USE_COMMON_TYPES)
            values = gradients._values() if gradients.is_sparse else gradients
            self._context.tally.backend_bytes += size_of([values])
            with uncounted:
                dist.all_reduce(gradients, group=self._process_group)
            future = self._running.add(gradients, end=lambda: None)
        else:
            future = self._running.add(gradients, self._start(bucket, gradients, waits))
        if is_last and self._reduces_usage_flags:
            self._record_allreduce(None, _library.I32, len(self._claim.parameters))
        if waits:
            self._complete_running()
        if is_last:
            self._context.tally.exchanges += 1
        return future

    # ---- routes ----

    def _program(self, count: int, dtype: torch.dtype) -> _Program | None:
        """Return None if the library sends such a bucket."""
        if (count, dtype) in self._programs:
            return self._programs[count, dtype]
        resolved = _traffic.resolve(self._group, self._schedule, count, DTYPES[dtype])
        program = self._create_program(count, dtype, resolved.wire) if self._by_torch else None
        carrier = BY_LIBRARY if program is None else BY_TORCH
        route = Route(carrier, resolved.wire, f"allreduce={resolved.schedule}")
        obstacle = f"{type_name(dtype)} gradients"
        if dtype == torch.float64:
            self._note_route(route, obstacle, _USE_COMMON_TYPES)
        elif _traffic.has_pages(self._group, self._claim.wire or "f32"):
            self._add_route(route)  # Such a format leaves short buckets as they are, by design.
        else:  # For a 16-bit type, only the schedule can stand in the way of a format.
            obstacle += f" under {resolved.schedule}, which sends partial sums"
            self._note_route(route, obstacle, _USE_WHOLE_INPUTS)
        self._programs[count, dtype] = program
        return program

    def _create_program(self, count: int, dtype: torch.dtype, wire: str) -> _Program | None:
        """Return None if only the library can send the format `wire`."""
        room = max(count, _LEAST_ROOM)  # of the messages
        # Like the library, torch compresses 16-bit gradients through a copy in float32.
        summed_type = dtype if wire == type_name(dtype) else torch.float32
        steps = _programs.of_call(
            self._group, _record.ALLREDUCE, self._schedule, count, room, dtype=DTYPES[summed_type]
        )
        if steps is None:
            return None
        return _Program(steps, summed_type, _batches.sent_bytes(steps, summed_type))

    def _add_route(self, route: Route) -> None:
        if route not in self._claim.routes:
            self._claim.routes.append(route)

    def _note_route(self, route: Route, obstacle: str, fix: str) -> None:
        """The two texts are for the warning, in case that the route lacks the chosen format."""
        if route in self._claim.routes:
            return
        self._add_route(route)
        chosen = specs.parse(self._claim.wire or "f32")[0]
        used = specs.parse(route.wire or "")[0]
        is_applied = used != "f32" and used == _traffic.format_name(self._group)
        if (
            chosen not in ("f32", used)
            and not is_applied
            and self._group.size > 1
            and fix not in self._advised
        ):
            self._advised.add(fix)
            self._context.warn(
                f"wire={self._claim.wire} does not apply to {obstacle}, so they are "
                f"sent without compression: {fix}"
            )

    # ---- sending ----

    def _start(self, bucket: dist.GradBucket, gradients: Tensor, waits: bool) -> End:
        """Begin to sum a bucket over all workers."""
        with self._record.bucket(gradients.numel(), waits):
            self._record_allreduce(self._schedule, DTYPES[gradients.dtype], gradients.numel())
        if self._report is not None:
            self._report.inspect(gradients)
        program = self._program(gradients.numel(), gradients.dtype)
        if program is not None:
            return self._start_by_torch(program, gradients)
        with self._record.waiting(_record.IN_METHOD):
            if _gpu.can_reduce(self._group, self._claim.wire, gradients):
                return self._start_on_gpu(gradients)
        send = functools.partial(self._start_by_library, bucket.index(), waits)
        if self._feedback is None:
            return send(gradients)
        with self._record.waiting(_record.IN_METHOD):
            return self._feedback.start(bucket, gradients, send)

    def _start_by_torch(self, program: _Program, gradients: Tensor) -> End:
        device = gradients.device
        if device not in self._runners:
            self._runners[device] = _batches.Runner(self._process_group, self._claim.ranks, device)
        rounding = Rounding(self._context.readings, self._report)
        self._context.tally.message_bytes += program.sent_bytes
        summed = gradients.to(program.summed_type)
        run_program = self._runners[device].job(program.steps, summed, rounding)

        def job() -> None:
            run_program()
            if summed is not gradients:
                rounding.copy(gradients, summed)
                rounding.submit()

        with self._record.waiting(_record.IN_METHOD):
            return self._context.backgrounds.of(self._process_group, device).start(job)

    def _start_on_gpu(self, gradients: Tensor) -> End:
        assert self._schedule
        elements = (gradients.numel(), DTYPES[gradients.dtype], _library.OPS["sum"])
        with _gpu.allreduce(self._group, gradients) as (buffer, stream):
            arguments = (self._schedule.encode(), buffer, buffer, *elements, stream)
            call = self._group._call("allreduce_on_gpu", arguments, buffer.store, wait=False)
        return lambda: call.result()

    def _on_host(self, index: int, gradients: Tensor) -> Tensor:
        if gradients.device.type == "cpu":
            return gradients
        host = self._staging.get(index)
        if host is None or (host.shape, host.dtype) != (gradients.shape, gradients.dtype):
            host = torch.empty_like(gradients, device="cpu", pin_memory=gradients.is_cuda)
            self._staging[index] = host
        return host.copy_(gradients)

    def _start_by_library(self, index: int, waits: bool, gradients: Tensor, *feedback: Any) -> End:
        """`feedback` is empty, or has the residual and the seed."""
        assert self._schedule
        host = self._on_host(index, gradients)
        dtype = DTYPES[host.dtype]
        with self._record.waiting(_record.IN_METHOD):
            call = _host.allreduce(
                self._group, self._schedule, host, dtype, "sum", waits, *feedback
            )

        def end() -> None:
            if not waits:
                call.result()
            if host is not gradients:
                gradients.copy_(host)

        return end

    def _record_allreduce(self, schedule: str | None, dtype: int, length: int) -> None:
        call = _record.Call(
            collective=_record.ALLREDUCE,
            spec=schedule,
            dtype=dtype,
            length=length,
            workers=self._group.size,
            spacing=spacing(self._claim.ranks),
            compressed=schedule is not None,
        )
        self._record.call(call)

    def _complete_running(self) -> None:
        with self._record.waiting(_record.IN_METHOD):
            self._running.complete()
        if self._report is not None:
            check = functools.partial(self._report.check, may_be_scaled=True)
            if not after_reducer(check):  # DDP would turn a hook's error into a RuntimeError.
                check()
