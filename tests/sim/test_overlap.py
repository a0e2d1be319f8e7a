"""Tests what `chorale sim train` says about the kinds of overlap, for ResNet-50 on 128 GPUs."""

import json
import re
import shlex
import tempfile
import unittest

from tests.running import run_chorale

EXACT = "--method=ring,hierarchical,rhd"
FORWARD = "--overlap=forward"


def simulate(*words, platform="ethernet-10g", profile="p100-fp32"):
    setting = ["--nodes=32x4", f"--platform={platform}", f"--profile={profile}"]
    return run_chorale(["sim", "train", *setting, *words]).stdout


def efficiencies(*words, **setting):
    result = json.loads(simulate("--json", *words, **setting))
    return [row["efficiency"] for row in result.get("rows", [result])]


class Efficiency(unittest.TestCase):
    def test_buckets_in_flight_hide_the_phases_within_a_node(self):
        ring, *others = efficiencies(EXACT)
        for other in others:
            self.assertAlmostEqual(other, ring, delta=0.02)

    def test_forward_overlap_comes_close_to_double_buffering(self):
        ring, *others = efficiencies(EXACT, FORWARD, "--staging=none")
        self.assertGreaterEqual(ring, 0.92)
        self.assertGreaterEqual(min(others), 0.85)
        self.assertGreaterEqual(efficiencies(FORWARD)[0], 0.88)
        self.assertAlmostEqual(ring, efficiencies("--method=double-buffered")[0], delta=0.02)

    def test_it_costs_little_where_communication_was_hidden(self):
        for platform in "fdr-4gpu", "ethernet-100g":
            usual = efficiencies(EXACT, platform=platform)
            for before, after in zip(usual, efficiencies(EXACT, FORWARD, platform=platform)):
                self.assertLessEqual(before / after, 1.02, platform)


class Messages(unittest.TestCase):
    def test_the_hint_gives_the_result_of_its_options(self):
        hint = r"ring is not the fastest: with (.*), a step .*efficiency ([0-9.]+)"
        options, efficiency = re.search(hint, simulate("--method=ring,diloco")).groups()
        self.assertIn(FORWARD, options)
        self.assertEqual(f"{efficiencies(*shlex.split(options))[0]:.2f}", efficiency)
        self.assertGreaterEqual(float(efficiency) + 0.01, max(efficiencies(EXACT, FORWARD)))

    def test_the_hint_keeps_the_wire_format(self):
        text = simulate(FORWARD, "--wire=f16", platform="ethernet-100g", profile="a100-amp")
        self.assertRegex(text, "ring is not the fastest: with --allreduce=")
        self.assertNotIn("--wire", text)

    def test_there_is_no_hint_without_a_difference(self):
        self.assertNotIn(FORWARD, simulate(platform="fdr-4gpu"))

    def test_an_asynchronous_method_is_rejected(self):
        self.assertIn("use --overlap=bucket", simulate("--method=gossip,ad-psgd", FORWARD))


class LongRun(unittest.TestCase):
    def test_double_buffering_on_a_full_link_takes_the_links_time(self):
        """Its steps have unequal lengths, because buckets of two steps compete."""
        words = "sim train --method=double-buffered --nodes=3x2 --platform=ethernet-1g --json"
        row = json.loads(run_chorale([*words.split(), "--profile=a100-amp", "--segment=1M"]).stdout)
        link_ms = 2 * 5 / 6 * 102228128 / 118e3
        self.assertAlmostEqual(row["step_ms"] / link_ms, 1, delta=0.005)


class Training(unittest.TestCase):
    def test_simulated_workers_and_added_times_overlap_the_forward_pass(self):
        timed = ["--profile=p100-fp32", "--json"]
        shared = ["-n3", "--steps=4", "--batch=2", "--bucket=8M", "--tiny-buckets=join", FORWARD]
        tiny = ["--model=lenet", "--image-size=8", "--data=synthetic", "--eval=never"]
        with tempfile.TemporaryDirectory() as folder:
            run_chorale(
                ["train", *shared, *tiny, *timed, "--platform=ethernet-10g", f"--out={folder}"]
            )
            added = run_chorale(
                ["train", f"--add-times={folder}", *timed, "--platform=ethernet-25g"]
            )
        for platform in "ethernet-10g", "ethernet-25g":
            wanted = run_chorale(["sim", "train", *shared, *timed, f"--platform={platform}"])
            seconds = json.loads(added.stdout)["simulated_s"][platform]
            self.assertAlmostEqual(seconds, json.loads(wanted.stdout)["run_s"], places=5)
