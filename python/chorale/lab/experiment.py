"""The runner of experiments. An experiment is one file with one subclass of Experiment.

The runner parses your script's options, builds chorale if necessary, and measures each case. It
writes the results as CSV and as a Markdown table, and can resume after an interruption. To stop
with a one-line error message, raise Failure. examples/experiment.py is an example.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import hashlib
import inspect
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import threading
from typing import Any, Callable, Iterable, Iterator, Sequence, TypeVar

from chorale._common import inputs, machine, outputs
from chorale._common import program as commands
from chorale._common.errors import FAILED, SKIPPED, Failure
from chorale._places import EXPERIMENTS, INSTALLED, PACKAGE, PROGRAM, ROOT

from . import options, tables
from .options import Command, Option
from .tables import Row, Rows

Turn = TypeVar("Turn")

# These exit codes have the same meaning in a shell.
_NOT_EXECUTABLE = 126
_NOT_FOUND = 127
_INTERRUPTED = 130

_COMMIT_DIGITS = 7
DIRTY = "-dirty"  # This ends the name of a commit whose checkout has uncommitted changes.
_IDLE_LOAD = 0.5  # A higher load average causes a warning before times are measured.
_NO_EFFECT_ON_ROWS = ("record", "out", "program")  # These options do not prevent a resumption.


def alternate(rounds: int, *groups: Sequence[Turn]) -> Iterator[tuple[int, Turn]]:
    """Yield (round, variant) for each variant of each group, with the rounds counted from 1.

    Use this function to interleave the repetitions of variants that you compare. Each round rotates
    the order within every group by one, so that a drift in the machine's speed affects all variants
    alike.
    """
    for finished in range(rounds):
        for turns in groups:
            for index in range(len(turns)):
                yield finished + 1, turns[(index + finished) % len(turns)]


def digest(*parts: Any) -> str:
    """Return a short hash of the arguments' repr(), which is stable between releases."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]


def _without_empty_options(arguments: Sequence[str]) -> list[str]:
    """Drop each `--key=` before `--`, so that an empty value means the default."""
    words = list(arguments)
    end = words.index("--") if "--" in words else len(words)
    kept = [word for word in words[:end] if not re.fullmatch(r"--[\w-]+=", word)]
    return kept + words[end:]


def _with_plain_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


@contextlib.contextmanager
def _naming(path: pathlib.Path) -> Iterator[None]:
    """Add this path to an OSError that has none, such as that of a write to a full disk."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or str(path)
        raise


def _failure_of(error: OSError) -> Failure:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        place = f"{error.filename}: " if error.filename else ""
        return Failure(f"{place}{error.strerror}: free some space; the same command resumes")
    return Failure(str(error))


def _build_program() -> None:
    """Build this checkout, or exit. The script prints its progress and its errors."""
    if commands.run_on_terminal([EXPERIMENTS / "setup.sh"]) != 0:
        sys.exit(FAILED)


class Experiment:
    """The base class of an experiment script.

    A subclass defines measure() and table(), and usually also `options` and cases(). The script
    then calls the subclass's main(). The docstring of the script's file becomes the text of --help,
    and the values of its options are in `self.args`.
    """

    # ---- what a subclass sets ----

    name = ""  # the script's name in messages; the default is the file's name
    options: Sequence[Option] = ()  # the script's command-line options
    arguments = ""  # the usage of arguments other than options, which are in args.words
    timed = True  # whether results depend on the load of the machine, which is then checked
    folder = ""  # the output folder below results/; the default is the file's name
    rows_file = "runs.csv"
    table_file = "table.md"
    patience_s = 86400  # the time limit of one command, in seconds

    # Define this method to measure one case of `cases()`, which it gets as keyword arguments. It
    # returns the results as one row of the CSV file (a dictionary), or as several rows.
    measure: Callable[..., Row | Iterable[Row]]
    # This static method returns Markdown that depends on nothing but the rows.
    table: Callable[[Rows], str]

    def prepare(self) -> None:
        """Override this to check combinations of options, and to set up before measuring."""

    def cases(self) -> Iterable[Row]:
        """Override this to yield the keyword arguments of each call of measure().

        The arguments also become columns of the rows that measure() returns.
        """
        return [{}]

    def place(self) -> pathlib.Path:
        """Return the output folder. The constructor calls this before `out` and `log` exist."""
        if self.args.out:
            return pathlib.Path(self.args.out)
        if INSTALLED:
            return self._default_folder()
        return ROOT / self._default_folder()

    def claim(self) -> None:
        """Override this to raise Failure if the output folder must not be overwritten.

        The runner calls this method before it writes anything into the folder `self.out`. By
        default, it rejects a folder in which this experiment has not run, if that has a file with
        the name of the rows or the table.
        """
        has_run_here = (self.out / f"{self.path.stem}.log").exists()
        if not has_run_here:
            outputs.check_folder(self.out, self._output_names(), self.name)

    def write_rows(self, rows: Rows) -> None:
        """Store the rows in the output folder. The file of an earlier measurement is renamed."""
        outputs.write_measured(self.out / self.rows_file, tables.to_csv(rows))

    def show(self, rows: Rows, table: str) -> None:
        """Print the finished table. Override this to print something else."""
        print(table, end="", flush=True)

    def finish(self, rows: Rows) -> None:
        """Override this to draw figures, or to raise Failure if a result is wrong."""

    # ---- what a subclass calls ----

    def note(self, text: str) -> None:
        """Print one line on stderr, with a single write, because threads may call this."""
        print(f"{self.command.name}: {text}\n", end="", file=sys.stderr, flush=True)

    def attempt(self, *words: Any, **variables: Any) -> subprocess.CompletedProcess[str]:
        """Run and log a command that may fail, and return its CompletedProcess.

        Keyword arguments become environment variables. A command that cannot start gets the exit
        code 126 or 127, and one that runs for longer than `patience_s` seconds gets 124.
        """
        return self._attempt_by(commands.run, words, variables)

    def _attempt_by(
        self,
        run: Callable[..., subprocess.CompletedProcess[str]],
        words: Sequence[Any],
        variables: dict[str, Any],
    ) -> subprocess.CompletedProcess[str]:
        """Like attempt(), with a replacement for commands.run(). A study's Store has one."""
        command = [str(word) for word in words]
        environment = self._environment(variables)
        try:
            done = run(command, environment=environment, timeout_s=self.patience_s)
        except OSError as error:
            code = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE
            message = f"{command[0]}: {error.strerror}\n"
            done = subprocess.CompletedProcess(command, code, stdout="", stderr=message)
        done.stdout = _with_plain_newlines(done.stdout)
        done.stderr = _with_plain_newlines(done.stderr)
        with open(self.log, "a", encoding="utf-8") as log:
            log.write(f"+ {shlex.join(command)}\n{done.stderr}")
        return done

    def output(self, *words: Any, **variables: Any) -> str:
        """Run a command like attempt(), and return its standard output.

        If the command fails, the experiment fails. If the command exits with 77, which means that
        it was skipped, the experiment exits with 77 too.
        """
        done = self.attempt(*words, **variables)
        if done.returncode == 0:
            return done.stdout
        if done.returncode == commands.TIMED_OUT:
            cause = f"no end within {self.patience_s} s"
        else:
            cause = commands.cause(done)
        code = SKIPPED if done.returncode == SKIPPED else FAILED
        raise Failure(f"{cause}: the command is at the end of {self.log}", code)

    def chorale(self, *words: Any) -> Any:
        """Run chorale with these arguments and --json, and return the parsed output."""
        return json.loads(self.output(self.program, *words, "--json"))

    def python(self, *modules: str) -> str:
        """Return the path of a Python interpreter that has these modules.

        The interpreter is the one that --python or the variable PYTHON names, or else the first
        suitable python3 on PATH.
        """
        named = self.args.get("python") or os.environ.get("PYTHON", "")
        done = self.attempt(EXPERIMENTS / "python.sh", *modules, PYTHON=named)
        found = done.stdout.strip()
        if done.returncode != 0:
            raise Failure(f"{found} lacks {' or '.join(modules)}: install that, or set PYTHON")
        return named or found

    def cached(
        self, key: Any, compute: Callable[[pathlib.Path], Any], shelf: str = "runs"
    ) -> tuple[Any, pathlib.Path]:
        """Call `compute(folder)` or reuse its result, and return the result and the folder.

        `compute` runs once for each `key` and each build of chorale, and its result must be
        serializable as JSON. `compute` gets an empty folder for its files, inside OUT/SHELF, where
        OUT is the experiment's output folder and SHELF is the argument `shelf`. Several threads may
        call this method.

        The repr() of `key` must include everything that the result depends on, apart from chorale
        itself. Otherwise an outdated result is returned after such an input has changed.
        """
        folder = self.out / shelf / digest(self.build, key)
        result = folder / "result.json"
        with self.locks.setdefault(folder, threading.Lock()):
            if not result.exists():
                shutil.rmtree(folder, ignore_errors=True)
                folder.mkdir(parents=True, exist_ok=True)
                tables.write(result, json.dumps(compute(folder)))
        return json.loads(result.read_text(encoding="utf-8")), folder

    @functools.cached_property
    def commit(self) -> str:
        """The program's commit. It is marked if the checkout's code has uncommitted changes."""
        commit = self._commit_of_program()
        if not INSTALLED and self._has_uncommitted_code():
            return commit + DIRTY
        return commit

    def _environment(self, variables: dict[str, Any]) -> dict[str, str]:
        """Return a command's environment, in which Python finds this package and this library."""
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
        if not INSTALLED:
            folders = [str(PACKAGE.parent)]
            if os.environ.get("PYTHONPATH"):
                folders.append(os.environ["PYTHONPATH"])
            environment["PYTHONPATH"] = os.pathsep.join(folders)
            environment["CHORALE_LIBRARY"] = str(self.program.with_name("libchorale.so.0"))
        for name, value in variables.items():
            environment[name] = str(value)
        return environment

    def _commit_of_program(self) -> str:
        # The exit code does not matter, because doctor also reports on a host with a fault.
        done = self.attempt(self.program, "doctor", "--local", "--json")
        try:
            commit = json.loads(done.stdout).get("commit")
        except ValueError:
            commit = None
        return commit[:_COMMIT_DIGITS] if commit else "unknown"

    def _has_uncommitted_code(self) -> bool:
        code = [".", ":!*.md", ":!*.png", ":!experiments/recorded"]
        done = self.attempt("git", "-C", ROOT, "diff", "--quiet", "HEAD", "--", *code)
        return done.returncode == 1  # Other codes mean that git itself has failed.

    # ---- the runner ----

    def __init__(self, arguments: Sequence[str]) -> None:
        self.path = self.source()
        self.name = self.name or self.path.name
        self.typed = _without_empty_options(arguments)
        self.locks: dict[pathlib.Path, threading.Lock] = {}  # one for each folder of cached()
        self._cached_cases: list[pathlib.Path] = []  # the folders of measure_all()
        self.command: Command = self._command_line()

        # Only the program reads values with units or ranges. So a first pass finds the program,
        # and a second one reads all values.
        resolved = self._with_plugins(self.typed)
        self.args = self.command.parse(resolved, lenient=True)
        self.program = self.find_program()
        # This hash is part of every key of cached(), so another program reuses no result.
        self.build = hashlib.sha256(self.program.read_bytes()).hexdigest()
        options.use_program(str(self.program))
        self.args = self.command.parse(resolved)

        self.out = self.place().resolve()
        self.out.mkdir(parents=True, exist_ok=True)
        self.claim()
        self.log = self.out / f"{self.path.stem}.log"
        self.log.touch()

    def _default_folder(self) -> pathlib.Path:
        return pathlib.Path("results", self.folder or self.path.stem)

    def _output_names(self) -> list[str]:
        return [self.rows_file, self.table_file]

    def _shared_options(self) -> list[Option]:
        out_help = f"folder for the rows and the table (default {self._default_folder()})"
        program_help = "path of the chorale program (default: build it in the checkout)"
        return [Option("out", None, out_help), Option("program", None, program_help)]

    def _command_line(self) -> Command:
        """Return the parser. An option of the subclass replaces a shared one with the same key."""
        own_keys = {option.key for option in self.options}
        added = [option for option in self._shared_options() if option.key not in own_keys]
        synopsis = f"usage: {self.name} [options] {self.arguments}".strip()
        description = sys.modules[self.__module__].__doc__
        return Command(
            self.name,
            f"{synopsis}\n{description}",
            [*self.options, *added],
            words=bool(self.arguments),
            advise=self._advice,
            missing=self._missing,
        )

    def _with_plugins(self, arguments: list[str]) -> list[str]:
        """Return the arguments with the names of the plug-ins in place of their files."""
        return arguments

    def _advice(self, _key: str) -> str | None:
        """Return the fix for an unknown option, if the script knows one."""
        return None

    def _missing(self, _keys: set[str]) -> list[str]:
        """Return a message for each thing that a command line with these keys lacks."""
        return []

    def find_program(self) -> pathlib.Path:
        """Return the path of the chorale program to run.

        The path is that of --program or CHORALE_PROGRAM. Without either, a source checkout builds
        its own program.
        """
        named = self.args.program or os.environ.get("CHORALE_PROGRAM")
        if not named and not INSTALLED:
            _build_program()
        wanted = named or PROGRAM
        path = pathlib.Path(wanted)
        if path.is_file() and os.access(path, os.X_OK):
            return path.resolve()
        on_path = shutil.which(wanted)
        if on_path:
            return pathlib.Path(on_path).resolve()
        self.command.refuse(
            f"{path}: no such program: build it with experiments/setup.sh, or leave --program out"
        )

    def measure_one(self, case: Row, _folder: pathlib.Path) -> Rows:
        """Call measure() for one case, and add the case's arguments to each row as columns."""
        measured = self.measure(**case)
        rows = [measured] if isinstance(measured, dict) else measured
        completed = []
        for row in rows:
            missing = {key: value for key, value in case.items() if key not in row}
            completed.append({**missing, **row})
        return completed

    def measure_all(self) -> Rows:
        """Measure all cases, and return their rows.

        Finished cases are cached until their rows are stored, so that an interrupted experiment
        resumes when you run the same command again. It starts anew after an edit of the experiment
        or of a module of yours that it imports, and a timed one also on another kind of machine.
        """
        cases = list(self.cases())
        cache = f"unfinished-{self.path.stem}"
        code = [inputs.fingerprint(path) for path in (str(self.path), *inputs.imported_files())]
        hardware = machine.describe() if self.timed else ""
        settings = {key: value for key, value in self.args.items() if key not in _NO_EFFECT_ON_ROWS}
        rows: Rows = []
        for number, case in enumerate(cases, 1):
            if case:
                described = ", ".join(f"{key}={value}" for key, value in case.items())
                self.note(f"{number} of {len(cases)}: {described}")
            cache_key = (code, hardware, settings, self.args.words, number, case)
            measured, folder = self.cached(
                cache_key, functools.partial(self.measure_one, case), cache
            )
            self._cached_cases.append(folder)
            rows += measured
        return rows

    def _forget_cases(self) -> None:
        """An interrupted command with other options keeps its own cases."""
        for folder in self._cached_cases:
            shutil.rmtree(folder, ignore_errors=True)
            with contextlib.suppress(OSError):
                folder.parent.rmdir()

    def run(self) -> None:
        """Measure, then write and show the results."""
        self.prepare()
        self._measure_and_show()
        self.note(f"the rows are in {self.out / self.rows_file}")

    def _measure_and_show(self) -> Rows:
        if self.timed:
            self._warn_of_load()

        # The table must see exactly the values that it will later read from a recorded file.
        measured = self.measure_all()
        rows = tables.from_csv(tables.to_csv(measured))
        if not rows:
            raise Failure("nothing was measured: see --help")
        self.write_rows(measured)
        self._forget_cases()
        table = self.table(rows)
        outputs.write(self.out / self.table_file, table)

        self.show(rows, table)
        self.finish(rows)
        return rows

    def _warn_of_load(self) -> None:
        load = os.getloadavg()[0]
        if load > _IDLE_LOAD:
            self.note(
                f"the load is {load:.2f} before the first run: other programs may distort times"
            )

    @classmethod
    def source(cls) -> pathlib.Path:
        """Return the file that defines the subclass."""
        return pathlib.Path(inspect.getfile(cls)).resolve()

    @classmethod
    def main(cls) -> None:
        """Run the experiment with the process's arguments.

        The exit code is 1 after a failure, 2 for wrong usage, and 130 after Ctrl-C. Code 77 means
        that the experiment was skipped, because this machine lacks something that it needs.
        """
        try:
            experiment = cls(sys.argv[1:])
            with _naming(experiment.out):
                experiment.run()
            return
        except Failure as error:
            failure = error
        except OSError as error:
            failure = _failure_of(error)
        except KeyboardInterrupt:
            failure = Failure("interrupted: the same command resumes", _INTERRUPTED)
        print(f"{cls.name or cls.source().name}: {failure}", file=sys.stderr)
        sys.exit(failure.code)
