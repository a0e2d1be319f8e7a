"""A method's running exchanges. Each runs in the background until an act needs its vector."""

import contextlib
import dataclasses
import functools
import multiprocessing.util
from typing import Dict, List, Optional, Sequence, Set, Tuple

import torch
from torch import Tensor

import chorale

from .. import Error
from .._backend._memory import is_direct
from .._bindings import _exit, _turns
from .._bindings._turns import PARAMETERS, Act
from . import _job
from ._carrier import WIRES, Backend, End
from ._replica import assign
from ._vectors import Vectors


@dataclasses.dataclass(eq=False)
class _Running:
    act: Act
    vectors: Set[int]  # those that must wait for it
    end: End
    copies: List[Tuple[List[Tensor], List[Tensor]]]  # the targets and the sources, after the end


class Exchanges:
    """The `backend` carries what it can, on the device. The library carries the rest, in host memory."""

    def __init__(
        self, loop: _turns.Loop, group: chorale.Group, backend: Optional[Backend], vectors: Vectors
    ) -> None:
        self._loop, self._group, self._backend, self._vectors = loop, group, backend, vectors
        self._running: List[_Running] = []
        self._early: Optional[Tuple[End, Tensor, Tensor]] = None  # with its result and its input
        self._early_input: Optional[Tensor] = None  # Its memory serves all steps.
        self._staging: Dict[int, memoryview] = {}
        self.close = multiprocessing.util.Finalize(
            self, _close, (loop, group, self._staging), exitpriority=101
        )

    def broadcast(self, vector: int) -> None:
        flat = self._vectors.flat(vector)
        assert flat is not None
        if self._backend:
            self._backend.broadcast(flat)
        else:
            _job.broadcast(self._group, flat)

    def check_finite(self, tensors: Sequence[Tensor], name: str, step: int) -> None:
        bounds = [
            bound.to(tensors[0].device) for each in tensors for bound in each.float().aminmax()
        ]
        if not torch.stack(bounds).isfinite().all():
            text = f'step {step}: vector "{name}" of rank {self._group.rank} is not finite: lower the learning rate'
            self._group.abort(text)
            raise Error(text, "format")

    def _by_backend(self, act: Act) -> Optional[Backend]:
        return self._backend if self._backend and act.carrier != _turns.BY_LIBRARY else None

    def _buffer(self, vector: int, act: Act) -> Tensor:
        """Return a flat tensor that the act's carrier can use: the vector itself, if possible."""
        flat = self._vectors.flat(vector)
        if self._by_backend(act):
            return self._vectors.new() if flat is None else flat
        if flat is not None and is_direct(flat):
            return flat
        if vector not in self._staging:
            self._staging[vector] = self._group.alloc(self._loop.facts.count)
        return torch.frombuffer(self._staging[vector], dtype=torch.float32)

    def _fill(self, act: Act, step: int) -> Tensor:
        """A vector that is not finite never leaves its worker."""
        flat = self._buffer(act.vector, act)
        if flat is not self._vectors.flat(act.vector):
            assign(self._vectors.split(flat, act), self._vectors.parts(act.vector, act))
        self.check_finite([flat[act.offset : act.offset + act.count]], act.name.decode(), step)
        return flat

    def _send(self, index: int, act: Act, flat: Tensor, sent: Optional[Tensor]) -> End:
        backend, wire, part = (
            self._by_backend(act),
            self._loop.facts.wire,
            slice(act.offset, act.offset + act.count),
        )
        if backend is None:
            return functools.partial(self._loop.wait, self._loop.exchange(index, flat, sent))
        if sent is not None:
            sent[part] = flat[part].to(WIRES[wire])
        if act.carrier == _turns.BY_ALLREDUCE:
            return backend.mean(flat[part])
        return backend.run(flat, self._loop.messages(index), wire)

    def start(self, index: int, act: Act, step: int) -> None:
        vectors = self._vectors
        if self._early:
            (end, mixed, old), self._early = self._early, None
            end()
            for value, result, before in zip(
                vectors.parts(PARAMETERS), vectors.split(mixed), vectors.split(old)
            ):
                # The old model was sent, so the result takes what the script has changed since.
                value.sub_(before.to(value.device)).add_(result.to(value.device))
            return
        written = {act.vector, act.sent} - {-1}
        self.wait(written, act)
        flats = {
            act.vector: self._fill(act, step),
            **{sent: self._buffer(sent, act) for sent in written - {act.vector}},
        }
        copies = [
            (vectors.parts(vector, act), vectors.split(flat, act))
            for vector, flat in flats.items()
            if flat is not vectors.flat(vector)
        ]
        self._running.append(
            _Running(
                act, written, self._send(index, act, flats[act.vector], flats.get(act.sent)), copies
            )
        )

    def start_early(self, act: Act, step: int) -> None:
        """Gossip can send the model while the pass reads it. start() takes the result."""
        flat = self._fill(act, step)
        old = self._early_input = (
            flat.clone() if self._early_input is None else self._early_input.to(flat).copy_(flat)
        )
        self._early = self._send(0, act, flat, None), flat, old

    def drop_early(self) -> None:
        early, self._early = self._early, None
        if early:
            early[0]()

    def renames(self, act: Act) -> bool:
        """A step's last act may copy a scratch vector by renaming it. Its exchange then goes on under the new name."""
        facts, source = self._loop.facts, act.term[0]
        if (
            act.kind != _turns.ACT_COMBINE
            or act.factor[: act.terms] != [1]
            or act.count < facts.count
            or act.vector < _turns.OWN
            or not facts.scratch_vectors >> source & 1
            or source not in self._vectors.own
        ):
            return False
        self.wait({act.vector})
        for running in self._running:
            if source in running.vectors:
                running.vectors.add(act.vector)
        return True

    def wait(self, vectors: Set[int], act: Optional[Act] = None) -> None:
        """End the exchanges of these vectors, or of the part that an act covers."""
        for running in list(self._running):
            other = running.act
            apart = act and (
                act.offset >= other.offset + other.count or other.offset >= act.offset + act.count
            )
            if running.vectors & vectors and not apart:
                self._running.remove(running)
                running.end()
                for targets, sources in running.copies:
                    assign(targets, sources)

    def wait_for_all(self) -> None:
        self.wait({running.act.vector for running in self._running})


def _close(loop: _turns.Loop, group: chorale.Group, staging: Dict[int, memoryview]) -> None:
    cause = multiprocessing.util.is_exiting() and _exit.closer()._cause()
    if cause:  # Closing waits for running exchanges, so the other workers need the cause first.
        group.abort(cause)
    loop.close()
    with contextlib.suppress(Error):  # The group may be closed already.
        for memory in staging.values():
            group.free(memory)
