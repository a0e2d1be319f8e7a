"""Checks that an experiment reuses a finished run only if its inputs are the same.

No case trains: each replaces the method that would start the program.
"""

import json
import pathlib
import shutil
import sys
import tempfile
import unittest
from unittest import mock

from harness import recorded

from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS
from chorale.lab import tables
from tests.running import PROGRAM


class InFolder(unittest.TestCase):
    name: str  # of the experiment

    def setUp(self):
        self.out = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.out)
        self.experiment_class = recorded.experiment(self.name)
        self.module = sys.modules[self.experiment_class.__module__]

    def experiment(self, *words):
        experiment = self.experiment_class([f"--program={PROGRAM}", f"--out={self.out}", *words])
        experiment.note = mock.Mock()
        return experiment


class Top1(InFolder):
    name = "top1"
    BOTH = ["chorale", "pytorch"]

    def setUp(self):
        super().setUp()
        shutil.copytree(EXPERIMENTS / "recipes", self.out / "recipes")
        self.module.EXPERIMENTS = self.out  # Each case has imported the module anew.

    def trained(self, *words, build="A", torch="2.0"):
        """Measure one seed, and return the system of each training that was not reused."""
        top1 = self.experiment("--seeds=1", *words)
        top1.build = build
        top1.python = mock.Mock(return_value="python")
        top1.output = mock.Mock(return_value=torch)
        top1.train = mock.Mock(return_value=0.9)
        top1.prepare()
        self.assertEqual({row["top1"] for row in top1.measure_all()}, {0.9})
        return [call.args[0]["by"] for call in top1.train.call_args_list]

    def test_a_new_trainer_repeats_only_its_own_runs(self):
        self.assertEqual(self.trained(), self.BOTH)
        self.assertEqual(self.trained(build="B"), ["chorale"])
        self.assertEqual(self.trained(torch="2.1"), ["pytorch"])
        self.assertEqual(self.trained(), [])

    def test_options_and_the_recipe_count(self):
        self.trained()
        self.assertEqual(self.trained("--threads=2"), self.BOTH)
        self.assertEqual(self.trained("--epochs=2"), self.BOTH)
        self.assertEqual(self.trained("--epochs=2.0"), [])
        (self.out / "recipes/fashion-cnn.txt").write_text("epochs=1\n")
        self.assertEqual(self.trained(), self.BOTH)

    def test_shards_count_but_their_caches_do_not(self):
        data = f"--data={self.out}"
        (self.out / "train-0.tar").write_text("images")
        self.trained(data)
        (self.out / "train-0.tar.index").write_text("cache")
        self.assertEqual(self.trained(data), [])
        (self.out / "train-0.tar").write_text("other images")
        self.assertEqual(self.trained(data), self.BOTH)

    def test_a_row_of_an_unknown_build_is_kept_but_not_reused(self):
        path = self.out / "accuracy.csv"
        path.write_text("recipe,by,seed,epochs,top1,seconds\nfashion-cnn,chorale,1,,0.5,60\n")
        self.assertEqual(self.trained(), self.BOTH)
        lines = path.read_text().splitlines()
        self.assertEqual(lines[0], "recipe,by,seed,epochs,top1,seconds,inputs")
        self.assertEqual(lines[1], "fashion-cnn,chorale,1,,0.5,60,")


class DefaultSweep(InFolder):
    name = "default_sweep"

    def test_an_earlier_build_gets_its_own_rows_again(self):
        empty = dict.fromkeys(self.module.KEPT_COLUMNS, "")
        rows = [
            {**empty, "key": "program=A", "program": "A", "status": "ok", "step_ms": 1},
            {**empty, "key": "program=B", "program": "B", "status": "ok", "step_ms": 2},
        ]
        folder = self.out / "default"
        folder.mkdir()
        (folder / "runs.csv").write_text(tables.to_csv(rows))
        (folder / "provenance.json").write_text(json.dumps({"keys": ["program=A"]}))
        sweep = self.experiment()
        sweep.output = mock.Mock()
        self.assertEqual(tables.column(sweep.measure(), "step_ms"), [1])


class Advice(InFolder):
    name = "advice"

    def test_a_changed_model_needs_another_folder(self):
        first = self.module.write_profile(self.out, "even")
        self.assertEqual(self.module.write_profile(self.out, "even"), first)
        self.module.MODELS["even"].pop()
        with self.assertRaisesRegex(Failure, "use another --out"):
            self.module.write_profile(self.out, "even")
