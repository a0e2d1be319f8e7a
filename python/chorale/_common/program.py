"""Runs chorale, or any other command, and turns a failed run into an exception.

Only the exit code decides what a run's end means. The command's messages are passed on to the
user, and never interpreted. Several threads may call these functions.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import signal
import subprocess
from typing import IO, Any, Mapping, Sequence

from .errors import WRONG_USAGE, Failure, Interrupted, Refused

DEFAULT_TIMEOUT_S = 600
GRACE_S = 10  # A command gets this long to exit after each signal.
TIMED_OUT = 124  # the exit code of a command that passed its deadline, as under timeout(1)
# Schedulers send these some time before a limit, as comm/bootstrap/launch.h describes.
WARNING_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGURG, signal.SIGXCPU)

_PR_SET_PDEATHSIG = 1  # from <linux/prctl.h>
# The function is looked up here, because a lookup after fork() can deadlock if there are threads.
_prctl = ctypes.CDLL(None).prctl


def end_with_parent() -> None:
    """Ask for SIGTERM when the parent dies. A child calls this between fork and exec."""
    # prctl() takes an operation and four arguments, of which this one uses only the first.
    _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)


def _end(process: subprocess.Popen[bytes], first_signal: int) -> tuple[bytes, bytes]:
    """Send ever stronger signals until the process has exited. Return its stdout and stderr."""
    for number in (first_signal, signal.SIGTERM, signal.SIGKILL):
        process.send_signal(number)
        with contextlib.suppress(subprocess.TimeoutExpired):
            return process.communicate(timeout=GRACE_S)
    return b"", b""  # A descendant of the process keeps the pipes open.


def _wait(process: subprocess.Popen[bytes], timeout_s: float | None) -> tuple[int, bytes, bytes]:
    """Return the exit code, stdout and stderr. An interruption ends the process first."""
    try:
        stdout, stderr = process.communicate(timeout=timeout_s)
    except subprocess.TimeoutExpired:
        stdout, stderr = _end(process, signal.SIGTERM)
        return TIMED_OUT, stdout, stderr
    except Interrupted as interruption:
        _end(process, interruption.number)
        raise
    except KeyboardInterrupt:
        _end(process, signal.SIGTERM)
        raise
    return process.returncode, stdout, stderr


def run(
    words: Sequence[object],
    *,
    environment: Mapping[str, str] | None = None,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    log: str | os.PathLike[str] | None = None,
    own_session: bool = False,
) -> subprocess.CompletedProcess[str]:
    """Run a command without input, and capture its output. Raises OSError if it cannot start.

    The command gets SIGTERM if this process dies. `timeout_s` may be None only for a command
    that has deadlines of its own. With `log`, stderr also reaches that file while the command
    runs. With `own_session`, Ctrl-C reaches the command only once, through this process.
    """
    command = [str(word) for word in words]
    with contextlib.ExitStack() as stack:
        log_file: IO[bytes] | None = None
        if log:
            log_file = stack.enter_context(open(log, "w+b"))
        process = subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log_file or subprocess.PIPE,
            start_new_session=own_session,
            preexec_fn=end_with_parent,
        )
        code, stdout, stderr = _wait(process, timeout_s)
        if log_file:
            log_file.seek(0)
            stderr = log_file.read()
    return subprocess.CompletedProcess(
        command, code, stdout.decode(errors="replace"), stderr.decode(errors="replace")
    )


def run_on_terminal(words: Sequence[object]) -> int:
    """Run a command that shows its progress or asks for a password. Return its exit code."""
    return subprocess.run([str(word) for word in words], check=False).returncode


def own_message(done: subprocess.CompletedProcess[str]) -> str | None:
    """Return chorale's last error in stderr, or None if only other programs have printed there."""
    for line in reversed(done.stderr.strip().splitlines()):
        speaker, _, message = line.partition(": ")
        if speaker in ("chorale", "chorale.simulate") and not message.startswith("warning"):
            return message
    return None


def last_message(done: subprocess.CompletedProcess[str]) -> str:
    """Return the line of stderr that explains a failure to the user, or "" if there is none.

    That is chorale's last error, because a launcher such as mpirun adds lines after it.
    """
    message = own_message(done)
    if message is not None:
        return message
    lines = done.stderr.strip().splitlines()
    return lines[-1] if lines else ""


def cause(done: subprocess.CompletedProcess[str]) -> str:
    """Say in one line why a command failed."""
    name = os.path.basename(done.args[0])
    if done.returncode == TIMED_OUT:
        return f"{name} did not end in time"
    if done.returncode < 0:
        return (
            f"{name} was ended by signal {-done.returncode}, {signal.strsignal(-done.returncode)}"
        )
    return last_message(done) or f"{name} ended with code {done.returncode} and no message"


def check(done: subprocess.CompletedProcess[str]) -> str:
    """Return the command's stdout. Raises Refused after wrong usage, and else Failure."""
    if done.returncode == WRONG_USAGE:
        raise Refused(cause(done))
    if done.returncode != 0:
        raise Failure(cause(done))
    return done.stdout


def json_of(done: subprocess.CompletedProcess[str]) -> Any:
    """Return the JSON that the command printed. Raises like check()."""
    try:
        return json.loads(check(done))
    except ValueError as error:
        raise Failure(
            f"the output of {os.path.basename(done.args[0])} is not JSON: {error}"
        ) from None
