"""Runs exchanges beside the script, one after another.

A job makes blocking calls of torch.distributed or of the library. On a GPU those only enqueue work,
so the job runs at once, on a stream of its own. On the CPU a thread runs it. Either way it needs no
further call of this worker, so one worker can end an exchange alone, as it must to save a state.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import functools
import multiprocessing.util
import os
import queue
import threading
import time
from typing import Any, Callable

import torch

from ._collectives import uncounted

Job = Callable[[], None]
End = Callable[[], None]  # waits for a job, and raises its exception

_EXIT_PRIORITY = 99  # This is after the groups have told the other workers of a failure.
EXIT_WAIT_S = 5  # A worker that ends or fails waits so long for its jobs.
_POLL_S = 0.01


class JobThread(threading.Thread):
    """A thread whose collectives are not recorded, because the recorder belongs to the script."""


def is_inside() -> bool:
    """Return whether the caller runs in a JobThread."""
    return isinstance(threading.current_thread(), JobThread)


class Thread:
    """Starts its thread at once, because Python may refuse that while the process ends."""

    def __init__(self) -> None:
        # None ends the thread.
        self._jobs: queue.SimpleQueue[tuple[Job, concurrent.futures.Future] | None]
        self._jobs = queue.SimpleQueue()
        self._last: concurrent.futures.Future | None = None
        JobThread(target=self._run_jobs, name="chorale exchanges", daemon=True).start()
        # A thread that returns from torch's C++ code while Python shuts down aborts the process.
        multiprocessing.util.Finalize(None, self.drain, (EXIT_WAIT_S,), {}, _EXIT_PRIORITY)

    def start(self, job: Job, writes_host: bool = False) -> End:
        self._last = concurrent.futures.Future()
        self._jobs.put((job, self._last))
        return self._last.result

    def drain(self, seconds: float | None = None) -> None:
        """Wait for all jobs, whose own calls have deadlines. Their failures go to their Ends."""
        if self._last is not None:
            concurrent.futures.wait([self._last], seconds)

    def close(self) -> None:
        """Let the thread end after its jobs. It accepts no further ones."""
        self._jobs.put(None)
        self.drain(EXIT_WAIT_S)

    def _run_jobs(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        """Return False after close(). The job's tensors are free again when this returns."""
        queued = self._jobs.get()
        if queued is None:
            return False
        job, future = queued
        del queued
        try:
            job()
        except Exception as error:
            future.set_exception(error)
        else:
            del job
            future.set_result(None)
        return True


class Stream:
    """The host issues the calls of all groups in the script's order, which NCCL requires."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        self._module = getattr(torch, device.type)
        self._stream = self._module.Stream(device)
        self._last: Any = None  # the event after the latest job

    def start(self, job: Job, writes_host: bool = False) -> End:
        """Start a job. If it `writes_host` memory, its End also makes the host wait."""
        self._stream.wait_stream(self._module.current_stream(self._device))
        with self._module.stream(self._stream), uncounted:
            job()
        self._last = self._stream.record_event()
        return functools.partial(self._end, job, self._last, writes_host)

    def drain(self, seconds: float | None) -> None:
        """Make the host wait for all jobs. Without `seconds`, the backend's timeout applies."""
        if self._last is None:
            return
        if seconds is None:
            self._last.synchronize()
            return
        deadline = time.monotonic() + seconds
        with contextlib.suppress(RuntimeError):  # The device's error must not hide the script's.
            while not self._last.query() and time.monotonic() < deadline:
                time.sleep(_POLL_S)

    def _end(self, job: Job, done: Any, writes_host: bool) -> None:
        """The argument `job` keeps the job's tensors from being reused while the stream runs."""
        self._module.current_stream(self._device).wait_event(done)
        if writes_host:
            done.synchronize()


class Backgrounds:
    """The threads and streams of one session. A group has one, so that its calls have one order."""

    def __init__(self) -> None:
        self._threads_by_process: dict[int, dict[Any, Thread]] = {}
        self._streams: dict[tuple[Any, torch.device], Stream] = {}

    def _threads(self) -> dict[Any, Thread]:
        """Return the threads by their groups. A forked process has none of its parent's."""
        return self._threads_by_process.setdefault(os.getpid(), {})

    def thread_of(self, group: Any) -> Thread:
        """Return the thread of one of torch's or the library's groups."""
        threads = self._threads()
        if group not in threads:
            threads[group] = Thread()
        return threads[group]

    def of(self, group: Any, device: torch.device) -> Thread | Stream:
        """Return what runs the jobs of one of torch's process groups on this device."""
        if device.type == "cpu":
            return self.thread_of(group)
        if (group, device) not in self._streams:
            self._streams[group, device] = Stream(device)
        return self._streams[group, device]

    def drain(self, seconds: float | None) -> None:
        """Wait for the jobs of all threads and streams, at most so long for each."""
        for thread in self._threads().values():
            thread.drain(seconds)
        for stream in self._streams.values():
            stream.drain(seconds)

    def close(self) -> None:
        for thread in self._threads().values():
            thread.close()
