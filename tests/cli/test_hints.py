"""Follows the hints of error messages, and checks the options that they name.

hint_cases.py and hint_faults.py have the tables. Messages are read from the C sources, so that a
new hint is noticed. The hints about tables and logs belong to test_tables.py.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

from tests.cli.hint_cases import CASES, FIXTURES, PLACEHOLDERS, REMOVE
from tests.cli.hint_faults import FAULT_CASES, GROUPS, NOT_FOLLOWED
from tests.running import BUILD, ROOT, run_command

TABLE_READERS = ("sim/logs/", "sim/unequal/", "sim/fit/", "sim/platform/platform.", "base/formats/")
NO_TABLE_READERS = ("sim/fit/calibrate.", "sim/fit/equations.")
LAYERS = "algos", "base", "cli", "comm", "nn", "sim"
HIDDEN = ("residuals",)  # Only stored runs need these options, so the help lacks them.
SHORT_DEADLINES = 1, 4, 16, 64  # in seconds

TOKEN = re.compile(r"""/\*.*?\*/|'(?:\\.|[^'\\])+'|((?:"(?:\\.|[^"\\\n])*"\s*)+)""", re.S)
CONVERSION = re.compile(r"%[-#.*\d]*(?:ll|l|z)?[a-z]")
OPTION = re.compile(r"(?<![\w-])--([a-z][a-z\d-]*)")
PROPOSAL = re.compile(
    r"\b(?:use|pass|add|try|raise|lower|set|give|write|omit|remove|leave|mean|needs|requires)\b"
    r".*?(?<![\w-])(?:--(?!help)[a-z]|-[nbef]\b)|remove the option",
    re.I,
)
# Options of other programs, which some messages name.
OTHER_PROGRAMS = re.compile(
    r"ulimit -\w|docker run [^)]*|container with \S+|srun --mpi=\w+|Slurm, use \S+|tar --sort"
    r"|torchrun --no-python|^curl .*|^wget .*|simulate --profile-out|--wrappers-last|-Wl,\S+"
)
# The commands that can print a file's messages. Every command may print those of other files.
PRINTERS = {
    "cli/bench/": "bench",
    "cli/calibrate": "calibrate sim",  # It prints a simulation of the new platform.
    "cli/cmd_list.c": "list explain",  # It lists the values of other commands' options.
    "cli/doctor/": "doctor train",  # It says what a training needs.
    "cli/invent/": "invent",
    "cli/plan/": "plan sim train invent",  # It prints commands.
    "cli/train/": "train eval convert",
    "cli/worker/": "bench train eval invent calibrate run",
    "comm/": "bench train eval invent calibrate run",
    "nn/": "train eval convert data",
    "sim/advice/": "plan calibrate sim",
    "sim/invent/": "invent",
}
PRINTED_BY_LAUNCHER = "comm/library/sites/"


def messages():
    """Yield the path and the text of each string literal in the program's sources."""
    for layer in LAYERS:
        for file in sorted((ROOT / layer).rglob("*.[ch]")):
            path = file.relative_to(ROOT).as_posix()
            for token in filter(None, TOKEN.findall(file.read_text(encoding="utf-8"))):
                text = "".join(re.findall(r'"((?:\\.|[^"\\])*)"', token))
                if " " in text:
                    yield path, text.replace("\\n", "\n").replace('\\"', '"')


def matches(text, output):
    """Return whether a format string can have printed a part of the output."""
    parts = [part.replace("%%", "%") for part in CONVERSION.split(text)]
    return re.search(".*".join(map(re.escape, parts)), output) is not None


def reads_tables(path):
    if path.startswith(NO_TABLE_READERS):
        return False
    return path.startswith((*TABLE_READERS, "cli/calibrate"))


def shell(command, folder):
    """Run a command line as if it were pasted. Both output streams are in stdout."""
    environment = {**os.environ, "PATH": f"{BUILD}:{os.environ['PATH']}"}
    environment["BUILD"] = str(BUILD)
    environment["SOURCE"] = str(ROOT)
    return run_command(
        ["sh", "-c", command],
        code=None,
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.STDOUT,
    )


def read_help():
    """Return the JSON help of each command of the C program."""
    overview = shell("chorale --help", ROOT).stdout.split("commands:\n")[1].split("\n\n")[0]
    names = {line.split()[0] for line in overview.splitlines()} - {"sweep", "study", "plot"}
    return {name: json.loads(shell(f"chorale {name} --help=json", ROOT).stdout) for name in names}


def launcher_options():
    """Return the options of chorale.launch. They come from its source, as torch may be missing."""
    source = (ROOT / "python/chorale/launch.py").read_text(encoding="utf-8")
    return set(re.findall(r'add_argument\(\s*"--([a-z-]+)"', source))


class Hints(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.help = read_help()

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.fixtures = pathlib.Path(folder.name, "fixtures")
        self.fixtures.mkdir()

    def run_in_copy(self, command):
        folder = self.fixtures.with_name("copy")
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        for fixture in self.fixtures.iterdir():
            if fixture.name in command:
                run_command(["cp", "-a", fixture, folder])
        # An expired deadline leaves a report in TMPDIR.
        return shell(f'export TMPDIR="$PWD"; {command}', folder)

    def provoke(self, command, pattern):
        """Return a command's output. See hint_faults.py for $SHORT."""
        if "$SHORT" not in command:
            return self.run_in_copy(command).stdout
        for seconds in SHORT_DEADLINES:
            output = self.run_in_copy(command.replace("$SHORT", str(seconds))).stdout
            if re.search(pattern, output):
                break
        return output

    def follow(self, typed, pattern, template="{kept} {}"):
        """Provoke a hint, follow each of its proposals, and return the provoked output."""
        kept, _, dropped = typed.partition(" | ")
        output = self.provoke(f"{kept} {dropped}", pattern)
        hint = re.search(pattern, output)
        self.assertIsNotNone(hint, output)
        self.assertTrue(hint.groups())
        for proposal in hint.groups():
            if template == REMOVE:
                self.assertTrue(dropped.startswith(proposal), output)
            filled = re.sub(r"\b[A-Z][A-Z_]*\b", lambda word: PLACEHOLDERS[word[0]], proposal)
            command = template.format(filled, kept=kept)
            done = self.run_in_copy(command)
            self.assertEqual(done.returncode, 0, f"{command}: {done.stdout}")
            self.assertNotRegex(done.stdout, pattern, command)
        return output

    def hints(self):
        """Return the path and the text of each message that proposes an option."""
        help_texts = [page["usage"] for page in self.help.values()]
        help_texts += [row["help"] for page in self.help.values() for row in page["options"]]
        all_help = "\n".join(help_texts) + shell("chorale --help", ROOT).stdout
        return [
            (path, text)
            for path, text in dict.fromkeys(messages())
            if PROPOSAL.search(OTHER_PROGRAMS.sub("", text))
            and not reads_tables(path)
            and text not in all_help
        ]

    def test_each_hint_is_followed(self):
        for command in FIXTURES:
            done = shell(command, self.fixtures)
            self.assertEqual(done.returncode, 0, f"{command}: {done.stdout}")
        cases = CASES + FAULT_CASES
        excuses = list(NOT_FOLLOWED)
        for group in GROUPS:
            if shell(group.probe, self.fixtures).returncode == 0:
                cases += group.cases
            else:
                excuses += group.hints
        outputs = []
        for case in cases:
            with self.subTest(case[0]):
                outputs.append(self.follow(*case))
        hints = self.hints()
        left = [hint for hint in hints if not any(matches(hint[1], out) for out in outputs)]
        print(f"{len(hints) - len(left)} of {len(hints)} hints were followed", file=sys.stderr)
        for part in NOT_FOLLOWED:
            excused = [text for path, text in left if part in f"{path}: {text}"]
            with self.subTest(excuse=part):
                self.assertEqual(len(excused), 1, excused)
        missing = [
            f"{path}: {text}"
            for path, text in left
            if not any(part in f"{path}: {text}" for part in excuses)
        ]
        self.assertFalse(missing, "add cases for these hints:\n" + "\n".join(missing))

    def printers(self, path, text):
        """Return the commands that can print a message, and those that it names."""
        own = re.match(r"cli/(?:\w+/)*cmd_(\w+)\.c", path)
        names = [names for start, names in PRINTERS.items() if path.startswith(start)]
        if own and path not in PRINTERS:
            names = [own[1]]
        commands = " ".join(names).split() or list(self.help)
        named = re.findall(r"(?:chorale |\. )([a-z]+) ", text)
        return [command for command in commands + named if command in self.help]

    def test_each_named_option_exists_in_a_command_that_prints_it(self):
        checked = 0
        for path, text in messages():
            rows = [row for name in self.printers(path, text) for row in self.help[name]["options"]]
            known = {
                "help",
                "version",
                *HIDDEN,
                *(row[key] for row in rows for key in ("key", "synonym")),
            }
            if path.startswith(PRINTED_BY_LAUNCHER):
                known = launcher_options()
            for key in OPTION.findall(OTHER_PROGRAMS.sub("", text)):
                checked += 1
                with self.subTest(path=path, key=key):
                    self.assertTrue(key in known, text)
        self.assertGreater(checked, 500)
