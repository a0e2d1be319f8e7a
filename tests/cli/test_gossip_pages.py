"""Tests gossip that sends differences in a few bits, in chorale train, sim and explain."""

import json
import os

from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import BUILD

TRAIN = (
    "train --model=lenet --data=data --image-size=16 --batch=2 --threads=1 --eval=never "
    "--augment=none --lr=0.01 --lr-schedule=constant --bucket=64K --steps=8"
)
TWO_BITS = "--wire=quantized:bits=2"
SIMULATED = "--platform=ethernet-1g --profile=p100-fp32"


class Training(InFolder):
    def setUp(self):
        super().setUp()
        labels = [0, 1, 2, 3] * 36
        for part in "train", "t10k":
            write_idx("data", part, images_of(labels, side=16), labels)

    def on_mock_gpu(self, words, toy=""):
        environment = {**os.environ, "CHORALE_MODULES": str(BUILD / "toy"), "CHORALE_TOY": toy}
        done = self.run_chorale(f"{words} --device=cuda --json", env=environment)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def expect_equal_runs(self, options):
        """The checkpoint comes after all links have started, and some have sent pages."""
        run = f"{TRAIN} {options}"
        real = self.result(f"{run} --checkpoint=5 --out=real")
        self.assertTrue(0 < real["wire_sum_error"] < 0.2, real["wire_sum_error"])
        others = {
            "simulated": self.result(f"{run} {SIMULATED} --checkpoint=5 --out=simulated"),
            "on a mock GPU": self.on_mock_gpu(f"{run} --checkpoint=5 --out=gpu"),
            "on a mock GPU that cannot code": self.on_mock_gpu(run, "coder=0"),
        }
        resume = f"{run} --resume={{0}}/checkpoint-000000005 --out={{0}}-{{1}}".format
        others["resumed"] = self.result(resume("real", 1))
        others["resumed from a simulation"] = self.result(resume("simulated", 1))
        others["resumed in a simulation"] = self.result(f"{resume('real', 2)} {SIMULATED}")
        others["resumed on a mock GPU"] = self.on_mock_gpu(resume("gpu", 1))
        for name, other in others.items():
            with self.subTest(name):
                self.assertEqual(other["parameter_hash"], real["parameter_hash"])
                self.assertEqual(other["bytes_sent"], real["bytes_sent"])

    def test_three_unequal_nodes_have_the_same_bits_everywhere(self):
        self.expect_equal_runs(f"--nodes=1+3+2 --method=gossip:order=overlapped {TWO_BITS}")

    def test_five_nodes_have_the_same_bits_everywhere(self):
        self.expect_equal_runs(f"--nodes=5x1 --method=gossip:period=7,final=mean {TWO_BITS}")

    def test_six_nodes_have_the_same_bits_everywhere(self):
        self.expect_equal_runs("--nodes=6x1 --method=gossip:graph=ring --wire=mxfp4")

    def test_push_sum_between_workers_has_the_same_bits_everywhere(self):
        method = "sgp:graph=[one-peer-exponential:over=workers]"
        self.expect_equal_runs(f"--nodes=2+1 --method={method} --overlap=forward {TWO_BITS}")

    def test_the_links_start_afresh_for_other_workers(self):
        """So the two steps after the change are those of f32, apart from rounding."""
        run = f"{TRAIN} --method=gossip {TWO_BITS}"
        self.result(f"{run} --nodes=5x1 --checkpoint=6 --out=five")
        changed = "--nodes=3x1 --change-workers --resume=five/checkpoint-000000006 --out=three"
        summary = self.result(f"{run} {changed}")
        plain = self.result(f"{TRAIN} --method=gossip --nodes=3x1")
        self.assertEqual(summary["bytes_sent_per_step"], plain["bytes_sent_per_step"])

    def test_the_timing_skips_the_first_messages_but_not_a_long_period(self):
        run = f"{TRAIN} --nodes=3x1 {TWO_BITS} --method=gossip"
        self.assertEqual(self.result(run)["steps_timed"], 5)
        self.assertEqual(self.result(f"{run}:period=100")["steps_timed"], 4)


class Simulation(InFolder):
    def test_a_run_sends_f32_once_on_each_link(self):
        words = f"explain gossip --nodes=4x1 --bytes=4M {TWO_BITS}"
        (steady,), (run,) = (self.result(words + steps)["rows"] for steps in ("", " --steps=10"))
        self.assertAlmostEqual(steady["step_bytes"] / 2**22, 2 / 32, delta=0.001)
        self.assertEqual(run["run_bytes"], 2 * 2**22 + 8 * steady["step_bytes"])
        self.assertEqual(run["link_bytes"], 4 * 2**22)
