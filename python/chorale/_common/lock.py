"""Lets only one sweep or study write to a results folder.

flock() does that on one host. Some cluster file systems lack it, or apply it to each node
separately. So the lock file also names its owner: process, host and Slurm job. Without flock(),
two commands that start in the same instant can both pass.
"""

from __future__ import annotations

import enum
import fcntl
import os
import socket
from typing import IO, NamedTuple

from . import program
from .errors import Failure

SLURM_TIMEOUT_S = 120  # the time limit of a query to the scheduler


def slurm_environment() -> dict[str, str]:
    """Return the environment for Slurm's queries. A user's SQUEUE_STATES would hide jobs."""
    defaults = ("SQUEUE_", "SACCT_", "SINFO_")
    return {name: value for name, value in os.environ.items() if not name.startswith(defaults)}


def job_runs(job: str) -> bool:
    """True if Slurm lists this job as running. Without an answer from Slurm, that is False."""
    command = ["squeue", "--noheader", "--states=RUNNING,SUSPENDED", "--format=%A", f"--jobs={job}"]
    try:
        done = program.run(command, environment=slurm_environment(), timeout_s=SLURM_TIMEOUT_S)
    except OSError:
        return False
    return done.returncode == 0 and job in done.stdout.split()


def process_runs(number: str, tool: str) -> bool:
    """True if this process exists and its command line names the tool. Numbers are reused."""
    try:
        with open(f"/proc/{int(number)}/cmdline", "rb") as file:
            return tool.encode() in file.read()
    except (OSError, ValueError):
        return False


class Owner(NamedTuple):
    """The contents of a lock file. A field is empty if it is unknown."""

    process: str = ""
    host: str = ""
    job: str = ""

    def is_elsewhere(self) -> bool:
        return self.host not in ("", socket.gethostname())

    def has_running_job(self) -> bool:
        """A requeued job keeps its number, and takes over the lock of its earlier attempt."""
        requeued = (
            self.job == os.environ.get("SLURM_JOB_ID") and "SLURM_RESTART_COUNT" in os.environ
        )
        return bool(self.job) and not requeued and job_runs(self.job)

    def describe(self) -> str:
        text = f"process {self.process or 'unknown'}"
        if self.is_elsewhere():
            text += f" on {self.host}"
        if self.job:
            text += f", job {self.job}"
        return text


class _Flock(enum.Enum):
    """The result of an attempt to take the flock."""

    TAKEN = enum.auto()
    BUSY = enum.auto()
    UNSUPPORTED = enum.auto()


class _State(enum.Enum):
    """Whether another process holds the lock."""

    FREE = enum.auto()
    HELD = enum.auto()
    UNKNOWN = enum.auto()


def _take_flock(file: IO[str]) -> _Flock:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return _Flock.BUSY
    except OSError:  # File systems without flock() differ in their errors. Cray's returns 524.
        return _Flock.UNSUPPORTED
    return _Flock.TAKEN


def _state_of(flock: _Flock, owner: Owner, tool: str) -> _State:
    """Decide by the flock where that reaches the owner, and else by its process or its job."""
    if flock is _Flock.BUSY:
        return _State.HELD
    if owner.is_elsewhere():
        if flock is _Flock.UNSUPPORTED and not owner.job:
            return _State.UNKNOWN
        return _State.HELD if owner.has_running_job() else _State.FREE
    if flock is _Flock.UNSUPPORTED and process_runs(owner.process, tool):
        return _State.HELD
    return _State.FREE


class Lock:
    """Holds FOLDER/.lock until close() or the end of the process.

    `tool` is "sweep" or "study", and `option` is its option that chooses the folder. Raises
    Failure if another process holds the lock.
    """

    def __init__(self, folder: str | os.PathLike[str], tool: str, option: str) -> None:
        self.path = os.path.join(folder, ".lock")
        # The mode "w" would erase the owner's name.
        self.file = open(self.path, "a+", encoding="utf-8", errors="replace")
        self.file.seek(0)
        owner = Owner(*self.file.read(1024).split()[:3])
        if owner.process and not owner.process.isdecimal():
            self.file.close()
            raise Failure(f"{self.path} is not from a {tool}: use another {option}, or remove it")
        flock = _take_flock(self.file)
        state = _state_of(flock, owner, tool)
        if state is _State.FREE:
            self._write_owner()
            return
        self.file.close()
        if state is _State.HELD:
            cure = f"wait for it, or use another {option}"
        else:
            cure = f"if it has ended, remove {self.path}"
        raise Failure(f"{folder}: a {tool} of this name runs ({owner.describe()}): {cure}")

    def _write_owner(self) -> None:
        """Write the fields of Owner in their order. Only the last one may be empty."""
        job = os.environ.get("SLURM_JOB_ID", "")
        self.file.truncate(0)
        self.file.write(f"{os.getpid()} {socket.gethostname()} {job}\n")
        self.file.flush()

    def close(self) -> None:
        if not self.file.closed:
            self.file.truncate(0)
            self.file.close()
