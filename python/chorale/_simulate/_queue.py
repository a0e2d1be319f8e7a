"""Runs as many trainings at once as cores and memory allow, and prints their progress."""

import contextlib
import multiprocessing.connection
import shutil
import signal
import sys
import time
from typing import Iterator, List

from .._common.text import duration
from . import _memory
from ._processes import ENDING_SIGNALS, Job
from ._recorder import WARM_STEPS

_POLL_SECONDS = 0.1
_MEMORY_FACTOR = 3  # Another method can need so many times the memory of a running one.

_FIRST_STATUS_SECONDS = 2
_TERMINAL_STATUS_SECONDS = 0.5
_LOG_STATUS_SECONDS = 30
_ERASE_LINE = "\r\033[K"


@contextlib.contextmanager
def _uninterrupted() -> Iterator[None]:
    """Delay Ctrl-C. Python's fork handlers would swallow it, or some workers would survive it.

    A worker that starts in this context inherits the mask, and _worker.py clears it.
    """
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class _Console:
    """Prints the scripts' output, and a status on stderr. A terminal shows it in a single line."""

    def __init__(self) -> None:
        self._next_status_at = time.monotonic() + _FIRST_STATUS_SECONDS
        self._status_is_shown = False

    def status_is_due(self) -> bool:
        return time.monotonic() >= self._next_status_at

    def show_status(self, status: str) -> None:
        self.erase_status()
        if sys.stderr.isatty():
            width = shutil.get_terminal_size().columns - 1
            self._status_is_shown = True
            print(status[:width], end="", file=sys.stderr, flush=True)
            self._next_status_at = time.monotonic() + _TERMINAL_STATUS_SECONDS
        else:
            print(status, file=sys.stderr, flush=True)
            self._next_status_at = time.monotonic() + _LOG_STATUS_SECONDS

    def erase_status(self) -> None:
        if not self._status_is_shown:
            return
        # After a hang-up the terminal is gone, but the workers must still be stopped.
        with contextlib.suppress(OSError):
            print(_ERASE_LINE, end="", file=sys.stderr, flush=True)
        self._status_is_shown = False

    def show_output(self, line: str) -> None:
        self.erase_status()
        print(line, flush=True)


def _leaves_room(job: Job) -> bool:
    """A job's need for memory is known only after its first steps."""
    if job.run.steps < WARM_STEPS:
        return False
    return _MEMORY_FACTOR * job.run.workers * job.run.private_bytes < _memory.free_bytes()


class Queue:
    """Runs up to `most` jobs at once. Iterating yields them as they end.

    The caller may change `waiting` and `later` in between. Leaving the loop stops all running jobs.
    """

    def __init__(self, jobs: List[Job], most: int) -> None:
        self.waiting = list(jobs)
        self.later = 0  # the number of jobs that the caller will add
        self.running: List[Job] = []
        self._ended: List[Job] = []
        self._most = most
        self._console = _Console()

    def __iter__(self) -> Iterator[Job]:
        try:
            while self.waiting or self.running:
                if self.waiting and self.has_room():
                    self._start_next()
                for job in self._poll():
                    self._stop(job)
                    yield job
                if self._console.status_is_due() and self._has_news():
                    self._console.show_status(self.status())
        finally:
            with _uninterrupted():
                self._console.erase_status()
                while self.running:
                    self.running.pop().abandon(self._console.show_output)

    def has_room(self) -> bool:
        return len(self.running) < self._most and all(map(_leaves_room, self.running))

    def _start_next(self) -> None:
        with _uninterrupted():
            job = self.waiting.pop(0)
            self.running.append(job)  # This comes first, so that a half-started job is stopped.
            job.start()

    def _poll(self) -> List[Job]:
        """Wait briefly for output, and return the jobs that have ended."""
        multiprocessing.connection.wait([job.output for job in self.running], _POLL_SECONDS)
        ended = []
        for job in self.running:
            has_ended = job.poll(self._console.show_output)
            if has_ended:
                ended.append(job)
        return ended

    def _stop(self, job: Job) -> None:
        with _uninterrupted():
            self.running.remove(job)
            job.stop(self._console.show_output)
        self._ended.append(job)
        self._console.erase_status()

    # ---- the status ----

    def _has_news(self) -> bool:
        return any(job.run.steps > WARM_STEPS or job.delay() for job in self.running)

    def status(self) -> str:
        """At least one job must be running."""
        total = len(self._ended) + len(self.running) + len(self.waiting) + self.later
        text = f"{len(self._ended)} of {total} done{self._time_left()}"
        for job in self.running:
            text += f"; {job.name} at step {job.run.steps}{job.delay()}"
        return text

    def _time_left(self) -> str:
        """Return an addition to the status, or "" if the pace is unknown."""
        step_seconds = max(job.step_seconds for job in self.running)
        if not step_seconds or any(job.delay() for job in self.running):
            return ""
        length = self._steps_per_job()
        if not length:
            return ", time left unknown without --steps"
        # Each job that has not started follows the one that ends first.
        steps_left = [max(0, length - job.run.steps) for job in self.running]
        for _ in range(len(self.waiting) + self.later):
            first_to_end = steps_left.index(min(steps_left))
            steps_left[first_to_end] += length
        return f", about {duration(max(steps_left) * step_seconds)} left"

    def _steps_per_job(self) -> int:
        """Return the declared length of the loop, or else that of an earlier job, or else 0."""
        declared = max(job.run.declared or 0 for job in self.running)
        if declared:
            return declared
        return max((job.run.steps for job in self._ended), default=0)
