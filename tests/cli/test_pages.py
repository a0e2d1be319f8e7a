"""Tests the wire formats with pages in chorale train, sim, bench and verify."""

import itertools
import json
import os
import random
import shutil
import subprocess
from pathlib import Path

from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import BUILD, PROGRAM

TRAIN = (
    "train --model=lenet --data=data --image-size=16 --batch=2 --threads=1 --eval=never "
    "--augment=none --lr=0.01 --lr-schedule=constant --bucket=64K --steps=4"
)
SIMULATED = "--platform=ethernet-1g --profile=p100-fp32"
RESNET = (
    "sim train --platform=ethernet-1g --nodes=32x4 --profile=p100-fp32 --batch=32 "
    "--method=auto --overlap=forward --bucket=4M"
)
LAYOUTS = ("2+1", "3+2", "1+3+2")
SAMPLE = os.environ.get("CHORALE_TEST_SAMPLE")
SIM = "sim train --platform=ethernet-1g --parameters=1M --pass=0.1s"


def running_statistics(path):
    """Return the bytes of the batch norms' means and variances in a safetensors file."""
    with open(path, "rb") as file:
        header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
        data = file.read()
    names = [name for name in header if "running_" in name]
    return {name: data[slice(*header[name]["data_offsets"])] for name in names}


class Training(InFolder):
    def setUp(self):
        super().setUp()
        labels = [0, 1, 2, 3] * 12
        for part in "train", "t10k":
            write_idx("data", part, images_of(labels, side=16), labels)

    def on_mock_gpu(self, words, toy=""):
        environment = {**os.environ, "CHORALE_MODULES": str(BUILD / "toy"), "CHORALE_TOY": toy}
        done = self.run_chorale(f"{words} --device=cuda --json", env=environment)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def expect_equal_runs(self, options):
        run = f"{TRAIN} {options}"
        real = self.result(f"{run} --checkpoint=2 --out=real")
        self.assertEqual(len(set(real["parameter_hash"])), 1)
        self.assertTrue(0 < real["wire_sum_error"] < 0.2, real["wire_sum_error"])
        others = {
            "simulated": self.result(f"{run} {SIMULATED}"),
            "resumed": self.result(f"{run} --resume=real/checkpoint-000000002 --out=resumed"),
            "on a mock GPU": self.on_mock_gpu(run),
            "on a mock GPU that cannot code": self.on_mock_gpu(run, "coder=0"),
        }
        for name, other in others.items():
            with self.subTest(name):
                self.assertEqual(other["parameter_hash"], real["parameter_hash"])
                self.assertEqual(other["bytes_sent"], real["bytes_sent"])
                self.assertAlmostEqual(other["wire_sum_error"], real["wire_sum_error"], delta=1e-9)

    def test_forward_overlap_has_the_same_bits_everywhere(self):
        self.expect_equal_runs("--nodes=2+1 --method=ring --overlap=forward --wire=quantized")

    def test_double_buffering_has_the_same_bits_everywhere(self):
        self.expect_equal_runs("--nodes=3+2 --method=double-buffered:inner=rd --wire=mxfp4")

    def test_diloco_has_the_same_bits_everywhere(self):
        self.expect_equal_runs(
            "--nodes=1+3+2 --method=diloco:period=2,inner=auto --wire=quantized:bits=3.5"
        )

    def test_a_method_uses_auto_unless_it_names_its_allreduce(self):
        for method, wire in (
            ("double-buffered:predict=none", "quantized"),
            ("diloco:period=2", "mxfp4"),
            ("slowmo:period=2", "quantized:bits=3"),
        ):
            run = f"{TRAIN} --nodes=5x1 {SIMULATED} --wire={wire} --method={method}"
            plain, circulant, ring = (
                self.result(run + inner)["parameter_hash"]
                for inner in ("", ",inner=circulant", ",inner=ring")
            )
            self.assertEqual(plain, circulant, method)
            self.assertNotEqual(plain, ring, method)

    def test_a_resumed_run_keeps_its_allreduce(self):
        run = f"{TRAIN} --nodes=5x1 {SIMULATED} --wire=quantized"
        for typed, inner in ("db", "auto"), ("db:inner=ring", "ring"):
            whole = self.result(f"{run} --method={typed} --checkpoint=2 --out={inner}")
            resolved = f"double-buffered:inner={inner},predict=local"
            self.assertEqual(whole["resolved_method"], resolved)
            for number, method in enumerate(["", f"--method={typed}"]):
                resume = f"--resume={inner}/checkpoint-000000002 --out={inner}{number}"
                resumed = self.result(f"{run} {method} {resume}")
                self.assertEqual(resumed["parameter_hash"], whole["parameter_hash"])
        other = f"{run} --method=db --resume=ring/checkpoint-000000002 --out=other"
        self.refused(other, "inner=ring")

    def test_the_statistics_of_batch_norms_are_averaged_exactly(self):
        """ResNet-20 has enough of them for pages. No message affects those of the first step."""
        words = TRAIN.replace("lenet", "resnet20").replace("--steps=4", "--steps=1")
        statistics = []
        for number, options in enumerate(["f32", "mxfp4", f"mxfp4 {SIMULATED}"]):
            self.result(
                f"{words} --nodes=2+1 --method=ring --save={number}.safetensors --wire={options}"
            )
            statistics.append(running_statistics(f"{number}.safetensors"))
        self.assertGreater(len(statistics[0]), 30)
        self.assertEqual(statistics[1:], [statistics[0]] * 2)

    def test_every_algorithm_has_the_same_bits_everywhere(self):
        """With a bucket for each tensor, some vectors are shorter than a page."""
        names = [
            entry["name"]
            for entry in self.result("list")["algorithms"]
            if entry["kind"] == "schedule" and {"any-size", "equal-bits"} <= set(entry["traits"])
        ]
        self.assertGreater(len(names), 25)
        cases = list(itertools.product(names, LAYOUTS))
        for name, nodes in random.Random(SAMPLE).sample(cases, 4) if SAMPLE else cases:
            choose = random.Random(f"{SAMPLE} {name} {nodes}")
            wire = choose.choice(("quantized:bits=3.5", "quantized", "mxfp4"))
            bucket = choose.choice(("64K", "tensor --tiny-buckets=keep"))
            options = f"--nodes={nodes} --method={name} --wire={wire} --bucket={bucket}"
            with self.subTest(options):
                self.expect_equal_runs(options)
            for folder in "real", "resumed":
                shutil.rmtree(folder, ignore_errors=True)

    def test_one_node_sends_f32_and_says_so(self):
        run = f"{TRAIN} -n 3 --method=ring"
        done = self.run_chorale(f"{run} --wire=quantized --out=paged")
        self.assertIn("wire f32, because quantized encodes only between nodes", done.stdout)
        paged, plain = json.loads(Path("paged/summary.json").read_text()), self.result(run)
        self.assertEqual(paged["parameter_hash"], plain["parameter_hash"])
        self.assertEqual(paged["bytes_sent"], plain["bytes_sent"])
        self.assertIsNone(paged["wire_sum_error"])
        self.assertEqual(paged["wire"], "f32")

    def test_a_run_whose_sums_would_be_too_short_needs_insisting(self):
        run = f"{TRAIN} --nodes=2+1 --method=ring --wire=quantized:bits=2"
        for where in "", SIMULATED:
            self.refused(f"{run} {where}", "too short", "check=no")
        summary = self.result(f"{run},check=no --checkpoint=2 --out=run")
        self.assertEqual(summary["wire"], "quantized:bits=2,check=no")
        resumed = self.result(f"{run},check=no --resume=run/checkpoint-000000002 --out=resumed")
        self.assertEqual(resumed["parameter_hash"], summary["parameter_hash"])

    def test_times_for_other_nodes_need_another_training(self):
        self.result(f"{TRAIN} --nodes=2+1 --method=ring --wire=quantized {SIMULATED} --out=run")
        added = "train --add-times=run --platform=ethernet-10g --profile=p100-fp32"
        self.refused(f"{added} --nodes=1+2", "--wire can round differently", "--nodes=2+1")


class Simulation(InFolder):
    def test_three_bits_keep_128_gpus_busy_on_gigabit_ethernet(self):
        self.assertGreaterEqual(self.result(f"{RESNET} --wire=quantized:bits=3")["efficiency"], 0.9)

    def test_memory_does_not_grow_with_the_square_of_the_workers(self):
        def peak_kib(words):
            with subprocess.Popen([PROGRAM, *words.split()], stdout=subprocess.DEVNULL) as process:
                _, status, usage = os.wait4(process.pid, 0)
            self.assertEqual(status, 0)
            return usage.ru_maxrss

        for words in (
            "sim allreduce --platform=ethernet-1g --nodes=320x4 --allreduce=auto",
            "explain --nodes=256x4 --allreduce=ring",
        ):
            plain, paged = (
                peak_kib(f"{words} --bytes=1M --wire={w}") for w in ("f16", "quantized:bits=5")
            )
            self.assertLess(paged, 2 * plain, words)

    def test_explain_describes_what_the_simulator_runs(self):
        words = "--nodes=8x2 --wire=quantized --bytes=25M --platform=ethernet-1g --allreduce="
        simulated = self.result(f"sim allreduce {words}auto")
        (explained,) = self.result(f"explain {words}auto")["rows"]
        (method,) = self.result(f"explain {words}double-buffered")["rows"]
        for row in explained, method:
            self.assertEqual(row["exchanges"][0]["decided"], simulated["decided"])
        self.assertAlmostEqual(explained["simulated_us"], simulated["time_us"])

    def test_the_expected_error_is_that_of_random_vectors(self):
        """A dithered quantizer with 8 bits has an error of 4^-8 times a few, so errors just add."""
        errors = {}
        for spec, nodes in ("ring", "9x1"), ("ring", "9x3"), ("all-pairs", "9x1"), ("rhd", "8x1"):
            words = f"explain --nodes={nodes} --wire=quantized:bits=8 --allreduce={spec}"
            errors[spec, nodes] = self.result(f"{words} --bytes=1M")["rows"][0]["wire_sum_error"]
        once = errors["ring", "9x1"] / 5
        self.assertTrue(4**-8 < once < 4**-7, once)
        self.assertAlmostEqual(errors["all-pairs", "9x1"] / once, 8 / 9 + 1, 3)
        self.assertAlmostEqual(errors["rhd", "8x1"] / once, 3 / 2 + 1, 3)
        self.assertAlmostEqual(errors["ring", "9x3"] / once, 5, delta=0.5)

    def test_bytes_between_nodes_are_nominal(self):
        ring = f"{SIM} --nodes=5x1 --method=ring"
        plain = self.result(ring)["bytes_sent_per_step"]
        for wire, bits in ("quantized:bits=2.5,check=no", 2.5), ("quantized", 4), ("mxfp4", 4.25):
            sent = self.result(f"{ring} --wire={wire}")["bytes_sent_per_step"]
            self.assertAlmostEqual(sent / plain * 32 / bits, 1, delta=0.02, msg=wire)

    def test_a_method_uses_auto_unless_it_names_its_allreduce(self):
        methods = "db db:inner=rhd db:inner=ring".split()
        options = " ".join(f"--method={method}" for method in methods)
        sim = "sim train --platform=ethernet-1g --parameters=100k --pass=1us --nodes=8x1"
        plain, halving, ring = self.result(f"{sim} {options} --wire=quantized")["rows"]
        self.assertEqual(plain["step_ms"], halving["step_ms"])
        self.assertGreater(ring["step_ms"], plain["step_ms"])
        self.assertEqual(ring["allreduce"], "double-buffered:inner=ring")
        self.assertEqual(ring["resolved_method"], "double-buffered:inner=ring,predict=local")
        plain, _, ring = self.result(f"{sim} {options} --wire=f16")["rows"]
        self.assertEqual(plain["step_ms"], ring["step_ms"])

    def test_the_simulator_refuses_what_a_real_run_would(self):
        words = "--nodes=32x1 --method=ring --wire=quantized:bits=3"
        for command in SIM, "sim allreduce --platform=ethernet-1g --bytes=1M":
            self.refused(f"{command} {words} --json", "too short", "allreduce auto")
            self.result(f"{command} {words},check=no")

    def test_auto_leaves_measured_times_if_their_winner_is_refused(self):
        Path("costs.csv").write_text("allreduce,workers,bytes,time_us\nring,32,1048576,1\n")
        words = "sim allreduce --platform=ethernet-1g --nodes=32x1 --method=auto:costs=costs.csv"
        for bits, chosen in (4, "ring"), (3, "halving-doubling"):
            decided = self.result(f"{words} --bytes=1M --wire=quantized:bits={bits}")["decided"]
            self.assertIn(chosen, decided.split()[0])

    def test_methods_that_send_weights_are_refused_with_the_cause(self):
        causes = {
            "gossip:graph=random-matching": "does not repeat",
            "local": "exchanges parameters",
            "choco": "only for sums of gradients",
            "async-diloco": "needs an allreduce of all workers",
        }
        for method, cause in causes.items():
            self.refused(f"{SIM} --nodes=2x2 --method={method} --wire=mxfp4 --json", cause)


class Collectives(InFolder):
    def test_bench_checks_the_results(self):
        bench = "bench --nodes=2+1 --sizes=4,64K --iters=1 -w 0 --check --transport=tcp"
        rows = self.result(f"{bench} --method=ring,rd,auto --wire=quantized:bits=8")["rows"]
        self.assertEqual(len(rows), 12)
        for row in rows:
            self.assertEqual((row["wrong"], row["equal_bits"]), (0, True), row)

    def test_bench_refuses_sums_that_would_be_too_short(self):
        bench = "bench --nodes=2+1 --sizes=64K --iters=1 -w 0 --transport=tcp --method=ring"
        self.refused(f"{bench} --wire=quantized:bits=2", "too short")

    def test_every_algorithm_is_proved_on_unequal_nodes(self):
        done = self.run_chorale("verify --method=all --nodes=3+1+2")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
