"""Tests `chorale study` on a DDP script."""

import csv
import importlib.util
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from tests.running import run_command

# As some trainers do, the script makes one more step than it is asked to.
# Its own allreduce makes each step longer.
SCRIPT = """
import sys, chorale, torch, torch.distributed as dist
rate, seed, steps, folder = float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
dist.init_process_group("gloo")
torch.manual_seed(100 * seed + dist.get_rank())
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2000, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=rate)
for step in range(steps + 1):
    optimizer.zero_grad()
    model(torch.randn(8, 2000)).square().mean().backward()
    optimizer.step()
    dist.all_reduce(torch.zeros(30000))
    if step == 3:
        chorale.log(early=1)
    chorale.log(f1=step)
open(f"{folder}/steps{dist.get_rank()}", "w").write(str(steps + 1))
"""

# It leaves traces in its process, and notes the process that has imported torch.
UNTIDY_SCRIPT = """
import os, pathlib, sys, chorale, torch, torch.distributed as dist
assert "UNTIDY" not in os.environ and not hasattr(torch, "untidy")
os.environ["UNTIDY"] = torch.untidy = "yes"
dist.init_process_group("gloo")
stat = pathlib.Path(f"/proc/{os.getppid()}/stat").read_text()
pathlib.Path("importers", stat.rpartition(") ")[2].split()[1]).touch()
torch.manual_seed(int(sys.argv[2]))
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1, bias=False))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for step in range(int(sys.argv[1])):
    optimizer.zero_grad()
    (model(torch.ones(1)) - dist.get_rank()).square().sum().backward()
    optimizer.step()
    if dist.get_rank() == 0:
        model.eval()
        chorale.log(error=(model.module.weight - 1).abs())
        model.train()
"""

# It notes its own process and the two above it, and then waits.
WAITING_SCRIPT = """
import os, pathlib, time
stat = pathlib.Path(f"/proc/{os.getppid()}/stat").read_text()
importer = stat.rpartition(") ")[2].split()[1]
pathlib.Path("new").write_text(f"{os.getpid()} {os.getppid()} {importer}")
os.rename("new", "processes")
time.sleep(600)
"""


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def eventually(condition):
    deadline = time.monotonic() + 300
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.05)
    return condition()


def rows_in(path):
    return list(csv.DictReader(path.read_text().splitlines()))


@unittest.skipUnless(importlib.util.find_spec("matplotlib"), "install python3-matplotlib")
class Script(unittest.TestCase):
    def test_each_method_fills_the_budget_with_its_own_steps(self):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "s.py").write_text(SCRIPT)

            def study(*words, more=()):
                command = [
                    "chorale",
                    "study",
                    "--allreduce=ring,diloco:period=5",
                    "-n3",
                    "--platform=ethernet-1g",
                    "--pass=1ms",
                    "--budget=0.1s",
                    "--seeds=1",
                    "--vary=rate=0.001",
                    "--out=o",
                    "--json",
                    *more,
                    "--",
                    "s.py",
                    *words,
                ]
                return run_command(
                    command, code=None, cwd=folder, env={**os.environ, "PYTHON": sys.executable}
                )

            self.assertRegex(
                study("{rate}", "{seed}", "9", "{out}").stderr,
                r"^chorale study: .* pass \{steps\} to it.*\n$",
            )
            done = study("{rate}", "{seed}", "{steps}", "{out}")
            self.assertEqual(done.returncode, 0, done.stderr)
            result = json.loads(done.stdout)
            rows = {row["allreduce"]: row for row in result["rows"]}
            steps = {row["allreduce"]: row["steps"] for row in result["controls"]}
            self.assertAlmostEqual(steps["control: one worker"], 100, delta=2)
            # The script's allreduce sends 160 kB, which takes 1.36 ms at 118 MB/s.
            self.assertTrue(
                30 < rows["ring"]["steps"] < rows["diloco:period=5"]["steps"] <= 0.105 / 2.36e-3,
                rows,
            )
            for run in csv.DictReader((folder / "o/runs.csv").read_text().splitlines()):
                self.assertAlmostEqual(float(run["simulated_s"]), 0.1, delta=0.005)
                self.assertEqual(
                    (folder / "o" / run["folder"] / "steps2").read_text(), run["steps"]
                )
            controls = list(csv.DictReader((folder / "o/controls.csv").read_text().splitlines()))
            tuning = [row for row in controls if row["purpose"] == "control-tuning"]
            steps_by_wire = {row["wire"]: int(row["steps"]) for row in tuning}
            # Half of the 8 kB of gradients saves 2 % of a step. int8 and top-k save 1 and 2 % more,
            # but the host must encode them. A format that gains no whole step is not tuned.
            self.assertEqual(set(steps_by_wire), {"f32", "f16"})
            self.assertGreater(steps_by_wire["f16"], steps_by_wire["f32"])
            self.assertEqual(
                len(list(folder.glob("o/runs/*"))),
                2 + len(controls),
                "the first steps predict the time, so nothing runs twice",
            )
            for score, expected in ("early", "is from step [34] of"), ("f1", "pass --score=max:f1"):
                self.assertRegex(
                    study(
                        "{rate}",
                        "{seed}",
                        "{steps}",
                        "{out}",
                        more=[f"--score={score}", "--no-controls"],
                    ).stderr,
                    expected,
                )
            dry = study("{rate}", "{seed}", "{steps}", "{out}", more=["--score=f2", "--dry-run"])
            self.assertRegex(dry.stderr, "warning: --score=f2: .* only training_loss, .*f1")

    def test_each_value_of_a_python_methods_option_fills_the_budget(self):
        """An exchange takes over two steps, which a probe must not spread over other periods."""
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "s.py").write_text(UNTIDY_SCRIPT)
            (folder / "importers").mkdir()
            command = "chorale study --entry=sparseloco:period={h} --tune=h=4,20 -n3 --pass=1ms"
            command += " --platform=2Mbit/s --budget=0.2s --seeds=1 --no-controls --out=o"
            command += " --own-model"  # The script's evaluations then cost nothing.
            run_command(
                [*command.split(), "--", "s.py", "{steps}", "{seed}"],
                cwd=folder,
                env={**os.environ, "PYTHON": sys.executable},
            )
            runs = {run["tuned"]: run for run in rows_in(folder / "o/runs.csv")}
            exchange_s = 2 * (8 + 2 * 128) / 250e3  # a message from each of two other workers
            for period in 4, 20:
                expected = 0.2 / (1e-3 + exchange_s / period)
                self.assertAlmostEqual(int(runs[f"h={period}"]["steps"]) / expected, 1, delta=0.035)

    def check_ends_with_study(self, end):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "s.py").write_text(WAITING_SCRIPT)
            command = "chorale study -n1 --pass=1ms --steps=2 --out=o -- s.py {steps}"
            with subprocess.Popen(
                command.split(),
                cwd=folder,
                env={**os.environ, "PYTHON": sys.executable},
                stderr=subprocess.DEVNULL,
                start_new_session=True,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            ) as study:
                has_started = eventually((folder / "processes").exists)
                end(study.pid)
                study.wait(300)
            self.assertTrue(has_started)
            processes = (folder / "processes").read_text().split()
            self.assertTrue(eventually(lambda: not any(map(is_running, processes))))
            return study.returncode

    def test_no_process_outlives_a_study(self):
        self.assertEqual(self.check_ends_with_study(lambda pid: os.killpg(pid, signal.SIGINT)), 130)
        self.check_ends_with_study(lambda pid: os.kill(pid, signal.SIGKILL))

    def test_runs_share_only_the_import_of_torch_and_name_their_model(self):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "s.py").write_text(UNTIDY_SCRIPT)
            (folder / "importers").mkdir()

            def study(*options):
                command = "chorale study --method=synchronous,diloco:period=4 -n3 --pass=1ms"
                command += " --steps=8 --seeds=2 --score=min:error --no-controls --jobs=1 --out=o"
                done = run_command(
                    [*command.split(), *options, "--", "s.py", "{steps}", "{seed}"],
                    cwd=folder,
                    env={**os.environ, "PYTHON": sys.executable},
                )
                points = rows_in(folder / "o/curves.csv")
                return done.stdout, {point["scored_model"] for point in points}

            table, models = study()
            self.assertEqual(models, {"average"})
            self.assertIn("The score describes the average model.", table)
            self.assertNotIn("warn", table)
            (importer,) = os.listdir(folder / "importers")
            self.assertFalse(Path("/proc", importer).exists())

            self.assertEqual(study("--own-model")[1], {"average", "worker 0"})
            self.assertEqual(study("--shared-model")[1], {"average", "shared"})
