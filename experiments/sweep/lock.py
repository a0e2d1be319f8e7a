"""Lets only one sweep write to a results folder.

flock() does that on one host. Some cluster file systems lack it, or apply it to each node separately. So the lock file
also names its owner: process, host and Slurm job. Without flock(), two sweeps that start in the same instant can both
pass.
"""

from __future__ import annotations

import fcntl
import os
import socket

from .launchers import Refusal, ask


class Held(Exception):
    """The folder is locked by another sweep, or its runs.csv is unusable."""


def process_runs(number: str) -> bool:
    """True if this process exists and is a sweep. Process numbers are reused."""
    try:
        with open(f"/proc/{int(number)}/cmdline", "rb") as file:
            return b"sweep" in file.read()
    except (OSError, ValueError):
        return False


def job_runs(job: str) -> bool:
    command = ["squeue", "--noheader", "--states=RUNNING,SUSPENDED", "--format=%A", f"--jobs={job}"]
    try:
        return job in ask(command, "").split()
    except Refusal:
        return False


class Lock:
    """Holds FOLDER/.lock until close() or the end of the process. Raises Held."""

    def __init__(self, folder: str) -> None:
        path = os.path.join(folder, ".lock")
        self.file = open(path, "a+", encoding="utf-8", errors="replace")  # "w" would erase the owner's name.
        self.file.seek(0)
        process, host, job = (*self.file.read(1024).split(), "", "", "")[:3]
        elsewhere, cure = host not in ("", socket.gethostname()), "wait for it, or use another --name"
        requeued = job == os.environ.get("SLURM_JOB_ID") and "SLURM_RESTART_COUNT" in os.environ
        try:
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            held = elsewhere and bool(job) and not requeued and job_runs(job)
        except BlockingIOError:
            held = True
        except OSError:  # File systems without flock() differ in their errors. Cray's DVS returns 524.
            if elsewhere and not job:
                held, cure = True, f"if it has ended, remove {path}"
            else:
                held = (not requeued and job_runs(job)) if elsewhere else process_runs(process)
        if held:
            self.file.close()
            owner = f"process {process or 'unknown'}" + (f" on {host}" if elsewhere else "") + (f", job {job}" if job else "")
            raise Held(f"{folder}: a sweep of this name runs ({owner}): {cure}")
        self.file.truncate(0)
        self.file.write(f"{os.getpid()} {socket.gethostname()} {os.environ.get('SLURM_JOB_ID', '')}\n")
        self.file.flush()

    def close(self) -> None:
        if not self.file.closed:
            self.file.truncate(0)
            self.file.close()
