"""Tests that a study of a script notices the files that it reads, and chooses fair settings."""

import csv
import json
import os
import sys
import tempfile
import unittest
from pathlib import Path

from tests.running import require, run_chorale

SCRIPT = """
import glob, pathlib, sys, chorale, torch, torch.distributed as dist
dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
from mine import prices
images = sum(len(pathlib.Path(name).read_text()) for name in glob.glob("images/*.png"))
total = prices.VALUE + int(pathlib.Path("data.txt").read_text()) + images
for step in range(int(sys.argv[1])):
    optimizer.zero_grad()
    model(torch.ones(1)).square().sum().backward()
    optimizer.step()
    chorale.log(test_loss=total, val_loss=1)
torch.save(torch.rand(step), "best.pt")
torch.load("best.pt")
"""
STUDY = "study --method=synchronous -n1 --pass=1ms --seeds=1 --no-controls --jobs=1 --json --out=o"


def setUpModule():
    require("matplotlib")


class ScriptInputs(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)
        self.write("s.py", SCRIPT)
        self.write("mine/prices.py", "VALUE = 1000")
        self.write("data.txt", "0")
        for number in range(101):
            self.write(f"images/{number}.png", "x")

    def write(self, name, text):
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text)

    def study(self, options="--steps=3", words="", code=0):
        line = f"{STUDY} {options} -- s.py {{steps}} {words}"
        environment = {**os.environ, "PYTHON": sys.executable}
        return run_chorale(line.split(), code=code, cwd=self.folder, env=environment)

    def score(self, *options):
        """Return the score, and the number of stored runs."""
        (row,) = json.loads(self.study(*options).stdout)["rows"]
        return row["mean"], len(list(self.folder.glob("o/runs/*")))

    def test_a_run_is_repeated_only_after_an_edit_of_a_module_or_of_data(self):
        self.assertEqual([self.score(), self.score()], [(1101, 1), (1101, 1)])
        self.write("mine/prices.py", "VALUE = 20000")
        self.assertEqual(self.score(), (20101, 2))
        self.write("data.txt", "300")
        self.assertEqual(self.score(), (20401, 3))
        self.write("images/57.png", "xx")
        self.assertEqual(self.score(), (20402, 4))
        for path in self.folder.glob("o/runs/*/inputs.json"):
            self.assertLess(len(json.loads(path.read_text())), 20)

    def test_it_scores_by_the_test_set_and_tunes_by_the_validation_set(self):
        self.study("--steps=3 --tune=lr=0.1", words="{lr}")
        rows = csv.DictReader((self.folder / "o/runs.csv").read_text().splitlines())
        scores = {(row["purpose"], row["score"]) for row in rows}
        self.assertEqual(scores, {("tuning", "val_loss"), ("result", "test_loss")})

    def test_tuned_values_share_a_time_only_if_the_user_says_so(self):
        options = "--budget=20ms --tune=width=8 --dry-run"
        self.assertIn("--same-time=width", self.study(options, "{width}", code=2).stderr)
        self.study(f"{options} --same-time=width", "{width}")
