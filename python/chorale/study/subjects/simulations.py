"""Runs `PYTHON -m chorale.simulate ...` in processes that have imported torch already.

chorale/_preloaded.py is such a process, and describes its messages. It runs one command at a time,
so a study has as many of them as it has had commands at once.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import pathlib
import select
import subprocess
import tempfile
import threading
from typing import Mapping, Sequence

from chorale._common import program

SUBCOMMAND = ["-m", "chorale.simulate"]
_ENDING_S = 2 * program.GRACE_S  # A process first gives its command time to end.


class _Preloaded:
    """One process of an interpreter."""

    def __init__(self, python: str, environment: Mapping[str, str]) -> None:
        self.python = python
        self.timed_out = False
        self._messages = tempfile.TemporaryFile()
        # No signal is tied to the parent's death, because Linux would send it when this thread
        # ends. The process notices the end of its stdin instead.
        self._process = subprocess.Popen(
            [python, "-m", "chorale._preloaded"],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._messages,
            bufsize=0,
        )

    def ask(self, request: Mapping[str, object], timeout_s: float) -> dict[str, float] | None:
        """Return the answer, or None if the process has died or `timed_out`."""
        assert self._process.stdin and self._process.stdout
        unsent = (json.dumps(request) + "\n").encode()
        with contextlib.suppress(BrokenPipeError):
            while unsent:
                unsent = unsent[self._process.stdin.write(unsent) :]
        self.timed_out = not select.select([self._process.stdout], [], [], timeout_s)[0]
        line = b"" if self.timed_out else self._process.stdout.readline()
        return json.loads(line) if line else None

    def end(self) -> tuple[int, str]:
        """End the process and its command. Return its exit code and its own messages."""
        try:
            self._process.communicate(timeout=_ENDING_S)  # This closes its stdin.
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        with self._messages:
            self._messages.seek(0)
            return self._process.returncode, self._messages.read().decode(errors="replace")


class Simulations:
    """The processes of one study, which end with it. Several threads may call run()."""

    def __init__(self) -> None:
        self.processor_s = 0.0  # of all finished commands
        self._idle: list[_Preloaded] = []
        self._lock = threading.Lock()
        atexit.register(self.close)

    def _take(self, python: str, environment: Mapping[str, str]) -> _Preloaded:
        with self._lock:
            for process in self._idle:
                if process.python == python:
                    self._idle.remove(process)
                    return process
        return _Preloaded(python, environment)

    def run(
        self, command: Sequence[str], *, environment: Mapping[str, str], timeout_s: float
    ) -> subprocess.CompletedProcess[str]:
        """Like program.run(), for an interpreter that is followed by the SUBCOMMAND."""
        process = self._take(command[0], environment)
        with tempfile.TemporaryDirectory(prefix="chorale-output-") as folder:
            outputs = {name: pathlib.Path(folder, name) for name in ("stdout", "stderr")}
            request: dict[str, object] = {
                "arguments": command[1 + len(SUBCOMMAND) :],
                "environment": dict(environment),
            }
            for name, path in outputs.items():
                path.touch()
                request[name] = str(path)
            try:
                answer = process.ask(request, timeout_s)
            except BaseException:
                process.end()
                raise
            code, messages = self._finish(process, answer)
            stdout, stderr = (
                path.read_bytes().decode(errors="replace") for path in outputs.values()
            )
        return subprocess.CompletedProcess(list(command), code, stdout, stderr + messages)

    def _finish(self, process: _Preloaded, answer: dict[str, float] | None) -> tuple[int, str]:
        """Return the command's exit code, and the messages of a process that has not answered."""
        if answer is None:
            code, messages = process.end()
            return program.TIMED_OUT if process.timed_out else code, messages
        with self._lock:
            self.processor_s += answer["processor_s"]
            self._idle.append(process)
        return int(answer["code"]), ""

    def close(self) -> None:
        while self._idle:
            self._idle.pop().end()
