"""Runs exchanges beside the script, one after another.

A job makes blocking calls of torch.distributed or of the library. On a GPU those only enqueue work,
so the job runs at once, on a stream of its own. On the CPU a thread runs it. Either way it needs no
further call of this worker, so one worker can end an exchange alone, as it must to save a state.
"""

from __future__ import annotations

import concurrent.futures
import functools
import multiprocessing.util
import os
import queue
import sys
import threading
from typing import Any, Callable, Protocol

import torch

from .. import _patches

Job = Callable[[], None]
End = Callable[[], None]  # waits for a job, and raises its exception

_EXIT_PRIORITY = 99  # This is after the groups have told the other workers of a failure.
_EXIT_WAIT_S = 5

_this_thread = threading.local()


def is_inside() -> bool:
    """Return whether the caller runs in one of this module's threads."""
    return hasattr(_this_thread, "runs_jobs")


class Background(Protocol):
    def start(self, job: Job, writes_host: bool = False) -> End:
        """Start a job. If it `writes_host` memory, its End also makes the host wait."""


class Thread:
    """Starts its thread at once, because Python may refuse that while the process ends."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[tuple[Job, concurrent.futures.Future]] = queue.SimpleQueue()
        self._last: concurrent.futures.Future | None = None
        threading.Thread(target=self._run_jobs, name="chorale exchanges", daemon=True).start()
        # A thread that returns from torch's C++ code while Python shuts down aborts the process.
        multiprocessing.util.Finalize(None, self.drain, (_EXIT_WAIT_S,), {}, _EXIT_PRIORITY)

    def start(self, job: Job, writes_host: bool = False) -> End:
        self._last = concurrent.futures.Future()
        self._jobs.put((job, self._last))
        return self._last.result

    def drain(self, seconds: float | None = None) -> None:
        """Wait for all jobs, whose own calls have deadlines. Their failures go to their Ends."""
        if self._last is not None:
            concurrent.futures.wait([self._last], seconds)

    def _run_jobs(self) -> None:
        _this_thread.runs_jobs = True
        while True:
            self._run_next()

    def _run_next(self) -> None:
        """The job's tensors are free again when this function returns."""
        job, future = self._jobs.get()
        try:
            job()
        except Exception as error:
            future.set_exception(error)
        else:
            del job
            future.set_result(None)


class Stream:
    """The host issues the calls of all groups in the script's order, which NCCL requires."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        self._module = getattr(torch, device.type)
        self._stream = self._module.Stream(device)

    def start(self, job: Job, writes_host: bool = False) -> End:
        self._stream.wait_stream(self._module.current_stream(self._device))
        with self._module.stream(self._stream):
            job()
        return functools.partial(self._end, job, self._stream.record_event(), writes_host)

    def _end(self, job: Job, done: Any, writes_host: bool) -> None:
        """The argument `job` keeps the job's tensors from being reused while the stream runs."""
        self._module.current_stream(self._device).wait_event(done)
        if writes_host:
            done.synchronize()


@functools.lru_cache(maxsize=None)
def _threads_of_process(pid: int) -> dict[Any, Thread]:
    return {}


def thread_of(group: Any) -> Thread:
    """Return the one thread that uses this group, so that its calls have one order."""
    threads = _threads_of_process(os.getpid())
    if group not in threads:
        threads[group] = Thread()
    return threads[group]


def _drain_first(original: Callable, *arguments: Any, **named: Any) -> Any:
    for thread in _threads_of_process(os.getpid()).values():
        thread.drain(None if _is_regular_call() else _EXIT_WAIT_S)
    return original(*arguments, **named)


def _is_regular_call() -> bool:
    """A script that fails must not wait for workers that may be waiting for it."""
    return sys.exc_info()[1] is None


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Let destroy_process_group() wait for the threads, which still need their groups."""
    _patches.around("distributed.destroy_process_group", _drain_first)


@functools.lru_cache(maxsize=None)
def _stream_of(group: Any, device: torch.device) -> Stream:
    return Stream(device)


def of(group: Any, device: torch.device) -> Background:
    """Return what runs the jobs of one of torch's process groups on this device."""
    if device.type != "cpu":
        return _stream_of(group, device)
    install()
    return thread_of(group)
