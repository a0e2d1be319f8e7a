"""Runs each command of a study once, and keeps its files in a folder of its own.

The folder's name is a hash of the program and of the command's words, in their order. An
interrupted study finds its runs by these names. So a change to the words, to their order or to
identity() makes the studies of earlier releases repeat every run.
"""

from __future__ import annotations

import hashlib
import os
import pathlib
import re
from typing import Any, Callable, NamedTuple, Sequence

from chorale._common import program
from chorale._common.errors import FAILED, WRONG_USAGE, Failure, Refused

from ..experiment import Experiment
from ..grid.placeholders import filled
from ..options import names_table, plain

# The subfolders of a study's folder.
RUNS = "runs"
PROBES = "probes"
PLANS = "plans"

MOST_HASHED_BYTES = 16 << 20  # A larger file is recognised by its size and its time.


class Invocation(NamedTuple):
    """A command in four parts. In each word, {out} stands for the run's folder."""

    executable: str  # not part of the key
    subcommand: Sequence[str]
    # These are not part of the key. An option that changes the result belongs in `arguments`,
    # because the study would otherwise reuse the run with another value of it.
    neutral_options: Sequence[str]
    arguments: Sequence[str]


class Stored(NamedTuple):
    """A finished command."""

    folder: pathlib.Path
    diverged: bool
    # This includes all commands that ended meanwhile. So it is right only for a command that ran
    # alone, as the probes in a subject's constructor do.
    processor_s: float


def _named_files(word: str) -> list[str]:
    """Return the existing files in a word, which may be a path, an option or a spec."""
    value_of_option = word.partition("=")[2]
    parts_of_spec = re.split(r"[=:,\[\]]", word)
    candidates = [word, value_of_option, *parts_of_spec]
    return [name for name in dict.fromkeys(candidates) if os.path.isfile(name)]


def _fingerprint(path: str) -> str | tuple[int, int]:
    state = os.stat(path)
    if state.st_size > MOST_HASHED_BYTES:
        return state.st_size, state.st_mtime_ns
    return hashlib.sha256(pathlib.Path(path).read_bytes()).hexdigest()


def identity(words: Sequence[str]) -> list[Any]:
    """Return the words and a fingerprint of each file in them, so that an edit causes a new run."""
    parts: list[Any] = list(words)
    for word in words:
        for path in _named_files(word):
            parts.append(_fingerprint(path))
            if word == f"--platform={path}" and names_table(path):
                # The figures of the platform's table are in a file that no word names.
                parts.append(plain("network", path))
    return parts


def _processor_s_of_children() -> float:
    times = os.times()
    return times.children_user + times.children_system


def stored(
    study: Experiment,
    invocation: Invocation,
    has_diverged: Callable[[pathlib.Path], bool],
    subfolder: str,
) -> Stored:
    """Run a command, unless the study has its result. Raises Refused or Failure.

    `has_diverged` gets the folder of a command that has failed. A divergence counts as a result.
    """
    executable, subcommand, neutral_options, arguments = invocation

    def run(folder: pathlib.Path) -> dict[str, Any]:
        """Return the contents of result.json."""
        words = [executable, *subcommand, *neutral_options, *arguments]
        command = [filled(word, {"out": folder}) for word in words]
        before_s = _processor_s_of_children()
        done = study.attempt(*command)
        processor_s = _processor_s_of_children() - before_s
        output = folder / "output.txt"
        output.write_text(done.stdout + done.stderr, encoding="utf-8")

        if done.returncode == WRONG_USAGE:
            raise Refused(program.cause(done))
        succeeded = done.returncode == 0
        diverged = done.returncode == FAILED and has_diverged(folder)
        if not succeeded and not diverged:
            raise Failure(f"{program.cause(done)}: the run's output is in {output}")
        return {"command": command, "ok": succeeded, "processor_s": processor_s}

    # The key lacks the path of the study's folder, so that the folder can be moved.
    key = [str(part).replace(str(study.out), "") for part in identity([*subcommand, *arguments])]
    result, folder = study.cached(key, run, subfolder)
    return Stored(folder, diverged=not result["ok"], processor_s=result["processor_s"])
