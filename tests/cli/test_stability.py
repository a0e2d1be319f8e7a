"""Tests the warnings about unstable methods, and about models that cannot learn."""

import itertools
import os
import re
import tempfile
import unittest

from tests.running import LIBRARY, run_chorale

try:
    import chorale.convex
except ImportError:
    raise unittest.SkipTest("NumPy is not installed") from None

from chorale._bindings import _turns

CHAINERMN = "double-buffered:predict=none"
CHANGING_GRAPH = "gradient-tracking:graph=one-peer-exponential"


def run(*words):
    return run_chorale(words)


def warning(method, workers, rate, momentum=0.9):
    with _turns.Loop(None, [1] * 4, method=method, workers=workers) as loop:
        return loop.instability(rate, momentum)


def converges(method, workers, rate, momentum):
    """Train with the library's real exchanges, on unequal data with the curvature 2."""
    steps = chorale.convex.iterates(
        method, workers, [0], lambda rank, x: 2 * (x - rank**2 % 7), rate, momentum=momentum
    )
    return abs(next(itertools.islice(steps, 299, None))).max() < 7


def setUpModule():
    os.environ["CHORALE_LIBRARY"] = LIBRARY


class BatchNorms(unittest.TestCase):
    def test_one_value_per_channel_is_refused(self):
        train = "train -n 3 --model=cnn --data=synthetic --steps=1 --eval=never --threads=1 --json"
        for words, is_refused in (
            ("--batch=1 --image-size=8 --accumulate=2", True),
            ("--batch=1 --image-size=8 --platform=ideal --profile=p100-fp32", True),
            ("--batch=1 --image-size=8 --bn=sync", False),
            ("--batch=2 --image-size=8", False),
            ("--batch=1 --image-size=16", False),
        ):
            with tempfile.TemporaryDirectory() as folder:
                command = f"{train} {words} --out={folder}/run".split()
                said = run_chorale(command, 2 if is_refused else 0).stderr
            self.assertEqual("one value per channel" in said, is_refused, words)


class Stability(unittest.TestCase):
    def test_gradients_that_are_one_step_old_need_a_rate_below_one_minus_the_momentum(self):
        for momentum, workers in (0.9, 3), (0.8, 7):
            limit = (1 - momentum) / 2
            self.assertEqual(warning(CHAINERMN, workers, 0.95 * limit, momentum), "")
            self.assertIn("may diverge", warning(CHAINERMN, workers, 1.5 * limit, momentum))

    def test_each_cure_works(self):
        for method, workers in (
            (CHANGING_GRAPH, 16),
            (CHANGING_GRAPH, 13),
            (CHAINERMN, 3),
        ):
            text = warning(method, workers, 0.1)
            self.assertFalse(converges(method, workers, 0.1, 0.9))
            self.assertTrue(
                converges(method, workers, 0.1, float(re.search(r"--momentum=([\d.]+)", text)[1])),
                text,
            )
            self.assertTrue(
                converges(method, workers, 0.1 / int(re.search(r"1/(\d+)", text)[1]), 0.9), text
            )
            self.assertEqual("graph=ring" in text, method == CHANGING_GRAPH)
            self.assertEqual("use predict=local, or" in text, method == CHAINERMN)
        self.assertTrue(converges("double-buffered:predict=local", 3, 0.1, 0.9))
        self.assertEqual(warning("double-buffered:predict=local", 3, 0.1), "")
        self.assertTrue(converges("gradient-tracking:graph=ring", 16, 0.1, 0.9))

    def test_the_defaults_stay_silent_at_any_rate(self):
        stable = set(_turns.names("method")) - {
            "double-buffered"
        }  # The library knows no optimizer.
        for method, workers, rate in itertools.product(
            [*stable, "async-diloco", "ad-psgd"], (5, 16), (0.1, 30)
        ):
            self.assertEqual(warning(method, workers, rate), "", (method, workers, rate))

    def test_stale_outer_steps(self):
        for workers in 4, 17:
            self.assertIn("momentum=0", warning("async-diloco:momentum=0.9", workers, 0.01))
            for cure in "momentum=0", "momentum=0,rate=1", "update=delayed":
                self.assertEqual(warning(f"async-diloco:{cure}", workers, 0.01), "")
        self.assertEqual(warning("async-diloco:momentum=0.9", 1, 0.01), "")

    def trainer(self, method, *words):
        with tempfile.TemporaryDirectory() as out:
            return run(
                "train",
                f"--allreduce={method}",
                "--model=lenet",
                "--image-size=16",
                "--data=synthetic",
                "--steps=3",
                "--lr-batch=0",
                "--eval=never",
                "--checkpoint=never",
                "--threads=1",
                f"--out={out}/run",
                "--json",
                *words,
            ).stderr

    def test_the_trainer_warns_once_on_real_and_simulated_workers(self):
        simulated = "--platform=ideal", "--profile=p100-fp32"
        self.assertEqual(self.trainer(CHAINERMN, "-n3").count("may diverge"), 1)
        self.assertEqual(
            self.trainer(CHANGING_GRAPH, "-n16", *simulated).count("use graph=ring"), 1
        )
        self.assertEqual(self.trainer("sparta", "-n3", *simulated).count("many local"), 1)
        for method, option in (
            ("double-buffered", "--optimizer=adamw"),
            ("double-buffered", "--seed=1"),
            (CHAINERMN, "--momentum=0.6"),
            ("noloco", "--batch=32"),
            ("diloco", "--model=cnn"),
            ("sparta", "--wire=f32"),
            ("gossip:period=100", "--seed=1"),
            ("choco", "--seed=1"),
        ):
            self.assertNotIn("diverge", self.trainer(method, "-n3", *simulated, option))
