"""Starts, watches and stops the forked worker processes of one training.

The workers reach the launcher in four ways: by files of events and of error messages in a temporary
folder, by a pipe for the script's output, by an array of wait states, and by their exit codes.
"""

import contextlib
import mmap
import multiprocessing
import os
import pickle
import re
import shutil
import signal
import socket
import struct
import tempfile
import time
from pathlib import Path
from typing import Any, Callable, List, NamedTuple, Optional

from .._common.program import WARNING_SIGNALS
from .._common.text import duration
from .._training.context._record import IN_METHOD, IN_SCRIPT
from . import _failures, _memory
from ._recorder import NOT_WAITING, place_of
from ._run import Run

DEADLOCK_SECONDS = 30
GRACE_SECONDS = 1  # After a failure, the worker that caused it has this long to report the cause.
CLEAN_UP_SECONDS = 30  # It has this long if it is known to be handling an exception.
LEAST_FREE_BYTES = 64 << 20

# The launcher treats these like Ctrl-C.
TERMINATING_SIGNALS = (signal.SIGTERM, signal.SIGHUP, *WARNING_SIGNALS)
ENDING_SIGNALS = (signal.SIGINT, *TERMINATING_SIGNALS)

_READ_BYTES = 1 << 16
_MOST_READS = 64  # at a time, so that a script that prints without end cannot stall the launcher
_ERROR_LINES = 10  # A message shows so many of a dead worker's last lines.
_STACK_FRAME = re.compile(r"\s*(frame )?#\d+")  # The stack of a C++ error would hide its message.

Show = Callable[[str], None]  # prints one line of the script's output


def _events_path(folder: Path, rank: int) -> Path:
    return folder / f"events{rank}"


def _errors_path(folder: Path, rank: int) -> Path:
    return folder / f"errors{rank}"


class WorkerContext(NamedTuple):
    """What a worker gets from its launcher."""

    rank: int
    workers: int
    folder: Path
    port: int  # for the store of torch.distributed
    launcher_pid: int
    output: int  # the writing end of the pipe
    wait_states: Any  # see _recorder.py

    @property
    def events_path(self) -> Path:
        return _events_path(self.folder, self.rank)

    @property
    def errors_path(self) -> Path:
        return _errors_path(self.folder, self.rank)


class Cause(NamedTuple):
    """Why a job failed."""

    status: Optional[str]  # as in chorale.Error; None if the script raised or a worker died
    text: str


class _Progress(NamedTuple):
    time: float
    steps: int


def _is_stopped(pid: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return False
    _, _, after_name = stat.rpartition(") ")
    return after_name.startswith("T")


class Job:
    """Calls work(context) in `workers` processes, and collects their events in `run`.

    Call start(), then poll() until it returns True, and then stop(). After that, `failure` is None
    if the job has succeeded.
    """

    output: int  # the reading end of the pipe, which start() opens
    _folder: Path  # start() creates it.

    def __init__(self, name: str, workers: int, work: Callable[[WorkerContext], None]) -> None:
        self.name = name
        self.run = Run(workers)
        self.processes: List[Any] = []
        self.failure: Optional[Cause] = None
        self.step_seconds = 0.0  # the real time of a step; 0 until it is known
        self._work = work
        self._resources = contextlib.ExitStack()
        self._event_offsets = [0] * workers
        self._partial_line = b""
        self._first_progress: Optional[_Progress] = None
        self._failed_at: Optional[float] = None
        shared_memory = mmap.mmap(-1, workers * struct.calcsize("q"))
        self._wait_states = memoryview(shared_memory).cast("q")
        self._seen_states: List[int] = []
        self._states_changed_at = 0.0

    # ---- starting ----

    def start(self) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="chorale-simulate-"))
        self._resources.callback(shutil.rmtree, self._folder, ignore_errors=True)
        port = self._reserve_port()
        writing_end = self._open_pipe()
        for rank in range(self.run.workers):
            context = WorkerContext(
                rank=rank,
                workers=self.run.workers,
                folder=self._folder,
                port=port,
                launcher_pid=os.getpid(),
                output=writing_end,
                wait_states=self._wait_states,
            )
            process = multiprocessing.get_context("fork").Process(target=self._work, args=[context])
            process.start()
            self.processes.append(process)

    def _reserve_port(self) -> int:
        """Keep the kernel from assigning a port to others. A server can still listen there."""
        holder = self._resources.enter_context(socket.socket())
        holder.bind(("127.0.0.1", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        _, port = holder.getsockname()
        return port

    def _open_pipe(self) -> int:
        """Return the writing end. It stays open here too, or else the pipe would poll as ready."""
        self.output, writing_end = os.pipe()
        self._resources.callback(os.close, self.output)
        self._resources.callback(os.close, writing_end)
        os.set_blocking(self.output, False)
        return writing_end

    # ---- watching ----

    def poll(self, show: Show) -> bool:
        """Read what the workers have written, and return whether the job has ended."""
        codes = self._exit_codes()
        now = time.monotonic()
        self._read_output(show)
        self._read_events(0)  # Rank 0 reports the progress. The others matter only at the end.
        self._measure_pace(now)

        some_run = None in codes
        some_failed = any(code not in (None, 0) for code in codes)
        if some_failed:
            if self._failed_at is None:
                self._failed_at = now
            self._read_all_events()
        else:
            self._note_wait_states(now)
            self.failure = self._deadlock(now)
            if self.failure is None and some_run:
                self.failure = self._lack_of_memory()

        if not some_run or self.run.has_enough or self.failure is not None:
            return True
        return self._failed_at is not None and now > self._failed_at + self._grace_seconds(codes)

    def _grace_seconds(self, codes: List[Optional[int]]) -> float:
        """Wait longer for a worker that left before all reported errors: it is their cause."""
        if not self.run.errors:
            return GRACE_SECONDS
        earliest = min(error.time for error in self.run.errors)
        for rank, left_at in self.run.left_at.items():
            if codes[rank] is None and left_at < earliest:
                return CLEAN_UP_SECONDS
        return GRACE_SECONDS

    def delay(self) -> str:
        """Name the worker that holds up the others, as an addition to the status, or return ""."""
        for rank, process in enumerate(self.processes):
            if _is_stopped(process.pid):
                return f" (worker {rank} is stopped: continue it with kill -CONT {process.pid})"
        busy = [rank for rank, state in enumerate(self._seen_states) if state == NOT_WAITING]
        others_wait = 0 < len(busy) < self.run.workers
        seconds = time.monotonic() - self._states_changed_at
        if others_wait and seconds > DEADLOCK_SECONDS:
            return f" (the others have waited {duration(seconds)} for worker {busy[0]})"
        return ""

    def _exit_codes(self) -> List[Optional[int]]:
        """A code is None while its worker runs, and negative after a signal."""
        return [process.exitcode for process in self.processes]

    def _read_all_events(self) -> None:
        for rank in range(self.run.workers):
            self._read_events(rank)

    def _read_events(self, rank: int) -> None:
        """The file may not exist yet, and its last batch of events may be incomplete."""
        with contextlib.suppress(FileNotFoundError, EOFError, pickle.UnpicklingError):
            with open(_events_path(self._folder, rank), "rb") as file:
                file.seek(self._event_offsets[rank])
                while True:
                    events = pickle.load(file)
                    self._event_offsets[rank] = file.tell()
                    for event in events:
                        self.run.add(rank, *event)

    def _read_output(self, show: Show, is_last: bool = False) -> None:
        text = self._partial_line
        with contextlib.suppress(BlockingIOError):
            for _ in range(_MOST_READS):
                text += os.read(self.output, _READ_BYTES)
        *lines, self._partial_line = text.split(b"\n")
        if is_last and self._partial_line:
            lines.append(self._partial_line)
        for line in lines:
            show(f"[{self.name}] {line.decode(errors='replace')}")

    def _measure_pace(self, now: float) -> None:
        """The time before the first step is left out, because the script starts in it."""
        if not self.run.steps:
            return
        if self._first_progress is None:
            self._first_progress = _Progress(now, self.run.steps)
        steps = self.run.steps - self._first_progress.steps
        self.step_seconds = (now - self._first_progress.time) / max(1, steps)

    def _note_wait_states(self, now: float) -> None:
        states = self._wait_states.tolist()
        if states != self._seen_states:
            self._seen_states = states
            self._states_changed_at = now

    def _deadlock(self, now: float) -> Optional[Cause]:
        """The method and the script wait in different libraries, so neither can notice this.

        This reads the states that _note_wait_states() has last seen.
        """
        places = [place_of(state) for state in self._seen_states]
        wait_for_each_other = set(places) == {IN_METHOD, IN_SCRIPT}
        if not wait_for_each_other or now < self._states_changed_at + DEADLOCK_SECONDS:
            return None
        return Cause(
            "mismatch",
            f"worker {places.index(IN_METHOD)} waits in the method, "
            f"and worker {places.index(IN_SCRIPT)} in a collective of the script: "
            "give all workers the same number of steps and exchanges",
        )

    def _lack_of_memory(self) -> Optional[Cause]:
        if _memory.free_bytes() >= LEAST_FREE_BYTES:
            return None
        return Cause("memory", "the workers have filled the memory: use fewer workers, or --jobs=1")

    # ---- stopping ----

    def stop(self, show: Show) -> None:
        """Kill the workers and their children, read their last events, and set `failure`."""
        codes = self._exit_codes()  # After the kill, all workers would seem to have died.
        self._kill()
        with self._resources:
            self._read_output(show, is_last=True)
            self._read_all_events()
            if self.failure is None and not self.run.has_enough:
                self.failure = self._find_cause(codes)

    def abandon(self, show: Show) -> None:
        """End a job whose result is not wanted, even a half-started one.

        This reads no events, because an interruption may have lost those that they build on.
        """
        self._kill()
        with self._resources:
            if self.processes:
                self._read_output(show, is_last=True)

    def _kill(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.join()
            # Each worker leads a process group. Its id is not reused while the group has members.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)

    def _find_cause(self, codes: List[Optional[int]]) -> Optional[Cause]:
        """One failure makes the other workers fail too, so choose the likeliest origin.

        A death by a signal explains all exceptions. Otherwise _failures.py chooses among them.
        Without any exception, a worker that exited early is the cause.
        """
        for rank, code in enumerate(codes):
            if code is None:
                continue
            has_finished = code == 0 and rank in self.run.finished_ranks
            exited_silently = not has_finished and not self.run.errors
            if code < 0 or exited_silently:
                return Cause(None, self._describe_death(rank, code))
        if not self.run.errors:
            return None
        first = _failures.cause(self.run.errors)
        return Cause(first.status, first.text)

    def _describe_death(self, rank: int, code: int) -> str:
        if code == -signal.SIGKILL:
            summary = "was killed, perhaps for lack of memory: use fewer workers, or --jobs=1"
        else:
            summary = f"ended with code {code}: check that the script runs under torchrun"
        path = _errors_path(self._folder, rank)
        lines = path.read_text(errors="replace").splitlines() if path.exists() else []
        messages = [line for line in lines if line and not _STACK_FRAME.match(line)]
        return "\n".join([f"worker {rank} {summary}", *messages[-_ERROR_LINES:]])
