"""Tests chorale train --peers, in which one real worker stands for all."""

import json
import os
from pathlib import Path

from tests.cli.trainings import InFolder
from tests.running import BUILD

FIVE = ("ring", "rhd", "hierarchical", "double-buffered", "gossip")
PARAMETERS = 240_000
VECTOR_BYTES = 4 * PARAMETERS
SMALL = (
    "train --model=lenet --data=synthetic --image-size=16 --batch=2 --threads=1 --steps=3 "
    "--deadline=20"
)


def write_platform(latency="10us", bandwidth="10GB/s"):
    Path("links.txt").write_text(
        "platform links\nnode workers=2\nlink intra latency=1us bandwidth=100GB/s\n"
        f"link inter latency={latency} bandwidth={bandwidth}\nreduce cost=0.02ns/B\n"
    )


def replay(parameters=PARAMETERS):
    Path("model.txt").write_text(
        f"model mine parameters={parameters}\ndevice mine\nkind gpu\n"
        "step fixed=1ms per_image=0ms backward=0.5\n"
    )
    return "train --device=replay:model.txt --peers=links.txt --steps=3"


class Times(InFolder):
    """A busy machine only lengthens steps, so most limits are lower ones."""

    def shortest_step_s(self, options, parameters=PARAMETERS):
        self.result(f"{replay(parameters)} {options} --out=run")
        lines = Path("run/metrics.jsonl").read_text().splitlines()
        os.rename("run", f"run-{len(os.listdir())}")
        return min(json.loads(line)["step_ms"] for line in lines) / 1e3

    def test_the_workers_of_a_node_share_its_link(self):
        write_platform(bandwidth="10MB/s")
        leaves_a_node = {"ring": 2 * 5 / 6, "hierarchical": 2 * 2 / 3, "gossip": 1}
        for algorithm, vectors in leaves_a_node.items():
            with self.subTest(algorithm):
                seconds = self.shortest_step_s(f"--nodes=3x2 --allreduce={algorithm}")
                self.assertGreater(seconds, 0.99 * vectors * VECTOR_BYTES / 10e6)

    def test_a_ring_meets_the_slow_link_at_every_fourth_hop(self):
        write_platform(latency="100ms")
        seconds = self.shortest_step_s("--nodes=2x4 --allreduce=ring", parameters=800)
        hops = 2 * (8 - 1)
        self.assertGreater(seconds, 0.99 * 0.1 * hops / 4)
        self.assertLess(seconds, 0.1 * hops * 3 / 4)

    def test_a_vector_with_empty_chunks_still_goes_round_the_ring(self):
        write_platform(latency="20ms")
        seconds = self.shortest_step_s("--nodes=7x1 --allreduce=ring", parameters=1)
        self.assertGreater(seconds, 0.02 * 7)


class Schedules(InFolder):
    def setUp(self):
        super().setUp()
        write_platform()

    def test_each_algorithm_completes_or_is_refused(self):
        completed = set()
        for entry in self.result("list")["algorithms"]:
            for options in "--nodes=4x2 --segment=16K", "--nodes=3x1 --window=1 --segment=66K":
                with self.subTest(entry["name"], options=options):
                    words = f"{replay(100_003)} --allreduce={entry['name']} {options} --deadline=20"
                    done = self.run_chorale(words)
                    self.assertIn(done.returncode, (0, 2, 3), done.stderr)
                    self.assertLessEqual(len(done.stderr.splitlines()), 1, done.stderr)
                    if done.returncode == 0:
                        completed.add(entry["name"])
        self.assertLessEqual({"ring", "all-pairs", "hierarchical", "diloco", "sgp"}, completed)

    def test_the_five_send_what_a_real_rank_sends_on_every_device(self):
        gpu = {**os.environ, "CHORALE_MODULES": str(BUILD / "toy")}
        for algorithm in FIVE:
            for wire in "f32", "f16", "quantized:bits=4":
                run = f"{SMALL} --nodes=2x2 --allreduce={algorithm} --wire={wire} --segment=32K"
                real = self.result(f"{run} --checkpoint=never --eval=never")["bytes_sent"]
                for device in "cpu", "cuda":
                    with self.subTest(algorithm, wire=wire, device=device):
                        words = f"{run} --peers=links.txt --device={device} --json"
                        done = self.run_chorale(words, env=gpu)
                        self.assertEqual(done.returncode, 0, done.stderr)
                        sent = json.loads(done.stdout)["bytes_sent"]
                        # Only every other worker of a ring sends between nodes.
                        is_typical = algorithm not in ("ring", "double-buffered") or wire[0] == "f"
                        self.assertTrue(not is_typical or abs(sent / real - 1) < 0.05, (sent, real))

    def test_the_results_are_labelled_and_hold_no_model(self):
        summary = self.result(f"{SMALL} -n 128 --peers=links.txt --out=run")
        self.assertEqual((summary["mode"], summary["peers"]), ("peers", "links.txt"))
        self.assertEqual((summary["workers"], summary["nodes"]), (128, "64x2"))
        self.assertAlmostEqual(summary["images_per_s"] * summary["step_ms"], 128 * 2 * 1e3, 3)
        for field in "loss_last", "top1", "consensus", "model_file", "wire_sum_error":
            self.assertIsNone(summary[field], field)
        self.assertEqual(summary["parameter_hash"], [])
        self.assertEqual(sorted(os.listdir("run")), ["metrics.jsonl", "summary.json"])

    def test_what_one_worker_cannot_stand_for_is_refused(self):
        run = f"{SMALL} -n 6 --peers=links.txt"
        for options, cause in {
            "--allreduce=binomial": "do not all send and receive alike",
            "--allreduce=rhd": "do not all send and receive alike",
            "--allreduce=ad-psgd": "partners that depend on time",
            "--allreduce=mpi": "MPI and NCCL",
            "--nodes=1x2/2x2": "unequal links",
            "--inject=straggler=1:2": "all behave like this worker",
            "--bn=sync": "share no batch norms",
            "--save=model.safetensors": "train no model",
            "--checkpoint=end": "trains no model",
            "--platform=ethernet-1g": "are not simulated",
        }.items():
            with self.subTest(options):
                self.refused(f"{run} {options}", cause)
