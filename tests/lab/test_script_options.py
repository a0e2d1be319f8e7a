"""Tests chorale.lab.options, and that scripts find the package in a checkout and when installed."""

import contextlib
import io
import json
import os
import shutil
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from chorale._common.errors import Failure
from chorale._places import PROGRAM, ROOT
from chorale.lab import options
from chorale.lab.options import COUNTS, FLAG, REAL, SIZES, Command, Option, choice, whole
from tests.running import run_chorale, run_command

TABLE = [
    Option("workers", "2,4", "worker counts", COUNTS, letter="n"),
    Option("gpus", None, "the same as --workers", COUNTS, same_as="workers"),
    Option("sizes", None, "a long text " * 20, SIZES),
    Option("timing-skip", "3", "steps", whole(1, 2000), "more"),
    Option("rate", None, "rate", REAL, "more"),
    Option("order", "near", "order", choice("near", "far"), "more"),
    Option("spec", None, "algorithms", group="more", repeats=True),
    Option("record", None, "record", FLAG, "more"),
]
COMMAND = Command("try", "usage: try", TABLE)


def ended(command, words):
    """Return the exit code and the output of a command line that ends the script."""
    text = io.StringIO()
    with contextlib.redirect_stdout(text), contextlib.redirect_stderr(text):
        try:
            command.parse(words.split())
        except SystemExit as stop:
            return stop.code, text.getvalue()
    raise AssertionError(f"{words} was accepted")


def output(*words, **settings):
    environment = {
        name: value
        for name, value in os.environ.items()
        if name not in ("PYTHONPATH", "CHORALE_PROGRAM")
    }
    return run_command(words, env=environment, **settings).stdout


class Parser(unittest.TestCase):
    def test_spellings_of_an_option(self):
        for words in (
            "--workers=3",
            "--workers 3",
            "-n 3",
            "-n3",
            "-n=3",
            "--gpus=3",
            "--WORKERS=3",
            "-n 1 --gpus 3",
        ):
            self.assertEqual(COMMAND.parse(words.split()).workers, [3], words)

    def test_values_and_defaults(self):
        values = COMMAND.parse(
            [
                "--sizes=1K..4K:x4",
                "--timing_skip=1e3",
                "--rate=90%",
                "--spec=a",
                "--spec",
                "b",
                "--record",
            ]
        )
        self.assertEqual(
            values,
            {
                "workers": [2, 4],
                "gpus": None,
                "sizes": [1024, 4096],
                "timing-skip": 1000,
                "rate": 0.9,
                "order": "near",
                "spec": "a b",
                "record": True,
            },
        )
        self.assertEqual(
            (values.timing_skip, "order" in values.given, values.given["rate"]),
            (1000, False, "90%"),
        )
        self.assertIs(COMMAND.parse([]).record, False)

    def test_words_stand_anywhere_and_options_end_at_two_dashes(self):
        words = ["a", "-n8", "b", "--rate", "0.5", "-", "--", "--Record", "--", "-h"]
        values = Command("try", "", TABLE, words=True).parse(words)
        self.assertEqual(values.words, ["a", "b", "-", "--Record", "--", "-h"])
        self.assertEqual((values.workers, values.rate, values.record), ([8], 0.5, False))

    def test_a_value_may_look_like_an_option(self):
        for words, spec in (
            (["--spec=--Rate=a_B"], "--Rate=a_B"),
            (["--spec", "ring --Rate=1"], "ring --Rate=1"),
            (["--spec", "-5"], "-5"),
            (["--spec=a", "--spec=", "--spec=b"], "b"),
        ):
            self.assertEqual(COMMAND.parse(words).spec, spec)

    def test_one_command_line_leaves_nothing_for_the_next(self):
        COMMAND.parse(["--record", "--spec=a"])
        self.assertEqual(COMMAND.parse([]).given, {})

    def test_bad_input_gets_one_line(self):
        for words, cause in (
            ("--wrokers=2", "did you mean --workers?"),
            ("-workers=2", "did you mean --workers?"),
            ("--work=2", "unknown"),
            ("file", "unexpected word"),
            ("--record=1", "--record"),
            ("--rate", "missing"),
            ("--rate=--", "--rate"),
            ("--x --y=1", "--x: unknown option: leave it out (--help lists the options); --y"),
            ("--rate --record", "missing"),
            ("--timing-skip=0", "1 to 2000"),
            ("--order=x", "near, far"),
            ("-n many", "many"),
            ("--help=x", "options|more|all"),
        ):
            code, text = ended(COMMAND, words)
            self.assertEqual(
                (code, text.count("\n"), text.startswith("try: "), cause in text),
                (2, 1, True, True),
                text,
            )

    def test_only_units_need_the_program(self):
        with mock.patch.object(options, "PROGRAM", "/absent/chorale"):
            self.assertEqual(COMMAND.parse(["-n", "1,8", "--rate=0.5"]).workers, [1, 8])
            self.assertIsNone(COMMAND.parse(["--sizes=1K"], lenient=True).sizes)
            self.assertIn("run experiments/setup.sh", ended(COMMAND, "--sizes=1K")[0])

    def test_a_converters_own_failure_is_not_taken_for_a_missing_program(self):
        def fail(_text):
            raise Failure("its own reason")

        command = Command("try", "", [Option("key", "1", "a value", fail)])
        self.assertRaisesRegex(Failure, "its own reason", command.parse, [], lenient=True)

    def test_groups_of_the_help(self):
        short, more, every = (
            ended(COMMAND, words)[1] for words in ("-h", "--help=more", "--help=all")
        )
        self.assertEqual(
            [("--sizes" in text, "--rate" in text) for text in (short, more, every)],
            [(1, 0), (0, 1), (1, 1)],
        )
        self.assertTrue(short.endswith("\nmore options: --help=more|all\n"))


class Scripts(unittest.TestCase):
    def test_help_is_like_that_of_the_program(self):
        theirs = json.loads(output(PROGRAM, "train", "--help=json"))
        for module in ("chorale.sweep", "chorale.study", "chorale.plot"):
            command = [sys.executable, "-Bm", module]
            ours = json.loads(run_command([*command, "--help=json"]).stdout)
            text = run_command([*command, "--help=all"]).stdout
            self.assertEqual(list(ours), list(theirs))
            self.assertLessEqual(max(map(len, text.splitlines())), 100)
            for option in ours["options"]:
                self.assertEqual(list(option), list(theirs["options"][0]))
                self.assertIn(f" --{option['key']}", text)

    def test_each_layout_finds_its_own_package_and_program(self):
        probe = "from chorale._places import *; print(PACKAGE, EXPERIMENTS, PROGRAM)"
        with tempfile.TemporaryDirectory() as name:
            top = Path(name).resolve()
            for root, package, data, program in (
                ("a", "python/chorale", "experiments", "build/release"),
                (
                    "a/build/prefix",
                    "lib/python3/dist-packages/chorale",
                    "share/chorale",
                    "lib/chorale",
                ),
                ("a/venv/lib/python3/site-packages/chorale", ".", "share/chorale", "lib/chorale"),
            ):
                shutil.copytree(
                    ROOT / "python/chorale",
                    top / root / package,
                    ignore=shutil.ignore_patterns("plots", "lab"),
                )
                (top / root / data).mkdir(parents=True)
                (top / root / package / "probe.py").write_text(probe)
                start = top / root / package / "_start.py"
                found = output(sys.executable, "-B", start, "probe", cwd=top)
                self.assertEqual(
                    found,
                    f"{top / root / package} {top / root / data} {top / root / program}/chorale\n",
                )

    def test_the_command_runs_the_named_python_itself(self):
        def plot(python):
            return run_chorale(
                ["plot", "a b", "$HOME"], code=None, env={**os.environ, "PYTHON": python}
            )

        self.assertRegex(plot("echo").stdout, r"/_start.py plot a b \$HOME\n$")
        done = plot("nosuch")
        self.assertEqual((done.returncode, done.stderr.count("\n")), (1, 1))
        self.assertIn("nosuch: not found: set PYTHON", done.stderr)

    def test_files_of_the_current_folder_hide_no_module(self):
        with tempfile.TemporaryDirectory() as folder:
            for name in "chorale", "statistics", "json":
                Path(folder, f"{name}.py").write_text("raise SystemExit(9)\n")
            for command in "sweep", "study", "plot":
                done = run_chorale([command, "--help"], cwd=folder)
                self.assertIn(f"usage: chorale {command}", done.stdout)

    def test_imports_need_neither_matplotlib_nor_torch(self):
        modules = ", ".join(path.stem for path in ROOT.glob("python/chorale/plots/[a-z]*.py"))
        probe = (
            f"import sys; from chorale.plots import {modules}; "
            "print(*map(sys.modules.get, ['matplotlib', 'torch']))"
        )
        self.assertEqual(run_command([sys.executable, "-Bc", probe]).stdout, "None None\n")
