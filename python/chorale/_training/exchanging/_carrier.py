"""Carries a method's exchanges by the script's own backend of torch.distributed.

The tensors stay on their device. A plain mean is one allreduce, and any other exchange is a program
of the library (_batches.py). A tensor in host memory passes through the device in pieces.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Any, Callable, Iterator, Sequence

import torch
import torch.distributed as dist
from torch import Tensor

from ... import Error
from ..._backend._memory import size_of
from ..._bindings._programs import Program
from ..context import _host, _record
from ..context._background import End, Job
from ..context._context import Context
from ..context._ranks import Ranks
from . import _batches
from ._roll_call import RollCall
from ._rounding import Rounding
from ._slices import Slices

# These backends would send a device's tensors through the host too, or not at all.
_HOST_BACKENDS = ("gloo", "chorale")

# An exchange has room for an eighth of the model, but at least 1 MiB and at most 64 MiB.
_PIECES = 8
_LEAST_ROOM = 1 << 18  # elements
_MOST_ROOM = 1 << 24

# NCCL's timeout runs from the moment when a call is enqueued. So an exchange also gets the time in
# which a link of 100 Mbit/s carries the model twice.
_ELEMENTS_PER_MINUTE = 60 * 10**8 // (2 * 32)


def is_torch(name: str, device: torch.device) -> bool:
    """Return whether torch carries the exchanges, if the user has chosen the carrier `name`."""
    on_host = device.type == "cpu"
    if name == "chorale":
        return False
    if name == "auto":
        return not on_host and dist.is_initialized() and dist.get_backend() not in _HOST_BACKENDS
    if not dist.is_initialized():
        raise Error(
            "carrier=torch: the script has no process group: "
            "call init_process_group() before the first step"
        )
    if not on_host and dist.get_backend() == "gloo":
        raise Error(
            f"carrier=torch: gloo cannot send tensors on {device.type}: "
            "use the backend nccl, or carrier=chorale"
        )
    return True


class Backend:
    """Exchanges flat float32 tensors of up to `elements` among `ranks`. Creating it is collective.

    The methods that return a Job only prepare it. start() runs it, and returns its End. The backend
    runs named schedules only if it `is_named`, which means that the user has asked for torch.
    """

    def __init__(
        self,
        context: Context,
        ranks: Ranks,
        device: torch.device,
        elements: int,
        slices: Slices,
        roll_call: RollCall,
        is_named: bool,
    ) -> None:
        self.is_named = is_named
        self.room = min(max(elements // _PIECES, _LEAST_ROOM), _MOST_ROOM)
        self._tally = context.tally
        self._ranks = ranks
        self._slices = slices
        self._roll_call = roll_call
        self._world = dist.group.WORLD
        minutes = _agreed_minutes(context, elements)
        with context.record.waiting(_record.IN_METHOD):
            open_group = context.process_groups.for_exchanges
            self._group = open_group(ranks, device, minutes)
            if slices.count > 1:
                self._replica_group = open_group(slices.ranks, device, minutes)
        self._runner = _batches.Runner(self._group, ranks, device)
        self._piece_size = min(self.room, elements)
        self._runner.mail.view(self._piece_size, torch.float32)
        self._background = context.backgrounds.of(self._group, device)

    def is_open(self) -> bool:
        """Return False once the script has destroyed its process groups."""
        return dist.is_initialized() and dist.group.WORLD is self._world

    def reserve(self, program: Program) -> None:
        self._runner.reserve(program, torch.float32)

    # ---- jobs ----

    def program(self, program: Program, flat: Tensor, rounding: Rounding) -> Job:
        """The tensor must be on the device."""
        self._tally.message_bytes += _batches.sent_bytes(program, flat.dtype)
        return self._runner.job(program, flat, rounding)

    def mean(self, part: Tensor, on_host: bool = False) -> Job:
        def average(piece: Tensor) -> None:
            dist.all_reduce(piece, group=self._group)
            piece.div_(len(self._ranks))

        self._tally.backend_bytes += size_of([part])
        return self._in_place(average, part, on_host)

    def broadcast(self, part: Tensor, on_host: bool = False) -> Job:
        """Get the first replica's values."""
        send = functools.partial(_broadcast, self._group, self._ranks[0])
        return self._in_place(send, part, on_host)

    def gather(self, own: Tensor, stacked: Tensor) -> Job:
        """Fill row r of `stacked` with rank r's tensor. It travels as bytes, so any type works."""
        self._tally.backend_bytes += size_of([own])
        rows = list(stacked.view(torch.uint8))
        return lambda: dist.all_gather(rows, own.view(torch.uint8), self._group)

    def _spreads(self, parts: Sequence[Tensor], on_host: bool) -> list[Job]:
        """Return the jobs by which the ranks of a replica pass their slices to each other."""
        jobs = []
        for part in parts if self._slices.count > 1 else ():
            for owner, piece in zip(self._slices.ranks, self._slices.cut(part)):
                send = functools.partial(_broadcast, self._replica_group, owner)
                jobs.append(self._in_place(send, piece, on_host))
        return jobs

    def _in_place(self, call: Callable[[Tensor], None], part: Tensor, on_host: bool) -> Job:
        """Return the job that makes an in-place call on a flat tensor."""
        if len(part) == 0:
            return lambda: None
        if not on_host:
            return functools.partial(call, part)
        buffer = self._runner.mail.view(self._piece_size, torch.float32)

        def through_buffer() -> None:
            for piece in part.split(len(buffer)):
                staged = buffer[: len(piece)].copy_(piece, non_blocking=True)
                call(staged)
                piece.copy_(staged, non_blocking=True)

        return through_buffer

    # ---- running ----

    def start(
        self, job: Job, sliced: Sequence[Tensor] = (), on_host: bool = False, by_all: bool = False
    ) -> End:
        """Run the job, and then complete the parts of which it has exchanged only a slice.

        With `by_all`, its result needs every worker anyway, so its End also awaits the roll call.
        """
        jobs = [job, *self._spreads(sliced, on_host)]

        def run_all() -> None:
            for each in jobs:
                each()

        wait_for_all_workers = self._roll_call.announce()
        with self._explained():
            wait = self._background.start(run_all, writes_host=on_host)

        def end() -> None:
            if by_all:
                wait_for_all_workers()
            with self._explained():
                wait()

        return end

    @contextlib.contextmanager
    def _explained(self) -> Iterator[None]:
        """The backend says only that a connection has closed. The library may know the cause."""
        try:
            yield
        except RuntimeError as error:
            cause = self._roll_call.cause_of_failure()
            if cause is None:
                raise
            raise cause from error


def _agreed_minutes(context: Context, elements: int) -> int:
    """The shards of FSDP2 differ in size, but all workers must create their groups together."""
    return max(_host.gather_one(context.group(), elements // _ELEMENTS_PER_MINUTE))


def _broadcast(group: Any, source: int, piece: Tensor) -> None:
    dist.broadcast(piece, source, group)
