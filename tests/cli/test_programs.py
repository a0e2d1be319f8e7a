"""A training is timed with the program that can run it, and all commands agree on that time."""

import csv
import json
import random
import re
import shlex
import tempfile
import unittest
from pathlib import Path

from tests.running import PROGRAM, ROOT, run_chorale

TINY = "--model=lenet --image-size=8 --data=synthetic --steps=4 --eval=never --checkpoint=never"
LOSSY = ("f16", "bf16", "int8", "top-k", "random-k", "sign", "mxfp4", "quantized")
FREE_LINKS = """platform free
node workers=1
link intra latency=0us bandwidth=infGB/s
link inter latency=0us bandwidth=infGB/s
reduce cost=0ns/B
"""


class Case(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)

    def json(self, words):
        return json.loads(run_chorale([*shlex.split(words), "--json"], cwd=self.folder).stdout)

    def sweep(self, words, out="out"):
        """Return the screen, and the rows of the most workers."""
        command = ["sweep", *shlex.split(words), "--modes=simulated", f"--out={out}"]
        screen = run_chorale(command, cwd=self.folder).stdout
        with open(self.folder / out / "runs.csv", encoding="utf-8") as file:
            return screen, [row for row in csv.DictReader(file) if row["workers"] != "1"]


class Costs(Case):
    def time_us(self, wire, lines=""):
        (self.folder / "free.txt").write_text(FREE_LINKS + lines)
        words = f"sim allreduce all-pairs -n 3 --bytes=4M --platform=free.txt --wire={wire}"
        return self.json(words)["time_us"]

    def test_the_bundled_costs_are_the_least_of_their_recording(self):
        text = (ROOT / "experiments/recorded/coding-costs.csv").read_text(encoding="utf-8")
        rows = list(csv.DictReader(line for line in text.splitlines() if line[0] != "#"))
        self.assertEqual({row["wire"] for row in rows}, set(LOSSY))
        for wire in LOSSY:
            send, receive, rounding = (
                min(float(row[key]) for row in rows if row["wire"] == wire)
                for key in ("send", "receive", "rounding")
            )
            line = f"encode {wire} send={send}ns/B receive={receive}ns/B round={rounding}ns/B\n"
            self.assertGreater(self.time_us(wire), 0)
            self.assertAlmostEqual(self.time_us(wire, line), self.time_us(wire), 3, wire)

    def test_a_platform_replaces_the_cost_of_every_format_or_of_one(self):
        for wire in LOSSY:
            self.assertEqual(self.time_us(wire, "encode cost=0ns/B\n"), 0, wire)
            slow_us = self.time_us(wire, "encode cost=20ns/B\n")
            self.assertGreater(slow_us, 4 * self.time_us(wire), wire)
            own = f"encode cost=0ns/B\nENCODE {wire} send=20ns/B receive=20ns/B\n"
            self.assertEqual(self.time_us(wire, own), slow_us, wire)

    def test_wrong_lines_are_named(self):
        for lines, cause in (
            ("encode int4 send=1ns/B receive=1ns/B\n", 'unknown wire format "int4"'),
            ("encode int8 send=1ns/B\n", "receive"),
            (2 * "encode sign send=1ns/B receive=1ns/B\n", 'a second line "encode sign"'),
            (2 * "encode cost=1ns/B\n", 'a second line "encode"'),
        ):
            (self.folder / "wrong.txt").write_text(FREE_LINKS + lines)
            words = ["sim", "allreduce", "--platform=wrong.txt"]
            self.assertIn(cause, run_chorale(words, code=1, cwd=self.folder).stderr)

    def test_calibrate_measures_every_format(self):
        words = ["run", "-n2", "--", PROGRAM, "calibrate", "--largest=256K", "--force"]
        platform = run_chorale(words).stdout
        lines = re.findall(r"^encode (\S+) send=(\S+)ns/B", platform, re.MULTILINE)
        self.assertEqual({wire for wire, cost in lines if float(cost) > 0}, set(LOSSY))

    def test_a_gpu_speeds_up_only_the_formats_that_it_has_kernels_for(self):
        (self.folder / "slow.txt").write_text(FREE_LINKS + "encode cost=20ns/B\n")
        usual = "sim train all-pairs -n 3 --platform=slow.txt --profile=p100-fp32 --overlap=none"
        for wire in LOSSY:
            exposed_ms = self.json(f"{usual} --reduce-on=gpu --wire={wire}")["exposed_ms"]
            # A worker encodes or decodes at least its share of the 102 MB twice.
            has_kernel = wire in ("f16", "bf16", "mxfp4", "quantized")
            self.assertEqual(exposed_ms > 20 * 102 * 2 / 3, not has_kernel, wire)


class Programs(Case):
    CLUSTER = "--platform=25Gbit/s -n 6 --gpus-per-node=2"

    def test_what_the_trainer_cannot_encode_on_a_gpu_is_not_ranked(self):
        entries = "ring --entry='all-pairs --wire=top-k' --entry=choco"
        screen, rows = self.sweep(f"{entries} {self.CLUSTER} --profile=a100-amp")
        self.assertEqual([row["status"] for row in rows], ["ok", "refused", "refused"])
        self.assertIn("--staging=vector", screen)
        _, rows = self.sweep(f"{entries} {self.CLUSTER} --profile=a100-amp --staging=vector", "v")
        self.assertEqual(
            {(row["status"], row["trained_by"]) for row in rows}, {("ok", "chorale.launch")}
        )

    def test_a_script_has_no_forward_overlap(self):
        for index, model in enumerate(("--profile=gpt2-a100", "--parameters=50M --pass=0.1s")):
            screen, rows = self.sweep(f"{self.CLUSTER} {model}", f"default{index}")
            self.assertIn("in a PyTorch script", screen)
            self.assertEqual({row["status"] for row in rows}, {"ok"})
            self.assertNotIn("forward", {row["overlap"] for row in rows})
            _, rows = self.sweep(
                f"ring --entry='ring --overlap=forward' {self.CLUSTER} {model}", f"own{index}"
            )
            self.assertEqual([row["status"] for row in rows], ["ok", "refused"])

    def test_the_default_batch_is_one_for_which_the_profile_holds(self):
        for profile, batch in (("h100-amp", 256), ("gpt2-a100", 12), ("p100-fp32", 32)):
            cluster = f"--platform=25Gbit/s -n 3 --profile={profile}"
            self.assertEqual(self.json(f"sim train {cluster}")["batch"], batch)
            self.assertEqual(self.json(f"sim train {cluster} --batch=32")["batch"], 32)
            self.assertEqual(self.json(f"plan {cluster}")["today"]["batch"], batch)
            (row,) = self.sweep(f"ring {cluster}", profile)[1]
            self.assertEqual(int(row["batch"]), batch)

    def test_sim_gives_the_rows_of_plan_without_being_told_their_path(self):
        for profile in "gpt2-a100", "a100-amp":
            cluster = f"--platform=10Gbit/s --nodes=3x2 --profile={profile}"
            plan = self.json(f"plan {cluster}")
            commands = [row for row in plan["exact"] + plan["inexact"] if row["command"]]
            rows = [row for row in commands if "chorale" in row["command"]]
            self.assertGreater(len(rows), 5)
            for row in rows:
                (spec,) = re.findall(r"--allreduce=(\S+)", row["command"])
                words = f"--allreduce={spec} --wire={row['wire']} --bucket={row['bucket_bytes']}"
                if profile == "a100-amp":
                    words += f" --overlap={row['overlap']}"
                step_ms = self.json(f"sim train {cluster} {words}")["step_ms"]
                self.assertAlmostEqual(step_ms / row["step_ms"], 1, delta=0.01, msg=row["command"])

    def test_the_sweep_sim_and_a_trainings_clock_agree(self):
        generator = random.Random(7)
        for index in range(6):
            profile = ("gpt2-a100", "a100-amp", "p100-fp32")[index % 3]
            spec, wire = generator.choice(
                [("ring", "f32"), ("auto", "quantized"), ("gossip", "bf16"), ("ring", "f16")]
            )
            rate, nodes = generator.choice([5, 25, 100]), generator.choice([3, 5])
            shared = f"--platform={rate}Gbit/s --profile={profile} --batch=4 --bucket=25M"
            shared += f" --allreduce={spec} --wire={wire}"
            (row,) = self.sweep(f"{shared} -n {2 * nodes} --gpus-per-node=2", f"sweep{index}")[1]
            shared += f" --nodes={nodes}x2"
            step_ms = self.json(f"sim train {shared}")["step_ms"]
            self.assertAlmostEqual(float(row["step_ms"]) / step_ms, 1, 4, shared)
            run_s = self.json(f"sim train {shared} --steps=4 --tiny-buckets=keep")["run_s"]
            (trained_s,) = self.json(f"train {TINY} {shared} --out=run{index}")[
                "simulated_s"
            ].values()
            self.assertAlmostEqual(trained_s / run_s, 1, 4, shared)


if __name__ == "__main__":
    unittest.main()
