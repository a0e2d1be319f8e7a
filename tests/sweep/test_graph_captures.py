"""Checks on the fake device that the sweep's untimed steps hold every capture of a CUDA graph.

A capture in a timed step would slow some algorithms and not others. Graphs are keyed by the
addresses of the parameters and the gradient, so a method that rotates its vectors captures later.
"""

import os
import re
import shlex
import tempfile
import unittest

from chorale.sweep.command_line import defaults
from tests.running import BUILD, run_chorale

SWEEP = (
    "sweep --dry-run --device=cuda --modes=measured "
    "--model=cnn --image-size=8 --batch=2 --data=synthetic"
)


def setUpModule():
    if not (BUILD / "fake/chorale-device-cuda.so").exists():
        raise unittest.SkipTest("the fake device needs the CUDA toolkit")


class Captures(unittest.TestCase):
    def chorale(self, words):
        environment = {
            **os.environ,
            "CHORALE_MODULES": str(BUILD / "fake"),
            "CHORALE_FAKE": "idle report-captures gpus=9",
            "CHORALE_CUDA_IPC": "0",
        }
        return run_chorale(words, env=environment)

    def check(self, spec, workers):
        """Run the sweep's own command for an algorithm, and return the step of its last capture.

        The command is the one for 2 workers, because the sweep refuses many more workers than
        cores. It never skips fewer steps for more workers.
        """
        with tempfile.TemporaryDirectory(prefix="chorale-captures-") as folder:
            plan = self.chorale(
                [*SWEEP.split(), "--gpus=2", f"--allreduce={spec}", f"--results={folder}"]
            ).stdout
            (command,) = re.findall(r" (train --.*) -n 2$", plan, re.MULTILINE)
            words = shlex.split(command)
            report = self.chorale([*words, "-n", str(workers), "--deterministic"]).stderr
        given = dict(word[2:].split("=", 1) for word in words if "=" in word)
        steps = [
            int(step)
            for step in re.findall(
                rf"last graph capture was in step (\d+) of {given['steps']}\n", report
            )
        ]
        self.assertEqual(len(steps), workers, report)
        self.assertLess(max(steps), int(given["timing-skip"]))
        return max(steps)

    def test_the_default_algorithms(self):
        for spec in defaults.SPECS.split():
            with self.subTest(spec):
                self.check(spec, 2)

    def test_gossip_with_more_distinct_steps(self):
        self.check("gossip", 9)

    def test_diloco_which_reads_one_vector_once_per_round(self):
        self.assertEqual(self.check("diloco", 3), 30)  # The first step that reads it.
