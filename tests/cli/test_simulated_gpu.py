"""Tests simulated workers that compute on a GPU, against real workers on the mock GPU."""

import json
import os

from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import BUILD

TRAIN = (
    "train --model=cnn --data=data --image-size=12 --batch=2 --eval=end --eval-images=8 "
    "--augment=none --lr=0.01 --lr-schedule=constant --bucket=64K --steps=6 --device=cuda"
)
SIMULATED = "--platform=ethernet-1g --profile=p100-fp32"
COMPARED = ("parameter_hash", "state_hash", "bytes_sent", "top1_average", "test_loss_average")


class OnMockGpu(InFolder):
    modules = BUILD / "toy"

    def setUp(self):
        super().setUp()
        labels = [0, 1, 2, 3] * 18
        for seed, part in enumerate(("train", "t10k")):
            write_idx("data", part, images_of(labels, seed=seed), labels)

    def use_fake_device(self):
        self.modules = BUILD / "fake"
        if not (self.modules / "chorale-device-cuda.so").exists():
            self.skipTest("the fake device needs the CUDA toolkit")

    def train(self, options, toy=""):
        environment = {**os.environ, "CHORALE_MODULES": str(self.modules)}
        environment["CHORALE_TOY" if self.modules.name == "toy" else "CHORALE_FAKE"] = toy
        return self.run_chorale(f"{TRAIN} {options} --json", env=environment)

    def summary(self, options, toy=""):
        done = self.train(options, toy)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def expect_equal(self, real, simulated):
        for field in COMPARED:
            self.assertEqual(simulated[field], real[field], field)
        for field in "consensus", "wire_sum_error":
            self.assertAlmostEqual(simulated[field] or 0, real[field] or 0, 9, field)

    def expect_bits_of_real_workers(self, options, toy=""):
        real = self.summary(f"{options} --deterministic --threads=1 --checkpoint=never", toy)
        self.expect_equal(real, self.summary(f"{options} {SIMULATED} --checkpoint=never", toy))


class Bits(OnMockGpu):
    def test_each_method_has_the_bits_of_real_workers_or_both_refuse(self):
        listed = self.result("list")["algorithms"]
        methods = ["ad-psgd", *(each["name"] for each in listed if each["kind"] == "method")]
        trained = set()
        for seed, method in enumerate(methods):
            with self.subTest(method):
                options = f"--nodes=2+1 --method={method} --checkpoint=never"
                simulated = self.train(f"{options} {SIMULATED} --out={method}", f"seed={seed}")
                if os.path.exists(f"{method}/meetings.txt"):
                    options += f" --meetings={method}/meetings.txt"
                real = self.train(f"{options} --deterministic --threads=1")
                self.assertEqual(simulated.returncode, real.returncode, simulated.stderr)
                if real.returncode == 0:
                    self.expect_equal(json.loads(real.stdout), json.loads(simulated.stdout))
                    trained.add(method)
        self.assertLessEqual({"double-buffered", "gossip", "sgp", "diloco", "ad-psgd"}, trained)

    def test_each_wire_format_has_the_bits_of_real_workers(self):
        for seed, (algorithm, wire, toy) in enumerate(
            (
                ("ring", "f16", ""),
                ("gossip", "bf16", ""),
                ("hierarchical:inter=rhd", "quantized:bits=3", ""),
                ("ring", "quantized:bits=4", ""),
                ("all-pairs", "mxfp4", "coder=0"),
                ("gossip:order=overlapped", "quantized:bits=2", ""),
                ("gossip", "quantized:bits=2", "coder=0"),
            )
        ):
            with self.subTest(algorithm, wire=wire, toy=toy):
                options = f"--nodes=2+1+2 --allreduce={algorithm} --wire={wire} --segment=16K"
                self.expect_bits_of_real_workers(options, f"seed={seed} {toy}")

    def test_the_cuda_backend_gives_the_bits_of_real_workers(self):
        self.use_fake_device()
        for options in (
            "--wire=mxfp4 --optimizer=lars",
            "--method=gossip --precision=f16 --loss-scale=64",
        ):
            with self.subTest(options):
                self.expect_bits_of_real_workers(f"--nodes=2+1 --steps=4 {options}")

    def test_adamw_on_accumulated_batches_has_the_bits_of_real_workers(self):
        self.expect_bits_of_real_workers("--nodes=3x1 --optimizer=adamw --accumulate=3")

    def test_real_and_simulated_workers_resume_each_other(self):
        for method in "diloco:period=2", "gossip --wire=quantized:bits=2":
            run = f"--nodes=3x1 --method={method} --deterministic --threads=1"
            for first, second in ("", SIMULATED), (SIMULATED, ""):
                with self.subTest(method, first=first):
                    folder = f"run-{len(os.listdir())}"
                    whole = self.summary(f"{run} {first} --checkpoint=3 --out={folder}")
                    resume = f"--resume={folder}/checkpoint-000000003 --out={folder}-resumed"
                    resumed = self.summary(f"{run} {second} {resume}")
                    self.assertEqual(resumed["parameter_hash"], whole["parameter_hash"])


class Refusals(OnMockGpu):
    def expect_error(self, options, cause, toy=""):
        done = self.train(f"{options} {SIMULATED} --out=run", toy)
        self.assertNotEqual(done.returncode, 0)
        self.assertEqual(len(done.stderr.splitlines()), 1, done.stderr)
        self.assertRegex(done.stderr, cause)

    def test_workers_that_do_not_fit_are_refused_with_their_memory(self):
        cause = r"needs \d+ MiB on the GPU for 33 simulated workers"
        self.use_fake_device()
        self.expect_error("-n 33 --method=gossip", cause, "megabytes=40")
        self.assertEqual(os.path.getsize("run/metrics.jsonl"), 0)

    def test_a_format_without_kernels_is_refused(self):
        self.expect_error("-n 3 --allreduce=naive --wire=sign", "can't be encoded on a device")

    def test_a_diverging_run_fails(self):
        self.expect_error("-n 3 --lr=1e6 --lr-batch=0 --weight-decay=1 --steps=20", "lower --lr")
