"""Tests .ci/run, tests/run.sh and the scripts of .ci/, mostly in small made-up trees."""

import fnmatch
import os
import re
import runpy
import shutil
import sys
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD, ROOT, run_command

STEPS = ["first", "second", "third"]


class InTree(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.root = Path(scratch.name)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)


class ExpensiveSteps(InTree):
    """git, ctest and tests/run.sh are stand-ins. The last one notes its arguments."""

    def setUp(self):
        super().setUp()
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        listing = "".join(f"echo '  Test #1: {step}'\n" for step in STEPS)
        self.write("bin/ctest", f"#!/bin/sh\n{listing}")
        self.write("bin/git", '#!/bin/sh\necho "$COMMIT"\n')
        self.write(
            "tests/run.sh", '#!/bin/bash\necho "$@" >>calls\n[[ " $* " != *" $FAILING "* ]]\n'
        )

    def run_ci(self, word, commit="00000", failing="", elapsed_s=0, more_skips=""):
        """Return the outcome, and the expensive steps in the order in which they ran."""
        environment = {
            **os.environ,
            "PATH": f"{self.root}/bin:{os.environ['PATH']}",
            "COMMIT": commit,
            "FAILING": failing,
            "CI_MORE_SKIPS": more_skips,
            "SECONDS": str(elapsed_s),  # bash counts on from this value.
        }
        self.write("calls", "")
        done = run_command(["bash", self.root / ".ci/run", word], code=None, env=environment)
        calls = (self.root / "calls").read_text().split()
        return done, [call for call in calls if call in STEPS]

    def test_the_steps_depend_neither_on_the_commit_nor_on_the_clock(self):
        for commit, elapsed_s in ("00000", 0), ("00001", 0), ("0000b", 10**6):
            done, ran = self.run_ci("rest", commit, elapsed_s=elapsed_s)
            self.assertEqual((done.returncode, ran), (0, STEPS), done.stderr)

    def test_a_failed_step_fails_the_run_and_stops_no_other(self):
        for failing, repeated in ("--rest", []), ("first", STEPS):
            done, ran = self.run_ci("rest", failing=failing)
            self.assertEqual((done.returncode, ran), (1, STEPS))
            done, ran = self.run_ci("again")
            self.assertEqual((done.returncode, ran), (0, repeated))
        # With this option, tests/run.sh leaves out those of the steps that have passed.
        self.assertIn("--passed=build/ci/expensive.passed", (self.root / "calls").read_text())

    def test_the_gate_and_full_differ_only_in_their_last_part(self):
        """`again` skips the checks that have passed, which here are those before that part."""
        for name in "layers bash setup python format ruff mypy shellcheck plain lint".split():
            self.write(f"build/ci/{name}.ok", "")
        for call, checks in ("", ["gate"]), ("full", ["rest", "expensive"]):
            self.write("build/ci/call", f"0 {call}\n")
            printed = self.run_ci("again")[0].stdout.partition("\n\n")[0]
            self.assertEqual(re.findall(r"ci: (\w+): ok", printed), checks)

    def test_a_machine_can_allow_more_skips(self):
        self.write("tests/run.sh", '#!/bin/bash\ncat "${1#--skips=}"\n')
        self.write("more.txt", "jobs no cgroup\n")
        usual = (ROOT / ".ci/skips.txt").read_text()
        printed = self.run_ci("jobs", more_skips="more.txt")[0].stdout
        self.assertIn(usual + "jobs no cgroup\n", printed)
        self.assertIn(usual + "ci: jobs: ok", self.run_ci("jobs")[0].stdout)
        self.assertEqual(self.run_ci("jobs", more_skips="missing.txt")[0].returncode, 2)

    def test_a_build_without_expensive_steps_fails(self):
        self.write("bin/ctest", "#!/bin/sh\n")
        self.assertEqual(self.run_ci("rest")[0].returncode, 1)


class Names(InTree):
    """setup.sh and ctest are stand-ins, which print their arguments."""

    TARGETS = (
        "algos.test_census a",
        "algos.test_census.sample a",
        "algos.test_ring b",
        "cli.test_ring c product",
        "plots.curves product",
        "sweep.fair product",
        "kills product",
    )

    def run_tests(self, *names):
        for script in "tests/run.sh", "tests/names.py", "experiments/python.sh":
            self.write(script, (ROOT / script).read_text())
        for stand_in in "experiments/setup.sh", "bin/ctest":
            self.write(stand_in, '#!/bin/sh\necho "$@" "case=$CHORALE_TEST_CASE"\n')
        self.write("build/release/tests/targets.txt", "\n".join(self.TARGETS))
        self.write("tests/algos/test_census.c", "Test(census, counts_all)\n")
        self.write("tests/plots/test_curves.py", "class Axes:\n    def test_has_units(self):\n")
        environment = {**os.environ, "PATH": f"{self.root}/bin:{os.environ['PATH']}"}
        environment["PYTHON"] = sys.executable
        command = [self.root / "tests/run.sh", *names]
        return run_command(command, code=None, env=environment, cwd=self.root / "tests")

    def test_a_name_selects_a_file_or_a_case(self):
        known = [line.split()[0] for line in self.TARGETS]
        for name, tests, case in (
            ("algos/test_census.c", "algos.test_census algos.test_census.sample", ""),
            ("census::counts_all", "algos.test_census", "*/counts_all"),
            ("algos.test_census::census/counts_all", "algos.test_census", "census/counts_all"),
            ("counts_a", "algos.test_census", "*/counts_all"),
            ("plots", "plots.curves", ""),
            ("plots/test_curves.py::Axes::test_has_units", "plots.curves", "Axes.test_has_units"),
            ("has_units", "plots.curves", "test_has_units"),
            ("sweep.fa", "sweep.fair", ""),
        ):
            call = re.search(r"-R (\S+) case=(.*)", self.run_tests(name).stdout)
            selected = [test for test in known if re.search(call[1], test)]
            self.assertEqual((selected, call[2]), (tests.split(), case), name)

    def test_an_unusable_name_gets_one_line(self):
        for names in ["nothing"], ["kills::first"], ["counts_all", "kills"]:
            done = self.run_tests(*names)
            self.assertEqual((done.returncode, len(done.stderr.splitlines())), (2, 1), names)

    def test_a_test_that_has_passed_is_left_out(self):
        self.write("tests/passed", "release kills\n")
        printed = self.run_tests("--passed=passed", "kills", "plots").stdout
        left_out = re.search(r"-E (\S+)", printed)[1]
        self.assertRegex("kills", left_out)
        self.assertNotRegex("plots.curves", left_out)

    def test_a_name_builds_only_its_targets(self):
        for name, wanted in ("algos", "a b"), ("census", "a"), ("cli", "c product"):
            printed = self.run_tests(name).stdout
            self.assertEqual(re.findall(r"--target=(\w+)", printed), wanted.split())

    def test_a_part_of_several_names_lists_them(self):
        done = self.run_tests("ring")
        self.assertEqual(done.returncode, 2)
        self.assertIn("algos.test_ring cli.test_ring", done.stderr)


class OneFile(InTree):
    def outcome(self, body, case=""):
        self.write("tests/__init__.py", "")
        self.write("tests/run_file.py", (ROOT / "tests/run_file.py").read_text())
        self.write("tests/test_it.py", f"import unittest\nclass It(unittest.TestCase):\n {body}\n")
        command = [sys.executable, "tests/run_file.py", "tests/test_it.py"]
        environment = {**os.environ, "CHORALE_TEST_CASE": case}
        return run_command(command, code=None, cwd=self.root, env=environment).returncode

    def test_the_exit_code_tells_ctest_the_outcome(self):
        two_cases = "def test_a(self): pass\n def test_ab(self): self.fail()"
        for case, code in ("", 1), ("It", 1), ("test_a", 0), ("It.test_a", 0), ("test_c", 1):
            self.assertEqual(self.outcome(two_cases, case), code, case)
        self.assertEqual(self.outcome("raise unittest.SkipTest('no GPU')"), 77)
        self.assertEqual(self.outcome("import a_missing_module"), 1)


class Layers(InTree):
    def setUp(self):
        super().setUp()
        self.write("python/chorale/__init__.py", "from ._bindings import library\n")
        self.write("python/chorale/_bindings/library.py", "import ctypes\n")
        self.write("python/chorale/results/rows.py", "")
        self.write("python/chorale/lab/runner.py", "from ..plots import canvas\n")
        self.write("python/chorale/plots/canvas.py", "from chorale.results import rows\n")
        self.write("python/chorale/sweep/cells.py", "from chorale.lab import runner\n")

    def faults(self):
        command = [sys.executable, "-B", ROOT / ".ci/layers.py", self.root]
        done = run_command(command, code=None)
        self.assertEqual((done.returncode, done.stderr), (1 if done.stdout else 0, ""))
        return done.stdout

    def test_an_ordered_tree_passes(self):
        self.assertEqual(self.faults(), "")

    def test_each_spelling_of_an_upward_import_is_found(self):
        for line in (
            "import chorale.plots.canvas",
            "from chorale.plots import canvas",
            "from chorale.plots.canvas import Page",
            "from ..plots import canvas",
            "def draw():\n    from ..plots.canvas import Page",
        ):
            self.write("python/chorale/results/table.py", line)
            self.assertIn("results.table may not import chorale.plots.canvas", self.faults(), line)

    def test_a_circle_within_a_layer_is_found(self):
        self.write("python/chorale/sweep/one.py", "from . import other\n")
        self.write(
            "python/chorale/sweep/other.py", "if TYPE_CHECKING:\n    from .one import Name\n"
        )
        self.assertIn("sweep.one -> chorale.sweep.other -> chorale.sweep.one", self.faults())

    def test_a_module_without_a_layer_and_a_link_are_found(self):
        self.write("python/chorale/_stray.py", "")
        (self.root / "python/chorale/study").symlink_to("../../experiments")
        self.assertIn("chorale._stray has no layer", self.faults())
        self.assertIn("python/chorale/study is a link", self.faults())

    def test_a_folder_may_have_twenty_modules(self):
        for number in range(19):
            self.write(f"python/chorale/results/table{number}.py", "")
        self.assertEqual(self.faults(), "")
        self.write("python/chorale/results/one_more.py", "")
        self.assertIn("python/chorale/results has over 20 modules", self.faults())


class Changes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.changed = runpy.run_path(str(ROOT / ".ci/changed.py"))
        cls.tests = cls.changed["registered"](str(BUILD))

    def affected(self, *files):
        return {test.name: test for test in self.changed["affected"](self.tests, files)}

    def test_a_file_selects_its_own_suites_and_not_those_of_others(self):
        for file, wanted, unwanted in (
            ("comm/collective/executor.c", "comm.test_executor", "sim.test_engine"),
            ("comm/collective/executor.c", "cli.test_wire", "nn.test_loader"),
            ("nn/data/loader.c", "nn.test_loader", "comm.test_executor"),
            ("sim/engine.c", "sim.test_engine", "sim.test_invent.thousand"),
            ("tests/sweep/test_keys.py", "sweep.keys", "sweep.output"),
            ("tests/base/test_rng.c", "base.test_rng", "base.test_csv"),
            ("tests/sim/support.h", "sim.test_costs", "base.test_csv"),
            ("CMakeLists.txt", "base.test_csv", "cli.test_cuda"),
        ):
            self.assertIn(wanted, self.affected(file), file)
            self.assertNotIn(unwanted, self.affected(file), file)

    def test_every_rule_names_files_and_tests_that_exist(self):
        names = [test.name for test in self.tests]
        for beginning, patterns in self.changed["rules"]().items():
            self.assertTrue(list(ROOT.glob(f"{beginning}*")), beginning)
            for pattern in patterns:
                self.assertTrue(fnmatch.filter(names, pattern), pattern)

    def test_a_change_in_comm_or_nn_has_at_most_ten_minutes_of_tests(self):
        for source in [*ROOT.glob("comm/**/*.c"), *ROOT.glob("nn/**/*.c")]:
            tests = self.affected(str(source.relative_to(ROOT))).values()
            self.assertLessEqual(sum(test.seconds for test in tests), 600, source)
