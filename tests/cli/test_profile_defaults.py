"""All commands charge a GPU's sums for a GPU's profile, and runs of 0.5.0 keep their times."""

import json
import re
import tarfile
import tempfile
import unittest
from pathlib import Path

from tests.running import ROOT, run_chorale

TINY = "-n 3 --model=lenet --image-size=8 --data=synthetic --batch=2 --steps=3 --eval=never"
AS_RELEASED = "--profile=p100-fp32-even --reduce-on=platform"
# Only sums take time: a CPU needs 1 ns for a byte, and a GPU 0.01 ns.
ONLY_SUMS = """platform sums
node workers=1
link intra latency=0us bandwidth=infGB/s
link inter latency=0us bandwidth=infGB/s
reduce cost=1ns/B
"""
PROFILE = """model mine parameters=30000000
device some
kind {kind}
step fixed=1s per_image=0s backward=0.5
"""
# In a ring of 3, each worker adds two thirds of the 120 MB.
CPU_MS = 80
GPU_MS = 0.8


class Case(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)
        (self.folder / "sums.txt").write_text(ONLY_SUMS)
        for kind in "cpu", "gpu":
            (self.folder / f"{kind}.txt").write_text(PROFILE.format(kind=kind))

    def json(self, words):
        done = run_chorale([*words.split(), "--json"], cwd=self.folder)
        self.stderr = done.stderr
        return json.loads(done.stdout)


class Copies(Case):
    def copy(self, bundled):
        text = (ROOT / f"experiments/profiles/{bundled}.txt").read_text()
        changed = text.replace("resnet50 parameters=25557032", "mine parameters=3000000")
        (self.folder / "copy.txt").write_text(changed)

    def test_a_copy_with_other_parameters_must_have_no_layers(self):
        for words in (
            "sim train -n 4 --platform=ethernet-1g --profile=copy.txt",
            f"train {TINY} --platform=ethernet-1g --profile=copy.txt",
            "train -n 1 --device=replay:copy.txt --batch=1 --steps=1",
        ):
            self.copy("p100-fp32")
            done = run_chorale(words.split(), code=1, cwd=self.folder)
            self.assertIn("remove the layer lines", done.stderr)
            self.copy("p100-fp32-even")
            self.json(words)


class Sums(Case):
    CASES = (
        ("--profile=gpu.txt", GPU_MS),
        ("--profile=gpu.txt --reduce-on=platform", CPU_MS),
        ("--profile=cpu.txt", CPU_MS),
        ("--profile=cpu.txt --reduce-on=gpu", GPU_MS),
    )

    def exposed_ms(self, words):
        return self.json(
            f"sim train -n 3 --platform=sums.txt --overlap=none --staging=none {words}"
        )["exposed_ms"]

    def test_sim_follows_the_device_or_the_option(self):
        for words, wanted_ms in (*self.CASES, ("--parameters=30M --pass=1s", GPU_MS)):
            self.assertAlmostEqual(self.exposed_ms(words) / wanted_ms, 1, delta=0.01, msg=words)

    def test_a_vector_on_the_host_and_an_allreduce_alone_keep_the_platforms_sums(self):
        staged = (
            "sim train -n 3 --platform=sums.txt --overlap=none --profile=gpu.txt --staging=vector"
        )
        self.assertGreater(self.json(staged)["exposed_ms"], CPU_MS)
        alone = self.json("sim allreduce -n 3 --platform=sums.txt --bytes=120000000")
        self.assertAlmostEqual(alone["time_us"] / 1e3 / CPU_MS, 1, delta=0.01)

    def test_train_and_add_times_follow_the_same_rule(self):
        (self.folder / "more.txt").write_text(ONLY_SUMS.replace("sums", "more"))
        for index, (words, wanted_ms) in enumerate(self.CASES):
            self.json(f"train {TINY} --overlap=none --platform=sums.txt {words} --out=run{index}")
            seconds = self.json(f"train --add-times=run{index} --platform=more.txt")["simulated_s"]
            self.assertEqual(seconds["more"], seconds["sums"], words)
            exposed_ms = 1e3 * (seconds["sums"] / 3 - 1)
            if words == "--profile=gpu.txt":  # The ring's messages leave the GPU at 12 GB/s.
                wanted_ms = 4 / 3 * 120 / 12
            self.assertAlmostEqual(exposed_ms / wanted_ms, 1, delta=0.01, msg=words)

    def test_plan_and_sim_agree_on_a_model_that_is_given_by_its_size(self):
        model = "-n 3 --platform=sums.txt --parameters=30M --pass=1s"
        today = self.json(f"plan {model}")["today"]
        exchange = f"--method={today['allreduce']} --bucket={today['bucket_bytes']} --as-library"
        self.assertEqual(self.json(f"sim train {model} {exchange}")["step_ms"], today["step_ms"])

    def test_some_bandwidth_is_enough_for_a_large_model(self):
        words = "sim train -n 8 --efficiency=90 --platform=10Gbit/s --parameters=1.3e9 --pass=1s"
        words += " --staging=none"
        # A ring sends 7/4 of the gradients within the backward pass and a ninth of the pass.
        least = 7 / 4 * 1.3 * 32 / (2 / 3 + 1 / 9)
        (needed,) = self.json(words)["bandwidth"]
        self.assertTrue(least < needed["gbit_per_s"] < 1.05 * least, needed)


class Paths(Case):
    def step_ms(self, words):
        return self.json(f"sim train {words}")["step_ms"]

    def test_a_gpu_pays_for_its_messages_unless_told_otherwise(self):
        """A ring of 5 sends and receives 8 messages in turn, each of 8000 bytes.

        Each is copied at both ends, and a kernel adds half of them."""
        ring = "-n 5 --platform=ideal --parameters=10k --pass=1ms --overlap=none"
        copies_us = 8 * 8000 / 12e3
        for words, wanted_us in (
            ("--staging=segments", 8 * 14 + 20 * 2 + copies_us),
            ("--staging=segments --host-overhead=2us", 8 * 4 + copies_us),
            ("--staging=segments --host-overhead=0", copies_us),
            ("", 8 * 14 + 20 * 2 + copies_us),
            ("--staging=vector", 2 * 40000 / 12e3 + 4 * 8000 * 0.25e-3),  # The host adds it all.
            ("--staging=none", 0),
            ("--as-library", 0),
            ("--reduce-on=platform", 0),
        ):
            exposed_us = 1e3 * (self.step_ms(f"{ring} {words}") - 1)
            self.assertAlmostEqual(exposed_us, wanted_us, delta=0.1, msg=words)

    def test_the_overhead_is_charged_for_a_gpus_segments(self):
        for words, wanted in (
            ("--profile=a100-amp", 2 << 20),
            ("--profile=gpu.txt", 2 << 20),
            ("--profile=gpu.txt --staging=vector", 256 << 10),
            ("--profile=gpu.txt --staging=none --host-overhead=7us", 2 << 20),
            ("--profile=gpu.txt --staging=none", 256 << 10),
            ("--profile=gpu.txt --segment=1M", 1 << 20),
            ("--profile=cpu.txt --host-overhead=7us", 256 << 10),
        ):
            found = self.json(f"sim train -n 3 --platform=ideal {words}")["segment"]
            self.assertEqual(found, wanted, words)

    def test_a_long_ring_and_a_long_run_stay_close_to_the_event_engine(self):
        for words in (
            "ring -n 67 --platform=ethernet-100g --profile=a100-amp --overlap=forward",
            "ring --nodes=9x8 --platform=dgx-h100 --profile=h100-amp",
            "hierarchical -n 128 --platform=dgx-h100 --parameters=100M --pass=20ms",
        ):
            ratio = self.step_ms(words) / self.step_ms(f"{words} --engine=event")
            self.assertAlmostEqual(ratio, 1, delta=0.01, msg=words)

    def test_a_profiles_link_replaces_only_an_assumed_one(self):
        for words, rate, source in (
            ("--platform=ethernet-25g --profile=a100-amp", 231e9, "profile"),
            ("--platform=25Gbit/s --profile=rtx4090-amp", 12e9, "profile"),
            ("--platform=25Gbit/s --profile=p100-fp32", 5e9, "assumed"),
            ("--platform=25Gbit/s --profile=h100-amp --intra-rate=platform", 5e9, "assumed"),
            ("--platform=25Gbit/s --profile=h100-amp --intra-rate=7GB/s", 7e9, "option"),
            ("--platform=fdr-4gpu --profile=gpt2-a100", 5.9e9, "platform"),
        ):
            row = self.json(f"sim train --nodes=1x3 --overlap=none --as-library {words}")
            self.assertEqual(row["intra_source"], source, words)
            self.assertAlmostEqual(row["intra_rate"] / rate, 1, msg=words)
            transfer_ms = 1e3 * 4 / 3 * row["bytes"] / rate
            self.assertTrue(transfer_ms < row["exposed_ms"] < 2 * transfer_ms, words)

    def test_a_profiles_host_costs_replace_the_estimates(self):
        def exposed_ms(host, words=""):
            (self.folder / "host.txt").write_text(PROFILE.format(kind="gpu") + host)
            usual = "sim train ring -n 3 --platform=sums.txt --profile=host.txt --overlap=none"
            return self.json(f"{usual} --staging=segments {words}")["exposed_ms"]

        # Each worker sends two thirds of the 120 MB twice.
        slow_copies = exposed_ms("host message=1ns call=1ns copy=1GB/s\n")
        self.assertAlmostEqual(slow_copies / 160, 1, delta=0.05)
        self.assertEqual(exposed_ms("host message=7us copy=12GB/s\n"), exposed_ms(""))
        slow_messages = exposed_ms("host message=3ms call=1ns copy=12GB/s\n")
        self.assertAlmostEqual(slow_messages, exposed_ms("", "--host-overhead=3ms"), delta=0.001)
        self.assertGreater(slow_messages, 2 * 3 * 160e6 / 2**21)
        slow_calls = exposed_ms("host message=1ns call=3ms copy=12GB/s\n")
        self.assertAlmostEqual(slow_calls / slow_messages, 2.5 / 2, delta=0.03)

    def test_a_gpu_within_a_node_pays_only_for_cuda_calls(self):
        """In each of 8 rounds, a GPU reads its neighbour, and the host awaits that by an event."""
        ring = "--nodes=1x5 --platform=ideal --parameters=10k --pass=1ms --overlap=none"
        exposed_us = 1e3 * (self.step_ms(f"{ring} --staging=segments") - 1)
        self.assertAlmostEqual(exposed_us, 8 * 3 * 2, delta=0.1)

    def test_the_coder_delays_even_a_step_whose_exchange_is_hidden(self):
        """Each of two workers encodes one half of the 120 MB, decodes and rounds the other half of
        the sum, and decodes the first. Rounding counts as encoding and decoding."""
        words = "double-buffered:predict=none --nodes=2x1 --platform=ideal --wire=quantized"
        for host, rate in ("", 300e9), ("host message=7us copy=12GB/s coder=100GB/s\n", 100e9):
            (self.folder / "host.txt").write_text(PROFILE.format(kind="gpu") + host)
            row = self.json(f"sim train {words} --profile=host.txt --staging=segments")
            coded_bytes = 120e6 * (0.5 + 0.5 + 1 + 0.5)
            self.assertAlmostEqual(row["exposed_ms"] / (1e3 * coded_bytes / rate), 1, delta=0.01)

    def test_a_faster_network_is_that_of_another_bandwidth(self):
        ring = "--nodes=3x2 --profile=p100-fp32"
        faster_ms = self.step_ms(f"{ring} --platform=2Gbit/s --network-speed=2.5")
        self.assertAlmostEqual(faster_ms, self.step_ms(f"{ring} --platform=5Gbit/s"), 3)
        nccl = "sim train nccl -n 16 --platform=dgx-a100 --parameters=1B --pass=1s --bucket=all"
        usual, slower = (self.json(f"{nccl} --network-speed={f}")["exposed_ms"] for f in (1, 0.5))
        self.assertAlmostEqual(slower / usual, 2, delta=0.05)

    def test_an_embedding_leaves_forward_overlap_little_to_gain(self):
        ring = "-n 5 --platform=10Gbit/s --batch=32 --profile=gpt2-a100"
        embedding_ms = 2 * 4 / 5 * 50257 * 768 * 4 / 1.25e6
        exposed_ms = self.json(f"sim train {ring} --overlap=forward")["exposed_ms"]
        self.assertGreater(exposed_ms, embedding_ms)


class Released(Case):
    def seconds(self, words):
        return self.json(f"train {words}")["simulated_s"]

    def test_added_times_keep_the_profile_and_the_sums_of_the_earlier_ones(self):
        """The summary becomes one of 0.5.0, which has the name p100-fp32 and no reduce_on."""
        both = "--platform=ethernet-10g,ethernet-25g"
        wanted = self.seconds(f"{TINY} {both} {AS_RELEASED} --out=both")
        self.assertNotEqual(self.seconds(f"{TINY} {both} --profile=p100-fp32 --out=new"), wanted)
        self.seconds(f"{TINY} --platform=ethernet-10g {AS_RELEASED} --out=old")
        path = self.folder / "old/summary.json"
        summary = json.loads(path.read_text())
        summary["timed"]["profile"] = "p100-fp32"
        del summary["timed"]["reduce_on"]
        path.write_text(json.dumps(summary))
        for profile in "", "--profile=p100-fp32", "--profile=P100", "":
            added = self.seconds(f"--add-times=old --platform=ethernet-25g {profile}")
            self.assertEqual(added, wanted, profile)

    def test_a_new_run_with_an_even_profile_can_get_the_layers(self):
        words = "--platform=ethernet-10g --profile=p100-fp32"
        wanted = self.seconds(f"{TINY} {words} --out=layers")
        self.seconds(f"{TINY} --platform=ethernet-25g {AS_RELEASED} --out=even")
        self.assertEqual(self.seconds(f"--add-times=even {words}"), wanted)

    def test_a_resumed_run_keeps_them_too(self):
        for release in "0.3.0", "0.4.0", "0.5.0":
            with self.subTest(release):
                times = []
                for number, profile in enumerate(("--profile=p100-fp32", AS_RELEASED)):
                    self.folder = self.folder / f"{release}-{number}"
                    with tarfile.open(ROOT / f"tests/stored/{release}/runs.tar.gz") as archive:
                        archive.extractall(self.folder)
                    options = (self.folder / "diloco/options").read_text()
                    options = re.sub(r"--checkpoint=\S+", "", options)
                    options += " --out=diloco --resume --nodes=1x2 --platform=ethernet-10g"
                    times.append(self.seconds(f"{options} {profile}"))
                    self.folder = self.folder.parent
                self.assertEqual(times[0], times[1])
