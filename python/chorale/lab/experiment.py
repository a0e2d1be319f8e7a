"""The runner of experiments. An experiment is one file with one subclass of Experiment; docs/testing.md has an example.

The runner parses the options, builds the program, measures each case, resumes after an interruption, and writes the rows and
their table. An experiment raises Failure for anything that the user must mend.
"""

from __future__ import annotations

import ctypes
import functools
import hashlib
import inspect
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from typing import Any, Callable, Iterable, Iterator, Sequence, TypeVar

from chorale._common.errors import SKIPPED, Failure
from chorale._places import EXPERIMENTS, INSTALLED, PACKAGE, PROGRAM, ROOT

from . import machine, options, pages, recorded, tables
from .options import FLAG, Option
from .tables import Row, Rows

Turn = TypeVar("Turn")
PR_SET_PDEATHSIG = 1
END_WITH_PARENT = functools.partial(ctypes.CDLL(None).prctl, PR_SET_PDEATHSIG, int(signal.SIGTERM))


def alternate(rounds: int, *groups: Sequence[Turn]) -> Iterator[tuple[int, Turn]]:
    """Yield (round, turn) for each turn of each group. Each round starts every group one turn later, which cancels drift."""
    for done in range(rounds):
        for turns in groups:
            yield from (
                (done + 1, turns[(index + done) % len(turns)]) for index in range(len(turns))
            )


def digest(*parts: Any) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]


class Experiment:
    """The file's docstring is the help. A subclass defines measure() and table(), and usually options and cases()."""

    name = ""  # in messages; the default is the file's name
    options: Sequence[Option] = ()
    recordable = True
    arguments = ""  # the usage of arguments other than options, which are in args.words
    kind = "Measured"  # or Emulated, or Simulated
    timed = True  # The results depend on the load of the machine.
    folder = ""  # below results/; the default is the file's name
    page = recorded.RESULTS  # It has the experiment's section.
    rows_file, table_file = "runs.csv", "table.md"
    pictures: dict[
        str, str
    ] = {}  # --record copies each picture of the output folder to this path in the checkout
    patience_s = 86400  # the time limit of one command

    def prepare(self) -> None:
        """Check what single options cannot, and set up."""

    def cases(self) -> Iterable[Row]:
        """Yield the keyword arguments of each measurement. They also become columns of its rows."""
        return [{}]

    measure: Callable[..., Row | Iterable[Row]]  # It takes a case, and returns one row or several.
    table: Callable[
        [Rows], str
    ]  # This static method returns Markdown that depends on nothing but the rows.

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        """Return lines of the README's table: comparison, result and limits."""
        return []

    @staticmethod
    def details(rows: Rows) -> dict[str, str]:
        """Return further tables. The one for the key PART becomes the section NAME-PART of the same page."""
        return {}

    def place(self) -> pathlib.Path:
        """Return the output folder."""
        return pathlib.Path(
            self.args.out
            or pathlib.Path("" if INSTALLED else ROOT, "results", self.folder or self.path.stem)
        )

    def show(self, rows: Rows, table: str) -> None:
        print(table, end="", flush=True)

    def finish(self, rows: Rows) -> None:
        """Draw pictures. Raise Failure if the rows must not be recorded."""

    # ---- for subclasses ----

    def note(self, text: str) -> None:
        print(f"{self.command.name}: {text}", file=sys.stderr, flush=True)

    def attempt(self, *words: Any, **variables: Any) -> subprocess.CompletedProcess[str]:
        """Run a command with these environment variables, and log it. Python commands find this package and this library."""
        command = list(map(str, words))
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
        if not INSTALLED:
            path = os.pathsep.join(
                filter(None, [str(PACKAGE.parent), os.environ.get("PYTHONPATH")])
            )
            environment.update(
                PYTHONPATH=path, CHORALE_LIBRARY=str(self.program.with_name("libchorale.so.0"))
            )
        environment.update((key, str(value)) for key, value in variables.items())
        done = subprocess.run(
            ["timeout", "--foreground", "--kill-after=10", str(self.patience_s), *command],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
            preexec_fn=END_WITH_PARENT,
        )
        with open(self.log, "a", encoding="utf-8") as log:
            log.write(f"+ {shlex.join(command)}\n{done.stderr}")
        return done

    def output(self, *words: Any, **variables: Any) -> str:
        """Return the output of a command that must succeed."""
        done = self.attempt(*words, **variables)
        if done.returncode != 0:
            why = (
                f"no end within {self.patience_s} s"
                if done.returncode == 124
                else done.stderr.strip().rpartition("\n")[2]
            )
            raise Failure(
                f"{why or f'exit code {done.returncode}'}: the command is at the end of {self.log}",
                *[SKIPPED] * (done.returncode == SKIPPED),
            )
        return done.stdout

    def chorale(self, *words: Any) -> Any:
        """Return the JSON of one of the program's commands."""
        return json.loads(self.output(self.program, *words, "--json"))

    def python(self, *modules: str) -> str:
        """Return the interpreter of --python or PYTHON, or else the first one that has these modules."""
        named = self.args.get("python") or os.environ.get("PYTHON", "")
        done = self.attempt(EXPERIMENTS / "python.sh", *modules, PYTHON=named)
        if done.returncode != 0:
            raise Failure(
                f"{done.stdout.strip()} lacks {' or '.join(modules)}: install that, or set PYTHON"
            )
        return named or done.stdout.strip()

    def cached(
        self, key: Any, compute: Callable[[pathlib.Path], Any], shelf: str = "runs"
    ) -> tuple[Any, pathlib.Path]:
        """Return compute(folder) and its new folder, or the JSON value that it gave earlier for this key and program.
        Several threads may call this."""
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
        found = re.search(
            r'"value": "[\d.]+, (\w{7})',
            self.attempt(self.program, "doctor", "--local", "--json").stdout,
        )
        code = ".", ":!*.md", ":!*.png", ":!experiments/recorded"
        dirty = (
            not INSTALLED
            and self.attempt("git", "-C", ROOT, "diff", "--quiet", "HEAD", "--", *code).returncode
            == 1
        )
        return (found[1] if found else "unknown") + "-dirty" * dirty

    @property
    def section(self) -> str:
        """The name of the recorded rows, and of their section in docs/results.md."""
        return self.path.stem.replace("_", "-")

    # ---- the runner ----

    def __init__(self, arguments: Sequence[str]) -> None:
        self.path, self.name = self.source(), self.name or self.source().name
        self.typed = [
            word
            for at, word in enumerate(arguments)
            if "--" in arguments[:at] or not re.fullmatch(r"--[\w-]+=", word)
        ]
        self.locks: dict[pathlib.Path, threading.Lock] = {}
        folder = pathlib.Path("results", self.folder or self.path.stem)
        shared = [
            Option("out", None, f"folder for the rows and the table (default {folder})"),
            Option("program", None, "chorale to run (default: builds build/release/chorale)"),
            Option(
                "record",
                None,
                "keep the rows in experiments/recorded, and write docs/results.md",
                FLAG,
            ),
        ]
        own = {option.key for option in self.options} | (set() if self.recordable else {"record"})
        usage = (
            f"usage: {self.name} [options] {self.arguments}".strip()
            + f"\n{sys.modules[self.__module__].__doc__}"
        )
        self.command = options.Command(
            self.name,
            usage,
            [*self.options, *(o for o in shared if o.key not in own)],
            words=bool(self.arguments),
            prefixes=True,
        )
        self.args = self.command.parse(self.typed, lenient=True)
        if INSTALLED and self.args.get("record") is True:
            self.command.refuse("--record writes into a checkout: leave it out")
        self.program = self.find_program()
        self.build = hashlib.sha256(self.program.read_bytes()).hexdigest()
        options.PROGRAM = str(self.program)  # It reads values with units and ranges.
        self.args = self.command.parse(self.typed)
        self.out = self.place().resolve()
        self.out.mkdir(parents=True, exist_ok=True)
        self.log = self.out / f"{self.path.stem}.log"
        self.log.write_text("")

    def find_program(self) -> pathlib.Path:
        named = self.args.program or os.environ.get("CHORALE_PROGRAM")
        if (
            not named
            and not INSTALLED
            and subprocess.run([EXPERIMENTS / "setup.sh"], check=False).returncode != 0
        ):
            sys.exit(1)
        program = pathlib.Path(named or PROGRAM)
        found = (
            program
            if program.is_file() and os.access(program, os.X_OK)
            else shutil.which(named or PROGRAM)
        )
        if not found:
            self.command.refuse(
                f"{program}: no such program: build it with experiments/setup.sh, or leave --program out"
            )
        return pathlib.Path(found).resolve()

    def measure_one(self, case: Row, _folder: pathlib.Path) -> Rows:
        found = self.measure(**case)
        rows = [found] if isinstance(found, dict) else found
        return [
            {**{key: value for key, value in case.items() if key not in row}, **row} for row in rows
        ]

    def measure_all(self) -> Rows:
        """Finished cases stay in unfinished/ until the last one ends, so that the same command resumes."""
        cases, shelf, rows = list(self.cases()), f"unfinished-{self.path.stem}", []
        settings = {
            key: value
            for key, value in self.args.items()
            if key not in ("record", "out", "program")
        }
        for number, case in enumerate(cases, 1):
            if case:
                self.note(
                    f"{number} of {len(cases)}: "
                    + ", ".join(f"{key}={value}" for key, value in case.items())
                )
            key = self.path.read_bytes(), settings, self.args.words, number, case
            rows += self.cached(key, functools.partial(self.measure_one, case), shelf)[0]
        shutil.rmtree(self.out / shelf, ignore_errors=True)
        return rows

    def run(self) -> None:
        self.prepare()
        if self.args.get("record") is True:
            pages.need(self.page, self.section)
        if self.timed and os.getloadavg()[0] > 0.5:
            self.note(
                f"the load is {os.getloadavg()[0]:.2f} before the first run: other programs may distort times"
            )
        text = tables.to_csv(self.measure_all())
        rows = tables.from_csv(
            text
        )  # A table must see what it will later read from the recorded file.
        if not rows:
            raise Failure("nothing was measured: see --help")
        tables.write(self.out / self.rows_file, text)
        table = self.table(rows)
        tables.write(self.out / self.table_file, table)
        self.show(rows, table)
        self.finish(rows)
        if self.args.get("record"):
            self.record(rows)
        self.note(f"the rows are in {self.out / self.rows_file}")

    def record(self, rows: Rows) -> None:
        command = shlex.join([os.path.relpath(self.path, ROOT), *self.typed])
        origin = {
            "date": time.strftime("%Y-%m-%d"),
            "commit": self.commit,
            "machine": machine.describe(),
        }
        recorded.store(self.section, [{**origin, **row} for row in rows], self.path.stem, command)
        for name, target in self.pictures.items():
            shutil.copyfile(self.out / name, ROOT / target)

    @classmethod
    def source(cls) -> pathlib.Path:
        return pathlib.Path(inspect.getfile(cls)).resolve()

    @classmethod
    def main(cls) -> None:
        """Exits with 1 after a failure, 2 for wrong usage, 77 if this machine lacks a means, and 130 after an interruption."""
        name = cls.name or cls.source().name
        try:
            cls(sys.argv[1:]).run()
        except (Failure, pages.NoSection, OSError) as error:
            message, code = error, error.code if isinstance(error, Failure) else 1
        except KeyboardInterrupt:
            message, code = "interrupted: the same command resumes", 130
        else:
            return
        print(f"{name}: {message}", file=sys.stderr)
        sys.exit(code)
