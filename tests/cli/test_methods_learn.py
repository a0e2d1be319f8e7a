"""Trains lenet on Fashion-MNIST for one epoch with each method and preset, and no other option."""

import json
import tempfile
import unittest
from pathlib import Path

from tests.running import run_chorale

DATA = Path("/usr/share/datasets/fashion-mnist")
TRAIN = (
    "train --model=lenet --image-size=16 --platform=ideal --profile=p100-fp32 "
    "--eval-workers=0 --checkpoint=never --json"
)


def method_names():
    """Return the methods, and the presets that stand for one."""
    catalogue = json.loads(run_chorale(["list", "--json"]).stdout)
    methods = [each["name"] for each in catalogue["algorithms"] if each["kind"] == "method"]
    presets = catalogue["presets"]
    return methods + [each["name"] for each in presets if each["spec"].split(":")[0] in methods]


@unittest.skipUnless(DATA.is_dir(), "install Debian's dataset-fashion-mnist")
class Learning(unittest.TestCase):
    def expect_all_learn(self, words, least_top1):
        """Chance is 0.1, and the ring reaches 0.8."""
        names = method_names()
        self.assertGreaterEqual(len(names), 18)
        for name in names:
            with self.subTest(name), tempfile.TemporaryDirectory() as folder:
                done = run_chorale(f"{TRAIN} --method={name} {words}".split(), cwd=folder)
                summary = json.loads(done.stdout)
                self.assertGreater(summary["top1_average"] or summary["top1"], least_top1)
                self.assertNotIn("diverge", done.stderr)

    def test_on_16_workers(self):
        self.expect_all_learn("-n 16", 0.65)

    def test_on_31_workers_with_another_seed(self):
        """RelaySum's updates need 30 of these 120 steps to cross its chain."""
        self.expect_all_learn("-n 31 --seed=7", 0.5)
