"""Lets any worker get the average model of its present step, even if no other worker asks for it.

The others may be in a barrier, or some steps ahead. So each worker copies its model after each
step, and keeps that snapshot until all workers have begun a later step. It waits only if its
snapshots fill a quarter of the memory that was free after its first step.

A thread with a group of its own does the rest. In each round, the threads tell each other how far
their workers are, and which average one of them wants. They average those snapshots together. The
result depends only on the snapshots, and never on the timing of the rounds.

A round takes processor time from the script, so a thread pauses until its worker waits, has used
much memory, or has made a step that another wants. The pause is limited, because nothing
can wake the thread when another worker begins to wait.
"""

from __future__ import annotations

import array
import contextlib
import functools
import os
import sys
import threading
import time
from typing import Callable, NamedTuple, Sequence

import torch
from torch import Tensor

from ... import Error, Mismatch, Timeout
from ..._bindings import _exit
from ..._common.memory import free_bytes
from ..context._background import JobThread
from ..context._context import Context
from ..context._groups import deadline_s
from ..context._ranks import Ranks
from ..context._record import IN_METHOD
from ..model._replica import assign, flatten
from . import _means

_SHARE_OF_MEMORY = 0.25
_URGENT_BYTES = 256 << 20  # With more, the thread does not pause.
_SIMULATED_BUDGET_BYTES = 16 << 20  # All simulated workers share one host.
_LEAST_SNAPSHOTS = 2
_SHORTEST_PAUSE_S = 0.005  # after a read, which the script may repeat in each step
_LONGEST_PAUSE_S = 0.25
_NEVER = sys.maxsize
_HIGH_PRIORITY = -1

Model = list  # of tensors


def _layout(models: Sequence[Model]) -> list:
    return [[(tensor.shape, tensor.dtype) for tensor in model] for model in models]


def _budget_bytes(device: torch.device) -> float:
    if device.type == "cuda":
        return _SHARE_OF_MEMORY * torch.cuda.mem_get_info(device)[0]
    return _SHARE_OF_MEMORY * free_bytes() / int(os.environ.get("LOCAL_WORLD_SIZE", 1))


@functools.lru_cache(maxsize=None)
def _stream_of_reads(device: torch.device) -> torch.cuda.Stream:
    """torch hands out the streams of a small pool in turn, and has one pool for each priority.

    A stream that is drawn for each read would soon be that of an exchange, which may wait for the
    very worker that waits for this read.
    """
    return torch.cuda.Stream(device, priority=_HIGH_PRIORITY)


class Snapshot:
    """Copies of the worker's model, and of the moving averages that follow it."""

    def __init__(self, models: Sequence[Model], on_host: bool, spare: Snapshot | None) -> None:
        """The memory of a `spare` snapshot is used again."""
        self.layout = _layout(models)
        self.is_alive = True  # Otherwise the average leaves it out.
        self.step = 0  # the recorder's
        # The averages, in host memory. That of the followers is missing if the workers have others.
        self.means: list[Model] = []
        if spare is not None and spare.layout == self.layout:
            self.models: list[Model] = spare.models
        else:
            device = "cpu" if on_host else None
            self.models = [[torch.empty_like(t, device=device) for t in model] for model in models]
        for copies, model in zip(self.models, models):
            if on_host or not model or not hasattr(torch, "_foreach_copy_"):
                assign(copies, [tensor.data for tensor in model])
            else:  # This is a single launch.
                torch._foreach_copy_(copies, [tensor.data for tensor in model])
        device = self.models[0][0].device
        is_on_gpu = device.type == "cuda"
        self._copied = torch.cuda.current_stream(device).record_event() if is_on_gpu else None

    def on_host(self, index: int) -> Tensor:
        """Return a flat model. The script's stream may be blocked in a barrier, so avoid that."""
        model = self.models[index]
        if self._copied is None:
            return flatten(model, torch.float32)
        device = self.models[0][0].device
        torch.cuda.set_device(device)  # A new thread is on GPU 0, and would create a context there.
        stream = _stream_of_reads(device)
        stream.wait_event(self._copied)
        with torch.cuda.stream(stream):
            return flatten(model, torch.float32)


class _Progress(NamedTuple):
    """One worker's news, or their minima over all workers. Snapshots are numbered from 1."""

    taken: int  # its latest snapshot
    needed: int  # the oldest one whose average it may still want
    wanted: int
    last: int  # the final one, if it has ended


class Snapshots:
    """Those of one training on the workers with these `ranks`. Creating it is collective."""

    def __init__(
        self,
        context: Context,
        ranks: Ranks,
        on_host: bool,
        on_average: Callable[[int, list[_means.Mean]], None],
    ) -> None:
        self._on_average = on_average  # The thread calls it with a snapshot's step and means.
        self._record = context.record
        self._on_host = on_host
        with self._record.waiting(IN_METHOD), context.tally.left_out(context.group(ranks)):
            self._group = context.groups.separate(ranks)
        self._changed = threading.Condition()  # It guards all that follows.
        self._own = _Progress(taken=0, needed=1, wanted=_NEVER, last=_NEVER)
        self._least = self._own  # in the latest round
        self._is_urgent = False  # The next round must not wait for the pause.
        self._is_waiting = False
        self._kept: dict[int, Snapshot] = {}
        self._spares: list[Snapshot] = []
        self._budget_bytes = _SIMULATED_BUDGET_BYTES if context.record.simulates else 0.0
        self._size_bytes = 0  # of a snapshot
        self._failure: Exception | None = None
        self._thread = JobThread(target=self._serve, name="chorale averages", daemon=True)
        self._thread.start()

    # ---- in the script's thread ----

    def begin_step(self) -> None:
        """This worker will not ask for the average of its latest snapshot any more."""
        self._own = self._own._replace(needed=self._own.taken + 1)

    def take(self, models: Sequence[Model], is_alive: bool) -> Snapshot:
        """Call this at the end of each step."""
        if not self._has_room():
            self._wait_until(self._has_room)
        spare = self._spares.pop() if self._spares else None
        snapshot = Snapshot(models, self._on_host, spare)
        snapshot.is_alive = is_alive
        snapshot.step = self._record.steps
        if spare is None or spare.models is not snapshot.models:
            self._size_bytes = sum(t.numel() * t.element_size() for each in models for t in each)
            self._budget_bytes = self._budget_bytes or _budget_bytes(snapshot.models[0][0].device)
        with self._changed:
            self._kept[self._own.taken + 1] = snapshot
            self._own = self._own._replace(taken=self._own.taken + 1)
            if len(self._kept) * self._size_bytes >= min(_URGENT_BYTES, self._budget_bytes / 2):
                self._is_urgent = True
            if self._is_round_due():
                self._changed.notify_all()
        return snapshot

    def _has_room(self) -> bool:
        needed_bytes = (len(self._kept) + 1) * self._size_bytes
        return len(self._kept) < _LEAST_SNAPSHOTS or needed_bytes <= self._budget_bytes

    def average(self) -> None:
        """Wait until the latest snapshot has its means."""
        snapshot = self._kept[self._own.taken]
        self._wait_until(lambda: bool(snapshot.means), wanted=self._own.taken)

    def end(self) -> None:
        """This worker makes no further step. Its thread serves the others until they end too."""
        with self._changed:
            self._own = self._own._replace(needed=_NEVER, last=self._own.taken)
            self._is_waiting = True
            self._changed.notify_all()

    def close(self) -> None:
        """Call this only when all workers have called end()."""
        self._thread.join(deadline_s())
        self._spares.clear()
        _exit.closer().close(self._group, cause=None, seconds=0)

    def _wait_until(self, is_done: Callable[[], bool], wanted: int = _NEVER) -> None:
        seconds = deadline_s()
        with self._record.waiting(IN_METHOD), self._changed:
            self._own = self._own._replace(wanted=wanted)
            self._is_waiting = True
            self._changed.notify_all()
            try:
                self._changed.wait_for(lambda: is_done() or self._failure, seconds)
            finally:
                self._own = self._own._replace(wanted=_NEVER)
                self._is_waiting = False
            if not is_done():
                raise self._failure or Timeout(
                    f"a worker has not reached this one's step within {seconds:g} s", "timeout"
                )

    # ---- in the thread ----

    def _serve(self) -> None:
        try:
            self._make_rounds()
        except Exception as error:
            with contextlib.suppress(Error):
                self._group.abort(str(error))
            with self._changed:
                self._failure = error
                self._changed.notify_all()

    def _is_round_due(self) -> bool:
        return self._is_urgent or self._is_waiting or self._own.taken >= self._least.wanted

    def _make_rounds(self) -> None:
        read_at = time.monotonic()
        while self._least.needed != _NEVER:
            pause_s = min(_SHORTEST_PAUSE_S + time.monotonic() - read_at, _LONGEST_PAUSE_S)
            with self._changed:
                self._changed.wait_for(self._is_round_due, pause_s)
                self._is_urgent = False
                own = self._own
                if own.wanted != _NEVER and self._kept[own.wanted].means:
                    own = own._replace(wanted=_NEVER)
            least = _Progress(*self._group.allreduce(array.array("q", own), op="min"))
            if least.wanted <= least.taken:
                self._average(self._kept[least.wanted])
                read_at = time.monotonic()
                least = least._replace(wanted=_NEVER)
            elif least.last < least.wanted < _NEVER:
                raise Mismatch(
                    "the script reads its model after a step that another worker never makes: "
                    "give all workers the same number of batches and steps",
                    "mismatch",
                )
            self._release(least)

    def _release(self, least: _Progress) -> None:
        with self._changed:
            self._least = least
            for number in [number for number in self._kept if number < least.needed]:
                self._kept[number].means = []
                self._spares.append(self._kept.pop(number))
            self._changed.notify_all()

    def _average(self, snapshot: Snapshot) -> None:
        means = []
        for index, layout in enumerate(snapshot.layout):
            shapes = [shape for shape, _ in layout]
            mean = _means.mean_of(self._group, snapshot.on_host(index), shapes, snapshot.is_alive)
            if mean is not None:
                means.append(mean)
            elif index == 0:
                raise Mismatch(_means.OTHER_SHAPES, "mismatch")
        self._on_average(snapshot.step, means)
        snapshot.means = [mean.tensors for mean in means]
