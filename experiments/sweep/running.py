"""Runs chorale for the sweep, and ends it when the sweep ends."""

from __future__ import annotations

import ctypes
import json
import signal
import subprocess
import sys
from typing import Any

from chorale._common.errors import WRONG_USAGE, Failure, Interrupted, Refused

PR_SET_PDEATHSIG = 1
PATIENCE_S = 10  # seconds that a job gets to exit after a signal

LIBC = ctypes.CDLL(None, use_errno=True)


class Local:
    """Starts all workers on this host. Clusters and emulated hosts start theirs through the same two methods."""

    name = "local"

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        """Return the command that runs `program` with `words`, which lack -n, as `workers` workers."""
        return [program, *words, "-n", str(workers)]

    def nodes(self, workers: int) -> list[int]:
        """Return the number of workers on each node."""
        return [workers]


def log(text: str) -> None:
    print(f"sweep: {text}", file=sys.stderr, flush=True)


def follow_parent() -> None:
    """Runs in the child before exec, so that the job gets SIGTERM if the sweep is killed."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)


def end_job(process: subprocess.Popen[bytes], number: int) -> None:
    """Forward a signal to the launcher, then escalate to SIGTERM and SIGKILL."""
    for attempt in (number, signal.SIGTERM, signal.SIGKILL):
        process.send_signal(attempt)
        try:
            process.communicate(timeout=PATIENCE_S)
            return
        except subprocess.TimeoutExpired:
            continue


def run_program(command: list[str], log: str) -> tuple[int, bytes, str]:
    """Run a command and return (exit code, stdout, the error). stderr is saved in the file `log`. The error is
    chorale's last message, because a launcher adds its own lines after it."""
    with open(log, "wb") as errors:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            start_new_session=True,  # Ctrl-C must reach the launcher only once, through end_job().
            preexec_fn=follow_parent,
        )
        try:
            output, _ = process.communicate()
        except Interrupted as interrupt:
            end_job(process, interrupt.number)
            raise
    with open(log, encoding="utf-8", errors="replace") as file:
        lines = file.read().strip().splitlines()
    ours = [
        line
        for line in lines
        if line.startswith("chorale: ") and not line.startswith("chorale: warning")
    ]
    return process.returncode, output, (ours or lines or [""])[-1]


def result_of(command: list[str], log: str) -> dict[str, Any]:
    """Run chorale and return its parsed JSON output, or raise Failure."""
    code, output, message = run_program(command, log)
    if code < 0:
        raise Failure(f"chorale was ended by {signal.Signals(-code).name} ({log})")
    if code != 0:
        raise (Refused if code == WRONG_USAGE else Failure)(
            message or f"exit code {code} and no message"
        )
    try:
        result: dict[str, Any] = json.loads(output)
    except ValueError as error:
        raise Failure(f"chorale's output is not JSON: {error} ({log})") from None
    return result


def output_of(words: list[str]) -> tuple[int, str, str]:
    """Run a short command and return (exit code, stdout, stderr)."""
    done = subprocess.run(
        words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout, done.stderr.strip()
