"""Runs the short commands of a cluster's own software, such as squeue and `mpirun --version`."""

from __future__ import annotations

import shutil
from typing import Sequence

from chorale._common import program
from chorale._common.errors import Failure
from chorale._common.lock import SLURM_TIMEOUT_S, slurm_environment

MOST_GIST_CHARACTERS = 300


def gist(errors: str) -> str:
    """Shorten a launcher's error output to one line: its first error, or its first sentence."""
    # Open MPI wraps its messages in boxes of dashes.
    lines = [line.strip() for line in errors.splitlines() if line.strip(" -=")]
    error_lines = [line for line in lines if "error:" in line.lower()]
    if error_lines:
        sentence = error_lines[0]
    else:
        sentence = " ".join(lines).partition(". ")[0]
    return sentence[:MOST_GIST_CHARACTERS].rstrip(".") or "no message"


def require(command: str, cure: str) -> None:
    """Raise Failure if the command is not installed."""
    if shutil.which(command) is None:
        raise Failure(f"{command}: not found: {cure}")


def ask(command: Sequence[str], cure: str = "", with_stderr: bool = False) -> str:
    """Run a command and return its output. Raises Failure with a message that ends in `cure`.

    This never raises Refused, because the exit code 2 has that meaning only for chorale.
    """
    name = command[0]
    try:
        done = program.run(command, environment=slurm_environment(), timeout_s=SLURM_TIMEOUT_S)
    except OSError as error:
        raise Failure(f"{name}: {error.strerror}: {cure}") from None
    if done.returncode == program.TIMED_OUT:
        raise Failure(f"{name}: no answer within {SLURM_TIMEOUT_S} s: {cure}")
    if done.returncode != 0:
        raise Failure(f"{name} failed ({gist(done.stderr)}): {cure}")
    if with_stderr:
        return done.stdout + done.stderr
    return done.stdout
