"""Runs each command of a study once, and keeps its files in a folder of its own.

The folder's name is a hash of the program and of the command's words. Its inputs.json has a
fingerprint of each file that the command has read. If one of those has changed, the command runs
again in a further folder.
"""

from __future__ import annotations

import csv
import functools
import itertools
import json
import os
import pathlib
import subprocess
import time
from typing import Any, Callable, NamedTuple, Sequence, Set, Tuple

from chorale._common import inputs, program
from chorale._common.errors import FAILED, WRONG_USAGE, Failure, Refused
from chorale.lab import tables
from chorale.lab.experiment import Experiment
from chorale.lab.former_wires import FormerWires
from chorale.results.training import scored_models, traces

from ..grid.options import RELEASED
from ..grid.placeholders import filled
from . import released
from .runs import KeyValues
from .simulations import SUBCOMMAND, Simulations

# The subfolders of a study's folder.
RUNS = "runs"
PROBES = "probes"
PLANS = "plans"

INPUTS_FILE = "inputs.json"
RESULT_FILE = "result.json"
# In that file, this key has the version that made the run. Releases up to 0.5.0 lack it.
RULES_KEY = "rules"
RULES = "0.9.0"
SERIAL_RULES = ("0.6.0", "0.7.0")  # Their simulator exchanged only one bucket at a time.
# Up to 0.8.0, the default image size and augmentation did not depend on the images.
FORMER_DATA_RULES = "--data-rules=4"
EQUAL_RULES = (*SERIAL_RULES, "0.8.0")  # These trained as today, but for some methods' defaults.
ROWS_FILE = "simulated.csv"  # of a script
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
    # These restore defaults of earlier releases. So the runs of those are found without them.
    former_options: Sequence[str] = ()

    @property
    def key(self) -> list[str]:
        return [*self.subcommand, *self.former_options, *self.arguments]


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


def _result_in(folder: pathlib.Path) -> Any:
    return json.loads((folder / RESULT_FILE).read_text(encoding="utf-8"))


def is_of_release(folder: pathlib.Path) -> bool:
    """True for a finished command that release 0.4.0 or 0.5.0 has run."""
    return RULES_KEY not in _result_in(folder)


def _finished(study_folder: pathlib.Path) -> list[pathlib.Path]:
    results = [*study_folder.glob(f"{RUNS}/*/{RESULT_FILE}")]
    results += study_folder.glob(f"{PROBES}/*/{RESULT_FILE}")
    return [path.parent for path in results]


def runs_of_releases(study_folder: pathlib.Path) -> list[pathlib.Path]:
    """Return the folders of those finished commands that release 0.4.0 or 0.5.0 has run."""
    return [folder for folder in _finished(study_folder) if is_of_release(folder)]


def _runs_with_rules(study_folder: pathlib.Path, rules: Sequence[str]) -> list[pathlib.Path]:
    folders = _finished(study_folder)
    return [folder for folder in folders if _result_in(folder).get(RULES_KEY) in rules]


def began_earlier(study_folder: pathlib.Path) -> bool:
    """True if a release up to 0.8.0 has finished a command here."""
    return bool(runs_of_releases(study_folder) or _runs_with_rules(study_folder, EQUAL_RULES))


def _scores_own_models(folder: pathlib.Path) -> bool:
    """Up to 0.8.0, a script logged the values of its workers' own models by default."""
    if not (folder / ROWS_FILE).exists():
        return False
    with open(folder / ROWS_FILE, newline="", encoding="utf-8") as file:
        fields = [field for row in csv.DictReader(file) for field in row.items()]
    models = {model for column, model in fields if column.startswith(traces.MODEL_OF)}
    return not models <= {"", scored_models.AVERAGE, scored_models.SHARED}


def _inputs_of_script(logged: set[str], began_ns: int) -> set[str]:
    """Leave out what the script has written and read again, such as its best checkpoint."""

    def is_output(path: str) -> bool:
        return not path.endswith(".py") and inputs.modified_ns(path) >= began_ns

    return {path for path in logged if os.path.exists(path) and not is_output(path)}


def has_inputs(folder: pathlib.Path) -> bool:
    """False for a finished command of release 0.4.0."""
    return (folder / INPUTS_FILE).exists()


class Store:
    """The results in a study's folder. Several threads may call its methods."""

    def __init__(self, study: Experiment, defaults: str | None) -> None:
        """With `defaults`, trainings and simulations give the results of that release."""
        self.study = study
        self.defaults = defaults
        self.as_released = defaults == RELEASED
        self.wires = FormerWires(defaults, lambda words: study.attempt(study.program, *words))
        self._released_runs = released.ReleasedRuns(
            study.out, runs_of_releases(study.out), self.wires
        )
        equal_runs = _runs_with_rules(study.out, EQUAL_RULES)
        self._equal_runs = released.ReleasedRuns(study.out, equal_runs, None)
        if equal_runs:
            study.note(
                "this study reuses runs of an earlier release, and keeps that release's defaults: "
                "another --out starts anew"
            )
        # New runs must be timed like those of the earlier release.
        self._is_serial = bool(defaults or _runs_with_rules(study.out, SERIAL_RULES))
        self._began_earlier = bool(defaults) or began_earlier(study.out)
        self._unrecorded: set[str] = set()  # inputs that the releases' runs have not listed
        self._fingerprints: dict[str, str] = {}  # of each input when this process first met it
        self._modified_ns = functools.lru_cache(maxsize=None)(inputs.modified_ns)
        self._simulations = Simulations()

    @functools.cached_property
    def keys_of_train(self) -> set[str]:
        """The keys of all options of `chorale train`."""
        described = json.loads(self.study.output(self.study.program, "train", "--help=json"))
        return {option["key"] for option in described["options"]}

    @property
    def program_is_old(self) -> bool:
        """True if --program names one of release 0.4.0."""
        return "tiny-buckets" not in self.keys_of_train

    def under_rules(self, options: KeyValues) -> KeyValues:
        """Return the options of a training or a simulation, as the study's rules need them."""
        if self.defaults and "reduce-on" in self.keys_of_train:  # --program may be a release's.
            options = released.with_former_times(options)
        if options.get("wire"):
            options = {**options, "wire": self.wires.today(options["wire"])}
        if self.as_released and not self.program_is_old:
            return released.with_former_reports(options)
        return options

    def with_data_rules(self, words: Sequence[str]) -> list[str]:
        """Return the words of a training that treats its images as the study's earlier ones did."""
        has_rules = any(word.startswith("--data-rules") for word in words)
        return [*words, FORMER_DATA_RULES] if self._began_earlier and not has_rules else [*words]

    def attempt(self, words: Sequence[str]) -> tuple[subprocess.CompletedProcess[str], set[str]]:
        """Run a command. Return its end, and the paths that it has read."""
        timing = {"CHORALE_SIM_SERIAL": int(self._is_serial)}
        if list(words[1 : 1 + len(SUBCOMMAND)]) == SUBCOMMAND:
            run = functools.partial(self.study._attempt_by, self._simulations.run, words)
            done, paths = inputs.logged(lambda variables: run({**variables, **timing}))
        else:
            # The variable would change a training's times, but neither its key nor its plan.
            attempt = functools.partial(self.study.attempt, *words, CHORALE_CONNECTIONS="")
            done, paths = inputs.logged(lambda variables: attempt(**variables, **timing))
        if self.program_is_old:
            paths = inputs.named_files(words[1:])
        return done, paths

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

    def _released_run(self, key: Sequence[str]) -> pathlib.Path | None:
        """Return the folder of a release's run of this command, unless an input has changed."""
        if any(word.startswith("--eval-images") for word in key):
            return None  # The releases tested the first images, and not an even sample.
        without_rules = [word for word in key if word != FORMER_DATA_RULES]
        for runs in self._released_runs, self._equal_runs:
            folder = runs.find(key) or runs.find(without_rules)
            if not folder or _scores_own_models(folder):
                continue
            if self._has_former_inputs(folder) and self._is_newest(folder, key):
                return folder
        return None

    def _is_newest(self, folder: pathlib.Path, key: Sequence[str]) -> bool:
        """True if a release's run is younger than the inputs of which it has no fingerprint."""
        if has_inputs(folder):
            recorded = set(self._inputs_of(folder))
            known = set(map(os.path.abspath, recorded))
            unrecorded = (self._unrecorded - known) | inputs.images_in(recorded)
        else:
            unrecorded = self._unrecorded | inputs.named_paths(key)
        finished_ns = (folder / RESULT_FILE).stat().st_mtime_ns
        of_user = [path for path in unrecorded if IN_STUDY not in self._portable(path)]
        return all(self._modified_ns(path) <= finished_ns for path in of_user)

    def find_inputs(self, probe: Invocation, has_diverged: Callable[[pathlib.Path], bool]) -> None:
        """Learn from a new probe which files a script reads, if an earlier release has run it."""
        if self._released_runs.folders or self._equal_runs.folders:
            _, folder = self._run_today(probe, has_diverged, PROBES)
            read = map(os.path.abspath, self._inputs_of(folder))
            self._unrecorded.update(path for path in read if not released.is_bundled(path))

    def _has_former_inputs(self, folder: pathlib.Path) -> bool:
        if not has_inputs(folder):
            return True
        had_layers = not is_of_release(folder)
        return all(
            self._fingerprint(released.former_input(path, had_layers)) == value
            for path, value in self._inputs_of(folder).items()
        )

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

        parts = [self._portable(str(part)) for part in key]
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
        folder: pathlib.Path,
    ) -> Computed:
        """Return the contents of result.json, and the inputs."""
        words = [*invocation.subcommand, *invocation.neutral_options]
        words += [*invocation.former_options, *invocation.arguments]
        command = [invocation.executable, *(filled(word, {"out": folder}) for word in words)]
        named = inputs.named_files(invocation.arguments) if invocation.is_script else set()
        began_ns = time.time_ns()
        before_s = self._processor_s_of_commands()
        done, paths = self.attempt(command)
        processor_s = self._processor_s_of_commands() - before_s
        output = folder / OUTPUT_FILE
        tables.write(output, done.stdout + done.stderr)

        if done.returncode == WRONG_USAGE:
            raise Refused(program.cause(done))
        succeeded = done.returncode == 0
        diverged = done.returncode == FAILED and has_diverged(folder)
        if not succeeded and not diverged:
            raise RunFailed(f"{program.cause(done)}: the run's output is in {output}")
        result = {"command": command, "ok": succeeded, "processor_s": processor_s, RULES_KEY: RULES}
        if invocation.is_script:
            return result, inputs.grouped(_inputs_of_script(paths, began_ns)) | named
        return result, paths | inputs.images_in(paths)

    def _run_today(
        self, invocation: Invocation, has_diverged: Callable[[pathlib.Path], bool], shelf: str
    ) -> tuple[Any, pathlib.Path]:
        execute = functools.partial(self._execute, invocation, has_diverged)
        return self.remember(invocation.key, execute, shelf)

    def run(
        self, invocation: Invocation, has_diverged: Callable[[pathlib.Path], bool], shelf: str
    ) -> Stored:
        """Run a command, unless the study has its result. Raises Refused or Failure.

        `has_diverged` gets the folder of a command that has failed. A divergence counts as a
        result.
        """
        folder = self._released_run([*invocation.subcommand, *invocation.arguments])
        if folder:
            result = _result_in(folder)
        else:
            result, folder = self._run_today(invocation, has_diverged, shelf)
        return Stored(folder, diverged=not result["ok"], processor_s=result["processor_s"])
