"""Runs the trainings of chorale.simulate, each on its own forked workers, and prints their progress."""

import contextlib
import mmap
import multiprocessing
import multiprocessing.connection
import os
import pickle
import re
import shutil
import signal
import socket
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Callable, Iterator, List, Optional, Tuple

from .._common.text import duration
from ..results._record import IN_METHOD, IN_SCRIPT, WARM_STEPS
from ._run import Run

DEADLOCK_SECONDS = 30
ENDING_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP
GRACE_SECONDS = 1  # After a failure, the worker that caused it has so long to say why.
LEAST_FREE_BYTES = 64 << 20
POLL_SECONDS = 0.1
_FRAME = re.compile(r"\s*(frame )?#\d+")  # The stack of a C++ error would hide its message.


def free_bytes() -> int:
    free = 1024 * int(re.findall(r"MemAvailable: *(\d+)", Path("/proc/meminfo").read_text())[0])
    with contextlib.suppress(OSError, ValueError):  # A container can have a lower limit.
        limit, used = (
            int(Path("/sys/fs/cgroup", name).read_text())
            for name in ("memory.max", "memory.current")
        )
        cached = re.search(
            r"^inactive_file (\d+)", Path("/sys/fs/cgroup/memory.stat").read_text(), re.M
        )
        free = min(free, limit - used + (int(cached[1]) if cached else 0))
    return free


class Job:
    """Calls work(folder, rank, size, port, launcher, output, places) in `workers` processes, and collects their events in `run`.

    After stop(), `failure` is None, or a chorale.Error's status and a text.
    """

    def __init__(self, name: str, workers: int, work: Callable, subject: Any = None) -> None:
        self.name, self.work, self.subject, self.run = name, work, subject, Run(workers)
        self.processes: List[Any] = []
        self.failure: Optional[Tuple[Optional[str], str]] = None
        self.step_seconds = 0.0
        self._resources = contextlib.ExitStack()
        self._offsets, self._text = [0] * workers, b""
        self._first: Optional[Tuple[float, int]] = None
        self._failed_at: Optional[float] = None
        self._places = memoryview(mmap.mmap(-1, 8 * workers)).cast("q")
        self._seen: Tuple[List[int], float] = [], 0.0

    def start(self) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="chorale-simulate-"))
        self._resources.callback(shutil.rmtree, self._folder, ignore_errors=True)
        holder = self._resources.enter_context(
            socket.socket()
        )  # It keeps the port free, but lets a server listen there.
        holder.bind(("127.0.0.1", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.output, sender = os.pipe()
        self._resources.callback(os.close, self.output)
        self._resources.callback(
            os.close, sender
        )  # Without a writer the pipe would always be ready.
        os.set_blocking(self.output, False)
        for rank in range(self.run.workers):
            arguments = (
                str(self._folder),
                rank,
                self.run.workers,
                holder.getsockname()[1],
                os.getpid(),
                sender,
                self._places,
            )
            process = multiprocessing.get_context("fork").Process(target=self.work, args=arguments)
            process.start()
            self.processes.append(process)

    def _read_events(self, rank: int) -> None:
        """The last record may be incomplete."""
        with contextlib.suppress(FileNotFoundError, EOFError, pickle.UnpicklingError), open(
            self._folder / f"events{rank}", "rb"
        ) as file:
            file.seek(self._offsets[rank])
            while True:
                events, self._offsets[rank] = pickle.load(file), file.tell()
                for event in events:
                    self.run.add(rank, *event)

    def _read_output(self, show: Callable[[str], None], last: bool = False) -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(64):
                self._text += os.read(self.output, 1 << 16)
        *lines, self._text = (self._text + b"\n" * (last and self._text[-1:] not in b"\n")).split(
            b"\n"
        )
        for line in lines:
            show(f"[{self.name}] {line.decode(errors='replace')}")

    def _deadlock(self, now: float) -> Optional[str]:
        """The method and the script wait in different libraries, so neither notices that the other's call is missing."""
        places = self._places.tolist()
        self._seen = self._seen if places == self._seen[0] else (places, now)
        kinds = [place & 3 for place in places]
        if set(kinds) != {IN_METHOD, IN_SCRIPT} or now < self._seen[1] + DEADLOCK_SECONDS:
            return None
        return (
            f"worker {kinds.index(IN_METHOD)} waits in the method, and worker {kinds.index(IN_SCRIPT)} in a collective "
            "of the script: give all workers the same number of steps and exchanges"
        )

    def delay(self) -> str:
        """Name the worker that holds up the others, if there is one."""
        for rank, process in enumerate(self.processes):
            with contextlib.suppress(OSError):
                if (
                    Path(f"/proc/{process.pid}/stat")
                    .read_text(errors="replace")
                    .rpartition(") ")[2][:1]
                    == "T"
                ):
                    return f" (worker {rank} is stopped: continue it with kill -CONT {process.pid})"
        places, seconds = self._seen[0], time.monotonic() - self._seen[1]
        if any(places) and not all(places) and seconds > DEADLOCK_SECONDS:
            return f" (the others have waited {duration(seconds)} for worker {places.index(0)})"
        return ""

    def receive(self, show: Callable[[str], None]) -> bool:
        """Read what the workers have written, and return whether the job has ended."""
        codes, now = [process.exitcode for process in self.processes], time.monotonic()
        self._read_output(show)
        self._read_events(0)
        if self.run.steps:
            self._first = self._first or (now, self.run.steps)
            self.step_seconds = (now - self._first[0]) / max(1, self.run.steps - self._first[1])
        if any(codes):
            self._failed_at = self._failed_at or now
        elif deadlock := self._deadlock(now):
            self.failure = "mismatch", deadlock
        elif None in codes and free_bytes() < LEAST_FREE_BYTES:
            self.failure = (
                "memory",
                "the workers have filled the memory: use fewer workers, or --jobs=1",
            )
        return (
            None not in codes
            or self.run.has_enough
            or self.failure is not None
            or (self._failed_at is not None and now > self._failed_at + GRACE_SECONDS)
        )

    def stop(self, show: Callable[[str], None]) -> None:
        codes = [process.exitcode for process in self.processes]
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.join()
            with contextlib.suppress(
                ProcessLookupError, PermissionError
            ):  # The group keeps the id while it has members.
                os.killpg(process.pid, signal.SIGKILL)
        with self._resources:
            if self.processes:
                self._read_output(show, last=True)
                for rank in range(self.run.workers):
                    self._read_events(rank)
                self.failure = self.failure or (None if self.run.has_enough else self._cause(codes))

    def _cause(self, codes: List[Optional[int]]) -> Optional[Tuple[Optional[str], str]]:
        """Prefer a worker that died silently, and then the first failure that is no symptom of another."""
        failure = min(self.run.failures, key=lambda each: each[:2], default=None)
        for rank, code in enumerate(codes):
            if (
                code is not None
                and (code < 0 or not failure)
                and (code or rank not in self.run.ended)
            ):
                errors = self._folder / f"errors{rank}"
                lines = errors.read_text(errors="replace").splitlines() if errors.exists() else []
                tail = [line for line in lines if line and not _FRAME.match(line)][-10:]
                return None, "\n".join(
                    [
                        f"worker {rank} was killed, perhaps for lack of memory: use fewer workers, or --jobs=1"
                        if code == -signal.SIGKILL
                        else f"worker {rank} ended with code {code}: check that the script runs under torchrun",
                        *tail,
                    ]
                )
        return failure[2:] if failure else None


class Queue:
    """Yields jobs as they end. The caller may change `waiting` in between."""

    def __init__(self, jobs: List[Job], most: int) -> None:
        self.waiting, self.most = list(jobs), most
        self.later = 0  # jobs that the caller will add
        self.running: List[Job] = []
        self.ended: List[Job] = []
        self.next_report, self.line_is_open = time.monotonic() + 2, False

    def has_room(self) -> bool:
        """Another method can need three times the memory."""
        return len(self.running) < self.most and all(
            job.run.steps >= WARM_STEPS
            and 3 * job.run.workers * job.run.private_bytes < free_bytes()
            for job in self.running
        )

    def status(self) -> str:
        text = f"{len(self.ended)} of {len(self.ended + self.running + self.waiting) + self.later} done"
        length = max(job.run.declared or 0 for job in self.running) or max(
            [0] + [job.run.steps for job in self.ended]
        )
        pace = (
            0
            if any(job.delay() for job in self.running)
            else max(job.step_seconds for job in self.running)
        )
        if length and pace:
            lanes = [max(0, length - job.run.steps) for job in self.running]
            for _ in range(len(self.waiting) + self.later):
                lanes[lanes.index(min(lanes))] += length
            text += f", about {duration(max(lanes) * pace)} left"
        elif pace:
            text += ", time left unknown without --steps"
        return text + "".join(
            f"; {job.name} at step {job.run.steps}{job.delay()}" for job in self.running
        )

    def _clear(self) -> None:
        with contextlib.suppress(
            OSError
        ):  # After a hang-up the terminal is gone, but the workers must still be stopped.
            print("\r\033[K" * self.line_is_open, end="", file=sys.stderr, flush=True)
        self.line_is_open = False

    def _show(self, line: str) -> None:
        self._clear()
        print(line, flush=True)

    def _report(self) -> None:
        if time.monotonic() < self.next_report or not any(
            job.run.steps > WARM_STEPS or job.delay() for job in self.running
        ):
            return
        self._clear()
        self.line_is_open = terminal = sys.stderr.isatty()
        text = (
            self.status()[: shutil.get_terminal_size().columns - 1]
            if terminal
            else self.status() + "\n"
        )
        print(text, end="", file=sys.stderr, flush=True)
        self.next_report = time.monotonic() + (0.5 if terminal else 30)

    @contextlib.contextmanager
    def _uninterrupted(self) -> Iterator[None]:
        """Delay Ctrl-C. Python's fork handlers would swallow it, or some processes would not be stopped."""
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def __iter__(self) -> Iterator[Job]:
        try:
            while self.waiting or self.running:
                if self.waiting and self.has_room():
                    with self._uninterrupted():
                        self.running.append(self.waiting.pop(0))
                        self.running[-1].start()
                multiprocessing.connection.wait([job.output for job in self.running], POLL_SECONDS)
                for job in [job for job in self.running if job.receive(self._show)]:
                    with self._uninterrupted():
                        self.running.remove(job)
                        job.stop(self._show)
                    self.ended.append(job)
                    self._clear()
                    yield job
                self._report()
        finally:
            with self._uninterrupted():
                self._clear()
                while self.running:
                    self.running.pop().stop(self._show)
