"""A method's running exchanges. Each runs in the background until an act needs its vector.

A carrier works in place on a flat tensor. That is the vector itself if the carrier can use its
memory. Otherwise it is a buffer, which is filled at the start and copied back at the end.

Gossip can send the model early, while the pass reads it. The script may change its weights in that
time, so the exchange works on a copy, and only its effect is added to the model.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import multiprocessing.util
from typing import Callable, NamedTuple, Sequence

import torch
from torch import Tensor

import chorale

from ... import Error
from ..._backend._memory import is_direct
from ..._backend._wire_report import WireReport
from ..._bindings import _exit, _library, _programs, _turns
from ..._bindings._programs import Program
from ..._bindings._turns import PARAMETERS, Act
from ..context import _host
from ..context._background import End
from ..context._context import Context
from ..context._record import BACKENDS_ALLREDUCE, BY_LIBRARY, BY_TORCH, IN_METHOD, Route
from ..exchanging._batches import TORCH_DTYPES
from ..exchanging._carrier import Backend
from ..exchanging._peers import Peers
from ..exchanging._rounding import Rounding
from ..exchanging._slices import Slices
from ..model._replica import assign
from ._precision import overlap
from ._vectors import Vectors

# At exit, higher priorities run first. A loop must close before its group does, and
# _bindings/_exit.py closes the groups at priority 100.
EXIT_PRIORITY = 101
_NO_VECTOR = -1  # Act.sent has this value if the method does not need what was sent.


class _Sender(NamedTuple):
    """What sends an exchange."""

    backend: Backend | None = None  # Without one, the library carries it.
    program: Program | None = None  # Without one, the backend makes an allreduce.


class _CopyBack(NamedTuple):
    targets: list[Tensor]  # the vector's tensors
    sources: list[Tensor]  # views of the buffer


@dataclasses.dataclass(eq=False)
class _Running:
    act: Act
    vectors: set[int]  # those that must wait for it
    end: End
    copies: list[_CopyBack]
    borrowed: list[Tensor]  # its buffers from the pool of the vectors
    then: Callable[[], None] | None = None  # the acts that have waited for its end


class _Early(NamedTuple):
    end: End
    result: Tensor  # the buffer of the exchange
    sent_model: Tensor
    borrowed: list[Tensor]


def _elements(act: Act) -> slice:
    return slice(act.offset, act.offset + act.count)


def _written(act: Act) -> set[int]:
    return {act.vector, act.sent} - {_NO_VECTOR}


def _close(
    loop: _turns.Loop, group: chorale.Group, slices: Slices, staging: dict[int, memoryview]
) -> None:
    if multiprocessing.util.is_exiting():
        # Closing waits for running exchanges, so the other workers need a failure's cause first.
        cause = _exit.closer()._cause()
        if cause:
            group.abort(cause)
    slices.drain()
    loop.close()
    with contextlib.suppress(Error):  # The group may be closed already.
        for memory in staging.values():
            group.free(memory)


class Exchanges:
    """The peers' backend carries what it can, on the device, and the library the rest.

    This object closes the `loop`: in close(), when it is collected, or when the process ends.
    """

    def __init__(self, context: Context, loop: _turns.Loop, peers: Peers, vectors: Vectors) -> None:
        group = peers.group
        slices = peers.slices
        self._context = context
        self._loop = loop
        self._peers = peers
        self._group = group
        self._slices = slices
        self._vectors = vectors
        self._running: list[_Running] = []
        self._early: _Early | None = None
        self._sent_on_host: Tensor | None = None  # It serves all early exchanges of the library.
        self.routes: list[Route] = []  # those of all exchanges that were prepared or started
        self._report: WireReport | None = None  # set with the first route
        # The library's buffers, by vector. The finalizer frees those in this very dictionary.
        self._staging: dict[int, memoryview] = {}
        self._finalizer = multiprocessing.util.Finalize(
            self, _close, (loop, group, slices, self._staging), exitpriority=EXIT_PRIORITY
        )
        if slices.count > 1:
            loop.slice(slices.index, slices.count)

    def close(self) -> None:
        self._finalizer()

    def _open_backend(self) -> Backend | None:
        """Only the library can run an asynchronous method."""
        return None if self._loop.facts.asynchronous else self._peers.open_backend()

    def prepare(self, acts: list[Act], widens_model: bool) -> int:
        """Allocate what the current acts need. Return the flat tensors that they borrow.

        A widened model has a flat tensor already.
        """
        borrowed = 0
        for index, act in enumerate(acts):
            if act.kind != _turns.ACT_EXCHANGE:
                continue
            backend, program = self._choose_sender(index, act)
            if backend is None:
                continue
            if program is not None:
                backend.reserve(program)
            written = _written(act) - {PARAMETERS} if widens_model else _written(act)
            borrowed += sum(map(self._vectors.is_held_by_script, written)) + bool(act.early)
        return borrowed

    def prepare_meetings(self) -> None:
        """An asynchronous method cannot list its acts in advance. The library sends them all."""
        self._note_route(_Sender())

    # ---- whole vectors ----

    def _fragments(self, flat: Tensor, act: Act | None = None) -> list[Tensor]:
        """Return the parts of a flat tensor that a replica slices: all, or those of an act."""
        starts = self._loop.facts.fragment_start
        fragments = zip(starts, flat.tensor_split(starts[1:]))
        if act is None:
            return [fragment for _, fragment in fragments]
        return [part for start, part in fragments if 0 <= start - act.offset < act.count]

    def broadcast(self, vector: int) -> None:
        """Give all workers the first worker's vector, which must be a flat one."""
        flat = self._vectors.flat(vector)
        assert flat is not None
        backend = self._open_backend()
        if backend is not None:
            on_host = self._vectors.offloads
            job = backend.broadcast(self._slices.own(flat), on_host)
            backend.start(job, [flat], on_host, by_all=True)()
            return
        host = flat.cpu()
        own = self._slices.own(host)
        call = self._group.broadcast(_host.memory(own), wait=False)
        self._slices.then_spread(call.result, [host])()
        if host is not flat:
            flat.copy_(host)

    def average(self, host: Tensor) -> None:
        """Replace a flat tensor in host memory by its exact mean."""
        backend = self._open_backend()
        if backend is not None:
            job = backend.mean(self._slices.own(host), on_host=True)
            backend.start(job, [host], on_host=True, by_all=True)()
            return
        self._loop.average(host.data_ptr())
        self._slices.then_spread(lambda: None, self._fragments(host))()

    def check_finite(self, tensors: Sequence[Tensor], name: str, step: int) -> None:
        """End the run of all workers if a value is not finite. On a GPU, a later step does that."""
        device = tensors[0].device
        extremes = []
        for tensor in tensors:
            extremes += [extreme.to(device) for extreme in tensor.float().aminmax()]
        are_finite = torch.stack(extremes).isfinite().all()
        self._context.readings.read(are_finite, functools.partial(self._judge, name, step))

    def _judge(self, name: str, step: int, is_finite: bool) -> None:
        if is_finite:
            return
        message = (
            f'step {step}: vector "{name}" of rank {self._context.rank()} is not finite: '
            "lower the learning rate"
        )
        self._group.abort(message)
        raise Error(message, "format")

    # ---- starting ----

    def start(self, index: int, act: Act, step: int) -> None:
        """Start the exchange that has this index in the turn's acts, or end it if it was early."""
        self._context.tally.exchanges += 1
        self._slices.report(act.count * len(_written(act)))
        # An early exchange is its step's first act, so the next start() is always its own.
        if self._early is not None:
            self._end_early()
            return
        self.wait(_written(act), act)
        sender = self._choose_sender(index, act)
        buffers = {act.vector: self._filled_buffer(act, sender, step)}
        if act.sent not in (_NO_VECTOR, act.vector):
            buffers[act.sent] = self._buffer(act.sent, sender)
        copies = []
        borrowed = []
        for vector, buffer in buffers.items():
            if buffer is self._vectors.flat(vector):
                continue
            targets = self._vectors.parts(vector, act)
            copies.append(_CopyBack(targets, self._vectors.split(buffer, act)))
            if sender.backend is not None:
                borrowed.append(buffer)
        end = self._send(index, act, sender, buffers[act.vector], buffers.get(act.sent))
        self._running.append(_Running(act, _written(act), end, copies, borrowed))

    def start_early(self, act: Act, step: int) -> None:
        """Before the pass, start the exchange of the model that is the step's first act."""
        sender = self._choose_sender(0, act)
        buffer = self._filled_buffer(act, sender, step)
        if sender.backend is not None:
            sent_model = self._vectors.new()
            borrowed = [buffer, sent_model]
        else:
            if self._sent_on_host is None:
                self._sent_on_host = torch.empty_like(buffer)
            sent_model = self._sent_on_host
            borrowed = []
        sent_model.copy_(buffer)
        end = self._send(0, act, sender, buffer, sent=None)
        self._early = _Early(end, buffer, sent_model, borrowed)

    def _choose_sender(self, index: int, act: Act) -> _Sender:
        sender = self._best_sender(index, act)
        self._note_route(sender)
        return sender

    def _note_route(self, sender: _Sender) -> None:
        wire = self._loop.facts.wire  # A checkpoint of an earlier release can change it.
        if self._report is None or self._report.wire != wire:
            self._report = self._context.groups.wire_report(self._group, wire)
        if sender.backend is None:
            route = Route(BY_LIBRARY, self._report.sent_wire if self._report else wire)
        elif sender.program is None:
            route = Route(BY_TORCH, wire, BACKENDS_ALLREDUCE)
        else:
            route = Route(BY_TORCH, wire)
        if route not in self.routes:
            self.routes.append(route)

    def _best_sender(self, index: int, act: Act) -> _Sender:
        backend = self._open_backend()
        if backend is None:
            return _Sender()
        if act.carrier == _turns.BY_ALLREDUCE:
            return _Sender(backend)
        if self._vectors.offloads:  # The vector is on the host already, where the library works.
            return _Sender()
        program = _programs.of_act(self._loop, index, backend.room)
        if program is None:
            return _Sender()
        is_gossip_in_bf16 = program.mixes and program.mail_type == _library.BF16
        is_torch_by_default = act.carrier == _turns.BY_MESSAGES or is_gossip_in_bf16
        return _Sender(backend, program) if backend.is_named or is_torch_by_default else _Sender()

    def _buffer(self, vector: int, sender: _Sender) -> Tensor:
        """Return a flat tensor that the sender can use: the vector itself, if possible."""
        flat = self._vectors.flat(vector)
        if sender.backend is not None:
            return self._vectors.new() if flat is None else flat
        if flat is not None and is_direct(flat):
            return flat
        if vector not in self._staging:
            self._staging[vector] = self._group.alloc(self._loop.facts.count)
        return torch.frombuffer(self._staging[vector], dtype=torch.float32)

    def _filled_buffer(self, act: Act, sender: _Sender, step: int) -> Tensor:
        """Return the buffer with the act's input. The host never sends one that is not finite."""
        buffer = self._buffer(act.vector, sender)
        if buffer is not self._vectors.flat(act.vector):
            assign(self._vectors.split(buffer, act), self._vectors.parts(act.vector, act))
        self.check_finite([buffer[_elements(act)]], act.name.decode(), step)
        if self._report is not None:
            self._report.inspect(buffer[_elements(act)])
        return buffer

    def _send(
        self, index: int, act: Act, sender: _Sender, buffer: Tensor, sent: Tensor | None
    ) -> End:
        """Hand the buffer to its carrier. `sent` gets the input as the other workers decode it."""
        backend, program = sender
        if backend is None:
            sliced = self._fragments(buffer, act)
            if sent is not None:
                sliced += self._fragments(sent, act)
            work = self._loop.exchange(index, buffer, sent)
            return self._slices.then_spread(functools.partial(self._loop.wait, work), sliced)
        covered = buffer[_elements(act)]
        rounding = Rounding(self._context.readings, self._report)
        if sent is not None:
            wire = torch.float32 if program is None else TORCH_DTYPES[program.mail_type]
            for piece in covered.split(backend.room):
                rounding.in_place(piece, wire)
            rounding.submit()
            sent[_elements(act)] = covered
        if program is None:
            on_host = self._vectors.offloads
            job = backend.mean(self._slices.own(covered), on_host)
            return backend.start(job, [covered], on_host, by_all=True)
        job = backend.program(program, buffer, rounding)
        return backend.start(job, self._fragments(buffer, act), by_all=not program.mixes)

    def after_last(self, vectors: set[int], function: Callable[[], None]) -> None:
        """Call a function on these vectors when the exchange that has just started ends."""
        last = self._running[-1]
        self.wait(vectors - last.vectors)
        last.vectors |= vectors
        last.then = function

    def rename(self, source: int, target: int) -> None:
        """Let the source's exchanges go on under the target's number. Call this before renaming."""
        self.wait({target})
        for running in self._running:
            if source in running.vectors:
                running.vectors.add(target)  # The source stays, because wait_for_all() uses it.

    # ---- ending ----

    def wait(self, vectors: set[int], act: Act | None = None) -> None:
        """End the exchanges of these vectors: all, or those on elements that an act covers."""
        for running in list(self._running):
            if running.vectors.isdisjoint(vectors):
                continue
            if act is not None and not overlap(act, running.act):
                continue
            self._running.remove(running)
            self._await(running.end)
            for copy in running.copies:
                assign(copy.targets, copy.sources)
            self._release(running.borrowed)
            if running.then is not None:
                running.then()

    def _await(self, end: End) -> None:
        with self._context.record.waiting(IN_METHOD):
            end()
        if self._report is not None:
            self._report.check()

    def _release(self, borrowed: list[Tensor]) -> None:
        for flat in borrowed:
            self._vectors.release(flat)

    def wait_for_all(self) -> None:
        """End all exchanges but the early one."""
        self.wait({running.act.vector for running in self._running})

    def drop_early(self) -> None:
        """Wait for the early exchange, if there is one, but leave the model as it is."""
        early = self._early
        self._early = None
        if early is not None:
            self._await(early.end)
            self._release(early.borrowed)

    def _end_early(self) -> None:
        """Compute model = model - sent + result, which keeps the script's own changes."""
        early = self._early
        assert early is not None
        self._early = None
        self._await(early.end)
        model = self._vectors.parts(PARAMETERS)
        results = self._vectors.split(early.result)
        sent_model = self._vectors.split(early.sent_model)
        for value, result, sent in zip(model, results, sent_model):
            exact = value.float()  # A float32 tensor is not copied.
            exact.sub_(sent.to(value.device))
            exact.add_(result.to(value.device))
            if exact is not value:
                value.copy_(exact)
        self._release(early.borrowed)
