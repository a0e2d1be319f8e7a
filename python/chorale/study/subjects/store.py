"""Runs each command of a study once, and keeps its files in a folder of its own.

The folder's name is a hash of the program and of the command's words. Its inputs.json has a
fingerprint of each file that the command has read. If one of those has changed, the command runs
again in a further folder. Installed packages are not tracked. Large groups of files, and files over
16 MiB, are compared by size and modification time.
"""

from __future__ import annotations

import functools
import itertools
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
import weakref
from typing import Any, Callable, NamedTuple, Sequence, Set, Tuple

from chorale._common import inputs, program
from chorale._common.errors import FAILED, WRONG_USAGE, Failure, Refused
from chorale.lab import tables
from chorale.lab.experiment import Experiment
from chorale.results.runs import RELEASE

from ..grid.placeholders import filled
from .simulations import SUBCOMMAND, Simulations

# The subfolders of a study's folder.
RUNS = "runs"
PROBES = "probes"
PLANS = "plans"

INPUTS_FILE = "inputs.json"
# A run's result.json names the release that has made it. That is also part of its folder's name,
# because --program may be a script whose checksum stays the same after an upgrade.
RULES_KEY = "rules"
OUTPUT_FILE = "output.txt"
IN_STUDY = "{study}"  # stands for the study's folder in keys and paths, so that it can be moved

Computed = Tuple[Any, Set[str]]  # a value for JSON, and the paths that were read for it


class RunFailed(Failure):
    """A command has failed, although its options were right and it has not diverged."""


class Invocation(NamedTuple):
    """A command in four parts. In each word, {out} stands for the run's folder."""

    executable: str  # not part of the key
    subcommand: Sequence[str]
    # These are not part of the key. An option that changes the result belongs in `arguments`,
    # because the study would otherwise reuse the run with another value of it.
    neutral_options: Sequence[str]
    arguments: Sequence[str]
    # A script may read the files in its `arguments` without logging them, and may read its outputs.
    is_script: bool = False

    @property
    def key(self) -> list[str]:
        return [*self.subcommand, *self.arguments]


class Stored(NamedTuple):
    """A finished command."""

    folder: pathlib.Path
    diverged: bool
    # This includes all commands that ended meanwhile. So it is right only for a command that ran
    # alone, as the probes in a subject's constructor do.
    processor_s: float

    def output(self) -> str:
        """Return what the command has printed."""
        return (self.folder / OUTPUT_FILE).read_text(encoding="utf-8")


def _inputs_of_script(logged: set[str], began_ns: int) -> set[str]:
    """Leave out what the script has written and read again, such as its best checkpoint."""

    def is_output(path: str) -> bool:
        return not path.endswith(".py") and inputs.modified_ns(path) >= began_ns

    return {path for path in logged if os.path.exists(path) and not is_output(path)}


class Store:
    """The results in a study's folder. Several threads may call its methods."""

    def __init__(self, study: Experiment) -> None:
        self.study = study
        self._fingerprints: dict[str, str] = {}  # of each input when this process first met it
        self._simulations = Simulations()
        self._inflated = tempfile.mkdtemp(prefix="chorale-inflated-")
        weakref.finalize(self, shutil.rmtree, self._inflated, ignore_errors=True)

    @functools.cached_property
    def keys_of_train(self) -> set[str]:
        """The keys of all options of `chorale train`."""
        described = json.loads(self.study.output(self.study.program, "train", "--help=json"))
        return {option["key"] for option in described["options"]}

    def attempt(
        self, words: Sequence[str], inflated: str = ""
    ) -> tuple[subprocess.CompletedProcess[str], set[str]]:
        """Run a command. Return its end, and the paths that it has read.

        Commands share their gzipped data files in the folder `inflated`.
        """
        if list(words[1 : 1 + len(SUBCOMMAND)]) == SUBCOMMAND:
            run = functools.partial(self.study._attempt_by, self._simulations.run, words)
            return inputs.logged(run)
        # The variable would change a training's times, but neither its key nor its plan.
        attempt = functools.partial(self.study.attempt, *words, CHORALE_CONNECTIONS="")
        return inputs.logged(lambda variables: attempt(**variables, CHORALE_INFLATED=inflated))

    def _processor_s_of_commands(self) -> float:
        times = os.times()
        return times.children_user + times.children_system + self._simulations.processor_s

    def _fingerprint(self, path: str) -> str:
        """All runs of one table must have read the same contents."""
        now = inputs.fingerprint(path)
        if self._fingerprints.setdefault(path, now) != now:
            raise Failure(
                f"{path} has changed during the study: run the same command again, "
                "which repeats the runs that have read it"
            )
        return now

    def _first_fingerprint(self, path: str) -> str:
        """A group of many files is examined again only after a run has read it."""
        if inputs.is_group(path) and path in self._fingerprints:
            return self._fingerprints[path]
        return self._fingerprint(path)

    def _portable(self, text: str) -> str:
        return text.replace(str(self.study.out), IN_STUDY)

    def _inputs_of(self, folder: pathlib.Path) -> dict[str, str]:
        """Return the recorded fingerprint of each path."""
        recorded = json.loads((folder / INPUTS_FILE).read_text(encoding="utf-8"))
        out = str(self.study.out)
        return {path.replace(IN_STUDY, out): value for path, value in recorded.items()}

    def _is_current(self, folder: pathlib.Path) -> bool:
        recorded = self._inputs_of(folder)
        return all(self._first_fingerprint(path) == value for path, value in recorded.items())

    def remember(
        self, key: Sequence[object], compute: Callable[[pathlib.Path], Computed], shelf: str
    ) -> tuple[Any, pathlib.Path]:
        """Like Experiment.cached(), but a value counts only while its inputs are unchanged."""

        def compute_and_record(folder: pathlib.Path) -> Any:
            value, paths = compute(folder)
            recorded = {
                self._portable(path): self._fingerprint(path)
                for path in sorted(paths)
                if folder not in pathlib.Path(path).parents
            }
            tables.write(folder / INPUTS_FILE, json.dumps(recorded, indent=2) + "\n")
            return value

        parts = [RELEASE, *(self._portable(str(part)) for part in key)]
        # The loop ends at the latest with a new folder, because its inputs are the current ones.
        for generation in itertools.count():
            value, folder = self.study.cached((parts, generation), compute_and_record, shelf)
            if self._is_current(folder):
                break
        return value, folder

    def _execute(
        self,
        invocation: Invocation,
        has_diverged: Callable[[pathlib.Path], bool],
        inflated: str,
        folder: pathlib.Path,
    ) -> Computed:
        """Return the contents of result.json, and the inputs."""
        words = [*invocation.subcommand, *invocation.neutral_options, *invocation.arguments]
        command = [invocation.executable, *(filled(word, {"out": folder}) for word in words)]
        named = inputs.named_files(invocation.arguments) if invocation.is_script else set()
        began_ns = time.time_ns()
        before_s = self._processor_s_of_commands()
        done, paths = self.attempt(command, inflated)
        processor_s = self._processor_s_of_commands() - before_s
        output = folder / OUTPUT_FILE
        tables.write(output, done.stdout + done.stderr)

        if done.returncode == WRONG_USAGE:
            raise Refused(program.cause(done))
        succeeded = done.returncode == 0
        diverged = done.returncode == FAILED and has_diverged(folder)
        if not succeeded and not diverged:
            raise RunFailed(f"{program.cause(done)}: the run's output is in {output}")
        result = {
            "command": command,
            "ok": succeeded,
            "processor_s": processor_s,
            RULES_KEY: RELEASE,
        }
        if invocation.is_script:
            return result, inputs.grouped(_inputs_of_script(paths, began_ns)) | named
        return result, paths | inputs.images_in(paths)

    def run(
        self, invocation: Invocation, has_diverged: Callable[[pathlib.Path], bool], shelf: str
    ) -> Stored:
        """Run a command, unless the study has its result. Raises Refused or Failure.

        `has_diverged` gets the folder of a command that has failed. A divergence counts as a
        result.
        """
        # The difference between two probes is the time of their steps, so they must start alike.
        inflated = "" if shelf == PROBES else self._inflated
        execute = functools.partial(self._execute, invocation, has_diverged, inflated)
        result, folder = self.remember(invocation.key, execute, shelf)
        return Stored(folder, diverged=not result["ok"], processor_s=result["processor_s"])
