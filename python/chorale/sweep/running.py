"""Runs chorale for the sweep, and prints the sweep's messages.

The message of a Failure from here becomes the column `reason` of a cell's row. Refused gives the
row the status `refused`, which a later sweep does not run again.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, Sequence

from chorale._common import program
from chorale._common.errors import WRONG_USAGE, Failure, Refused
from chorale._common.nodes import node_sizes

CLEAR_LINE = "\r\033[K"
LAUNCHERS = ("chorale:", "chorale-worker", "hosts.sh:", "srun:")


class Local:
    """Starts all workers on this host. Clusters and emulated hosts have the same two methods."""

    name = "local"

    def __init__(self, per_node: int | None = None) -> None:
        """With `per_node`, the algorithms treat each group of so many workers as a node."""
        self.per_node = per_node

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        """Return the command that runs `program` as `workers` workers. `words` lack -n."""
        nodes = self.nodes(workers)
        layout = [f"--nodes={'+'.join(map(str, nodes))}"] if len(nodes) > 1 else []
        return [program, *words, *layout, "-n", str(workers)]

    def nodes(self, workers: int) -> list[int]:
        """Return the number of workers on each node."""
        return node_sizes(workers, self.per_node or workers)


class AmongPeers:
    """Starts one worker, whose peers are emulated on a platform."""

    name = "peers"

    def __init__(self, platform: str, nodes: str) -> None:
        """An empty `nodes` leaves the layout to the platform."""
        self._words = [f"--peers={platform}", *([f"--nodes={nodes}"] if nodes else [])]

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        return [program, *words, *self._words, "-n", str(workers)]

    def nodes(self, workers: int) -> list[int]:
        return [1]


def is_on_terminal() -> bool:
    """True if messages go to a terminal that can erase a line."""
    return sys.stderr.isatty() and os.environ.get("TERM") != "dumb"


def log(text: str) -> None:
    """Print a line, in place of the progress on a terminal. Several threads may call this."""
    start = CLEAR_LINE if is_on_terminal() else ""
    print(f"{start}sweep: {text}\n", end="", file=sys.stderr, flush=True)


def run_query(command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Run a command of chorale that starts no workers.

    It gets no time limit: it waits for no peer, and a large simulation or data set can take hours.
    """
    return program.run(command, timeout_s=None)


def run_cell(command: Sequence[str], log_path: str) -> subprocess.CompletedProcess[str]:
    """Run a cell's command, and keep its stderr in a file. Workers have deadlines of their own."""
    return program.run(command, timeout_s=None, log=log_path, own_session=True)


def check(done: subprocess.CompletedProcess[str]) -> str:
    """Return chorale's stdout. Raises Refused or Failure with the reason for the row."""
    if done.returncode > 0 and not program.last_message(done):
        reason = f"exit code {done.returncode} and no message"
        if done.returncode == WRONG_USAGE:
            raise Refused(reason)
        raise Failure(reason)
    return program.check(done)


def script_failure(done: subprocess.CompletedProcess[str], log_path: str) -> Failure:
    """A script's own exit code of 2 is no refusal, which a later sweep would not repeat."""
    lines = [line for line in done.stderr.splitlines() if line.strip()]
    for line in lines:
        speaker, _, message = line.partition(": ")
        if speaker == "chorale.launch" and not message.startswith("warning"):
            return (Refused if done.returncode == WRONG_USAGE else Failure)(message)
    # The launchers and chorale's banner surround the script's own last words.
    own = [line for line in lines if not line.startswith(LAUNCHERS)] or lines or ["no message"]
    return Failure(f"{own[-1].strip()} ({log_path})")


def result_of(command: Sequence[str], log_path: str, out: str | None = None) -> dict[str, Any]:
    """Run a cell's command on this host, and return the JSON that it prints. Raises Failure.

    A script prints what it likes, so its JSON is the summary.json in the folder `out`.
    """
    done = run_cell(command, log_path)
    if done.returncode < 0:
        signal_name = signal.Signals(-done.returncode).name
        raise Failure(f"chorale was ended by {signal_name} ({log_path})")
    if out and done.returncode != 0:
        raise script_failure(done, log_path)
    output = Path(out, "summary.json").read_text(encoding="utf-8") if out else check(done)
    try:
        result: dict[str, Any] = json.loads(output)
    except ValueError as error:
        raise Failure(f"chorale's output is not JSON: {error} ({log_path})") from None
    return result
