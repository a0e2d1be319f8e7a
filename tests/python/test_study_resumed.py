"""Resumes a study of a script, with the same release and after an upgrade."""

import csv
import importlib.util
import os
import sys
import tempfile
import unittest
from pathlib import Path

from tests.running import PROGRAM, run_command

SCRIPT = """
import sys, torch, torch.distributed as dist
dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(200, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
for step in range(int(sys.argv[1])):
    optimizer.zero_grad()
    model(torch.randn(8, 200)).square().mean().backward()
    optimizer.step()
"""
# This is `chorale study`, but it takes its release from the first argument.
STUDY = """
import runpy, sys
from chorale.results import runs
runs.RELEASE = sys.argv.pop(1)
runpy.run_module("chorale.study", run_name="__main__", alter_sys=True)
"""
OPTIONS = "--method=gossip -n3 --platform=ideal --pass=1ms --steps=3 --seeds=1 --tune=none".split()


@unittest.skipUnless(importlib.util.find_spec("matplotlib"), "install python3-matplotlib")
class ResumedScript(unittest.TestCase):
    def run_of(self, folder, release):
        """Return the folder of the only run in the study's table."""
        command = [sys.executable, "-c", STUDY, release, f"--program={PROGRAM}", *OPTIONS]
        command += ["--no-controls", "--out=o", "--", "s.py", "{steps}"]
        run_command(command, cwd=folder, env={**os.environ, "PYTHON": sys.executable})
        (row,) = csv.DictReader((folder / "o/runs.csv").read_text().splitlines())
        return folder / "o" / row["folder"]

    def test_a_run_of_an_earlier_release_stays_but_is_not_reused(self):
        """Up to 0.8.0, a script's score was that of worker 0's own model."""
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "s.py").write_text(SCRIPT)
            old = self.run_of(folder, "0.8.0")
            self.assertEqual(self.run_of(folder, "0.8.0"), old)
            self.assertNotEqual(self.run_of(folder, "0.9.0"), old)
            self.assertTrue((old / "simulated.csv").exists())
