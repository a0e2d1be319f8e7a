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
from typing import NamedTuple, Sequence

import torch
from torch import Tensor

import chorale

from .. import Error
from .._backend._memory import is_direct
from .._bindings import _exit, _turns
from .._bindings._turns import PARAMETERS, Act
from . import _carrier, _host
from ._carrier import WIRES, Backend, End
from ._replica import assign
from ._vectors import Vectors

# At exit, higher priorities run first. A loop must close before its group does, and
# _bindings/_exit.py closes the groups at priority 100.
EXIT_PRIORITY = 101
_NO_VECTOR = -1  # Act.sent has this value if the method does not need what was sent.


class _CopyBack(NamedTuple):
    targets: list[Tensor]  # the vector's tensors
    sources: list[Tensor]  # views of the buffer


@dataclasses.dataclass(eq=False)
class _Running:
    act: Act
    vectors: set[int]  # those that must wait for it
    end: End
    copies: list[_CopyBack]


class _Early(NamedTuple):
    end: End
    result: Tensor  # the buffer of the exchange
    sent_model: Tensor


def _elements(act: Act) -> slice:
    return slice(act.offset, act.offset + act.count)


def _overlap(one: Act, other: Act) -> bool:
    return one.offset < other.offset + other.count and other.offset < one.offset + one.count


def _close(loop: _turns.Loop, group: chorale.Group, staging: dict[int, memoryview]) -> None:
    if multiprocessing.util.is_exiting():
        # Closing waits for running exchanges, so the other workers need a failure's cause first.
        cause = _exit.closer()._cause()
        if cause:
            group.abort(cause)
    loop.close()
    with contextlib.suppress(Error):  # The group may be closed already.
        for memory in staging.values():
            group.free(memory)


class Exchanges:
    """The `backend` carries what it can, on the device. The library carries the rest, on the host.

    This object closes the `loop`: in close(), when it is collected, or when the process ends.
    """

    def __init__(
        self, loop: _turns.Loop, group: chorale.Group, backend: Backend | None, vectors: Vectors
    ) -> None:
        self._loop = loop
        self._group = group
        self._backend = backend
        self._vectors = vectors
        self._running: list[_Running] = []
        self._early: _Early | None = None
        self._sent_model: Tensor | None = None  # Its memory serves all early exchanges.
        # The library's buffers, by vector. The finalizer frees those in this very dictionary.
        self._staging: dict[int, memoryview] = {}
        self._finalizer = multiprocessing.util.Finalize(
            self, _close, (loop, group, self._staging), exitpriority=EXIT_PRIORITY
        )

    def close(self) -> None:
        self._finalizer()

    def broadcast(self, vector: int) -> None:
        """Give all workers the first worker's vector, which must be a flat one."""
        flat = self._vectors.flat(vector)
        assert flat is not None
        backend = _carrier.if_open(self._backend)
        if backend is None:
            _host.broadcast(self._group, flat)
        else:
            backend.broadcast(flat)

    def check_finite(self, tensors: Sequence[Tensor], name: str, step: int) -> None:
        """End the run of all workers if a value is not finite. This waits for the device once."""
        device = tensors[0].device
        extremes = []
        for tensor in tensors:
            extremes += [extreme.to(device) for extreme in tensor.float().aminmax()]
        if not torch.stack(extremes).isfinite().all():
            message = (
                f'step {step}: vector "{name}" of rank {self._group.rank} is not finite: '
                "lower the learning rate"
            )
            self._group.abort(message)
            raise Error(message, "format")

    # ---- starting ----

    def start(self, index: int, act: Act, step: int) -> None:
        """Start the exchange that has this index in the turn's acts, or end it if it was early."""
        # An early exchange is its step's first act, so the next start() is always its own.
        if self._early is not None:
            self._end_early()
            return
        written = {act.vector, act.sent} - {_NO_VECTOR}
        self.wait(written, act)
        buffers = {act.vector: self._filled_buffer(act, step)}
        if act.sent not in (_NO_VECTOR, act.vector):
            buffers[act.sent] = self._buffer(act.sent, act)
        copies = []
        for vector, buffer in buffers.items():
            if buffer is not self._vectors.flat(vector):
                targets = self._vectors.parts(vector, act)
                copies.append(_CopyBack(targets, self._vectors.split(buffer, act)))
        end = self._send(index, act, buffers[act.vector], buffers.get(act.sent))
        self._running.append(_Running(act, written, end, copies))

    def start_early(self, act: Act, step: int) -> None:
        """Before the pass, start the exchange of the model that is the step's first act."""
        buffer = self._filled_buffer(act, step)
        if self._sent_model is None:
            self._sent_model = buffer.clone()
        else:
            # The buffer's device changes if the library takes over from the backend.
            self._sent_model = self._sent_model.to(buffer).copy_(buffer)
        end = self._send(index=0, act=act, buffer=buffer, sent=None)
        self._early = _Early(end, buffer, self._sent_model)

    def _backend_for(self, act: Act) -> Backend | None:
        """Return None if the library carries this exchange."""
        if act.carrier == _turns.BY_LIBRARY:
            return None
        return _carrier.if_open(self._backend)

    def _buffer(self, vector: int, act: Act) -> Tensor:
        """Return a flat tensor that the act's carrier can use: the vector itself, if possible."""
        flat = self._vectors.flat(vector)
        if self._backend_for(act) is not None:
            return self._vectors.new() if flat is None else flat
        if flat is not None and is_direct(flat):
            return flat
        if vector not in self._staging:
            self._staging[vector] = self._group.alloc(self._loop.facts.count)
        return torch.frombuffer(self._staging[vector], dtype=torch.float32)

    def _filled_buffer(self, act: Act, step: int) -> Tensor:
        """Return the buffer with the act's input. An input that is not finite is never sent."""
        buffer = self._buffer(act.vector, act)
        if buffer is not self._vectors.flat(act.vector):
            assign(self._vectors.split(buffer, act), self._vectors.parts(act.vector, act))
        self.check_finite([buffer[_elements(act)]], act.name.decode(), step)
        return buffer

    def _send(self, index: int, act: Act, buffer: Tensor, sent: Tensor | None) -> End:
        """Hand the buffer to its carrier. `sent` gets the input as the other workers decode it."""
        backend = self._backend_for(act)
        if backend is None:
            work = self._loop.exchange(index, buffer, sent)
            return functools.partial(self._loop.wait, work)
        wire = self._loop.facts.wire
        elements = _elements(act)
        if sent is not None:
            sent[elements] = buffer[elements].to(WIRES[wire])
        if act.carrier == _turns.BY_ALLREDUCE:
            return backend.start_mean(buffer[elements])
        return backend.start_messages(buffer, self._loop.messages(index), wire)

    def rename(self, source: int, target: int) -> None:
        """Let the source's exchanges go on under the target's number. Call this before renaming."""
        self.wait({target})
        for running in self._running:
            if source in running.vectors:
                running.vectors.add(target)

    # ---- ending ----

    def wait(self, vectors: set[int], act: Act | None = None) -> None:
        """End the exchanges of these vectors: all, or those on elements that an act covers."""
        for running in list(self._running):
            if running.vectors.isdisjoint(vectors):
                continue
            if act is not None and not _overlap(act, running.act):
                continue
            self._running.remove(running)
            running.end()
            for copy in running.copies:
                assign(copy.targets, copy.sources)

    def wait_for_all(self) -> None:
        """End all exchanges but the early one."""
        self.wait({running.act.vector for running in self._running})

    def drop_early(self) -> None:
        """Wait for the early exchange, if there is one, but leave the model as it is."""
        early = self._early
        self._early = None
        if early is not None:
            early.end()

    def _end_early(self) -> None:
        """Compute model = model - sent + result, which keeps the script's own changes."""
        early = self._early
        assert early is not None
        self._early = None
        early.end()
        model = self._vectors.parts(PARAMETERS)
        results = self._vectors.split(early.result)
        sent_model = self._vectors.split(early.sent_model)
        for value, result, sent in zip(model, results, sent_model):
            value.sub_(sent.to(value.device))
            value.add_(result.to(value.device))
