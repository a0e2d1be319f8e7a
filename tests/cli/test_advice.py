"""Checks what plan, calibrate, invent and export claim.

All hosts, times and rates are made up. CASES random logs have dips and cliffs (default 25).
"""

import csv
import json
import math
import os
import pathlib
import random
import re
import shlex
import tempfile
import unittest
from xml.etree import ElementTree

from tests.running import run_chorale

CASES = int(os.environ.get("CASES", "25"))
MIB = 1 << 20
SIZES = [1 << k for k in range(10, 31)]
MODEL = "--parameters=1B --step=0.3s --segment=4M"  # Long segments are quick to simulate.


def platform_text(per_node, intra, inter, more=""):
    return (
        f"platform p\nnode workers={per_node}\nlink intra latency=3us bandwidth={intra}\n"
        f"link inter latency=20us bandwidth={inter}\nreduce cost=0.005ns/B\n{more}"
    )


def time_us(workers, size, gb_per_s):
    """A call has 60 us of latency, and this bus bandwidth."""
    return 60 + 2 * (workers - 1) / workers * size / gb_per_s / 1e3


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def run_program(self, command, code=0):
        return run_chorale(shlex.split(command), code=code, cwd=self.folder)

    def text(self, command):
        return self.run_program(command).stdout

    def json(self, command):
        return json.loads(self.text(f"{command} --json"))

    def write_rows(self, rows):
        """Each row has the nodes, the workers, the bytes and the microseconds."""
        with open(self.folder / "log.csv", "w", newline="") as file:
            csv.writer(file).writerows([("nodes", "workers", "bytes", "time_us"), *rows])

    def calibrate(self, rates, options="", sizes=SIZES):
        """Fit the platform p. `rates` has a function from bytes to GB/s for each node count."""
        rows = []
        for nodes, rate in rates.items():
            rows += [(nodes, 8 * nodes, s, time_us(8 * nodes, s, rate(s))) for s in sizes]
        self.write_rows(rows)
        return self.fit(options)

    def fit(self, options):
        """Fit the platform p to log.csv, in place of an earlier one."""
        (self.folder / "p").unlink(missing_ok=True)
        return self.text(f"calibrate --from=log.csv --out=p {options}")

    def assert_near(self, value, expected, share):
        self.assertAlmostEqual(value / expected, 1, delta=share)


def cliff(size):
    return 40 if size <= 32 * MIB else 8


class Faults(Case):
    def test_a_cliff_is_named_and_spares_smaller_sizes(self):
        report = self.calibrate({4: cliff})
        self.assertRegex(report, r"\AOn 4 nodes, NCCL is slow from 64 MiB on.*\n.*4\.8 times")
        for workers in 32, 64:
            row = self.json(f"sim allreduce --allreduce=nccl --platform=p -n {workers} --bytes=32M")
            self.assert_near(row["time_us"], time_us(workers, 32 * MIB, 40), 0.04)
        plan = self.json(f"plan --platform=p -n 32 {MODEL}")
        self.assertGreater(plan["today"]["efficiency"], 0.98)
        (fault,) = plan["faults"]
        self.assertEqual((fault["kind"], fault["bytes"]), ("fall", 64 * MIB))
        self.assertLess(fault["gain"], 0.01)
        self.assertRegex(
            self.text(f"plan --platform=p -n 32 {MODEL}"), r"\AOn 4 nodes, NCCL is slow"
        )

    def test_a_method_pays_for_the_cliff_with_its_one_call(self):
        self.calibrate({4: cliff})
        rows = self.json(f"plan --platform=p -n 32 {MODEL}")["inexact"]
        local = next(row for row in rows if row["allreduce"].startswith("local"))
        self.assert_near(local["exposed_ms"], time_us(32, 4e9, 8) / 8e3, 0.01)

    def test_a_dip_at_the_default_bucket_has_a_gain(self):
        self.calibrate({3: lambda size: 5 if 16 * MIB <= size <= 32 * MIB else 30})
        dipped = self.json(f"plan --platform=p -n 24 {MODEL}")
        self.assertIn("from 16 MiB to 32 MiB", self.text(f"plan --platform=p -n 24 {MODEL}"))
        self.calibrate({3: lambda _: 30})
        healthy = self.json(f"plan --platform=p -n 24 {MODEL}")
        self.assert_near(dipped["faults"][0]["step_ms"], healthy["today"]["step_ms"], 0.1)
        self.assertGreater(dipped["faults"][0]["gain"], 2)

    def test_a_shortfall_comes_first_with_the_gain_of_mending_it(self):
        words = "plan --platform=p -n 32 --parameters=3B --step=0.2s --segment=4M"
        report = self.calibrate({4: lambda _: 12}, "--node-rate=800Gbit/s")
        (fault,) = self.json(words)["faults"]
        for text in report, self.text(words):
            self.assertRegex(text, r"\AOn 4 nodes, NCCL reaches 12 % of the nominal bandwidth")
        self.assertEqual(fault["kind"], "shortfall")
        report = self.calibrate({4: lambda _: 93}, "--node-rate=800Gbit/s")
        healthy = self.json(words)
        self.assertNotIn("nominal", report + self.text(words))
        self.assertEqual(healthy["faults"], [])
        self.assert_near(fault["step_ms"], healthy["today"]["step_ms"], 0.01)

    def test_only_the_layout_that_is_slow_gets_the_remark(self):
        self.calibrate(
            {1: lambda _: 230, 2: lambda _: 90, 5: lambda _: 20}, "--node-rate=800Gbit/s"
        )
        for workers, faults in (8, 0), (16, 0), (40, 1), (128, 1):
            self.assertEqual(
                len(self.json(f"plan --platform=p -n {workers} {MODEL}")["faults"]), faults
            )

    def test_slow_links_within_the_nodes_promise_no_gain_from_the_network(self):
        report = self.calibrate({1: lambda _: 11, 3: lambda _: 10}, "--node-rate=400Gbit/s")
        self.assertIn("look for the cause within the nodes", report)
        self.assertIsNone(self.json(f"plan --platform=p -n 24 {MODEL}")["faults"][0]["gain"])

    def test_latency_and_short_logs_are_no_shortfall(self):
        self.write_rows([(64, 512, size, 2000 + 2 * size / 90e3) for size in SIZES[:16]])
        self.assertNotIn("nominal", self.fit("--node-rate=800Gbit/s"))
        report = self.calibrate({4: lambda _: 12}, "--node-rate=800Gbit/s", SIZES[:12])
        self.assertNotIn("nominal", report)

    def test_a_fit_of_schedules_can_fall_short_too(self):
        fit = "fit schedules nodes=3 workers=3 smallest=8B largest=32MiB median=0.01 p95=0.02\n"
        self.write("p", platform_text(1, "9GB/s", "10Gbit/s", f"nominal rate=100Gbit/s\n{fit}"))
        self.write("q", platform_text(1, "9GB/s", "93Gbit/s", fit))
        (fault,) = self.json(f"plan --platform=p -n 3 {MODEL}")["faults"]
        healthy = self.json(f"plan --platform=q -n 3 {MODEL}")
        self.assert_near(fault["step_ms"], healthy["today"]["step_ms"], 1e-6)

    @staticmethod
    def random_rows(rng, nodes, workers):
        """Sizes grow by a factor of 2, of 4, or in up to 160 small steps."""
        factor = rng.choice([2, 2, 4, 1.5, 1.13])
        sizes = sorted({int(8 * factor**k) // 4 * 4 for k in range(int(math.log(2**28, factor)))})
        rate = 10 ** rng.uniform(-0.5, 2.5)
        latency_us = 10 ** rng.uniform(1, 2.7)
        faults = []
        for _ in range(rng.randint(1, 3)):
            begin = 2 ** rng.uniform(16, 30)
            end = rng.choice([math.inf, begin * rng.uniform(2, 8)])
            faults.append((begin, end, rng.uniform(1.5, 7)))
        rows = []
        for size in sizes:
            slowdown = max([1] + [by for begin, end, by in faults if begin <= size < end])
            plain_us = latency_us + 2 * (workers - 1) / workers * size / rate / 1e3
            rows.append((nodes, workers, size, plain_us * slowdown * rng.uniform(0.98, 1.02)))
        return rows

    def test_each_row_of_a_log_with_dips_and_cliffs_is_reproduced(self):
        worst = 0
        for seed in range(CASES):
            rng = random.Random(seed)
            per_node = rng.choice([1, 3, 8])
            layouts = [
                (nodes, nodes * per_node) for nodes in rng.sample([2, 3, 5, 16], rng.randint(1, 3))
            ]
            logs = [self.random_rows(rng, *layout) for layout in layouts]
            self.write_rows([row for log in logs for row in log])
            self.fit(rng.choice(["", "--node-rate=100Gbit/s"]))
            for (_, workers), log in zip(layouts, logs):
                sizes = ",".join(str(row[2]) for row in log)
                words = f"sim allreduce --allreduce=nccl --platform=p -n {workers} --bytes={sizes}"
                predicted = self.json(words)["rows"]
                self.assertEqual(len(predicted), len(log))
                for row, measured in zip(predicted, log):
                    error = abs(row["time_us"] / measured[3] - 1)
                    self.assertLess(error, 0.1, (seed, measured))
                    worst = max(worst, error)
        print(f"the largest error of a row in {CASES} cases: {worst:.1%}")


class Claims(Case):
    def test_an_efficient_step_names_the_networks_share_and_what_is_left_out(self):
        self.calibrate({4: lambda _: 40})
        text = self.text(f"plan --platform=p -n 32 {MODEL}")
        self.assertIn("the network explains at most 2 % of the baseline step", text)
        self.assertIn("data loading", text)
        serial_ms = 4e9 / (25 * MIB) * time_us(32, 25 * MIB, 40) / 1e3
        share = int(re.search(r"rises to (\d+) %", text).group(1))
        self.assertAlmostEqual(share, 100 * serial_ms / (300 + serial_ms), delta=1)

    def test_a_measured_step_is_split(self):
        self.calibrate({4: lambda _: 12})
        words = f"plan --platform=p -n 32 {MODEL}"
        self.assertIsNone(self.json(words)["measured"])
        parts = self.json(f"{words} --measured-step=0.9s")["measured"]
        # The first 1 MiB are ready after a third of the step, and then the network is never idle.
        network_ms = 4e9 / (25 * MIB) * time_us(32, 25 * MIB, 12) / 1e3 - 200
        self.assert_near(parts["compute_ms"], 300, 1e-9)
        self.assert_near(parts["network_ms"], network_ms, 0.01)
        self.assert_near(parts["unexplained_ms"], 600 - parts["network_ms"], 1e-9)
        self.assertIn("less than simulated", self.text(f"{words} --measured-step=0.4s"))
        self.assertIn("same batch", self.run_program(f"{words} --measured-step=0.2s", 2).stderr)

    def test_a_profiles_cost_of_scaling_is_not_the_networks(self):
        step = "step fixed=0.1s per_image=0s backward=0.667\nscaling per_doubling=10ms\n"
        self.write("m", f"model m parameters=1000\ndevice some GPU\n{step}")
        parts = self.json("plan --platform=ideal -n 4 --profile=m --measured-step=0.12s")[
            "measured"
        ]
        self.assertAlmostEqual(parts["network_ms"], 0)

    def test_an_assumed_link_is_no_limit_and_an_option_sets_it(self):
        words = "plan --platform=200Gbit/s --nodes=1x4 --parameters=708M --step=224.9ms"
        plan = self.json(words)
        self.assertEqual((plan["limit"], plan["assumed"]["intra"]), ("unknown", True))
        self.assertRegex(
            self.text(words), r"\AThe link within a node is only assumed.*\n.*--intra-rate"
        )
        self.assertEqual(self.json(f"{words} --intra-rate=5GB/s")["limit"], "intra")
        today = self.json(f"{words} --intra-rate=230GB/s")["today"]
        self.assertGreater(today["efficiency"], 0.99)
        self.assertEqual(self.json(today["sim"][len("chorale ") :])["step_ms"], today["step_ms"])
        self.assertIn("unit", self.run_program(f"{words} --intra-rate=230", 2).stderr)

    def test_other_assumed_costs_are_no_limit_either(self):
        self.calibrate({4: lambda _: 12})
        for words, cost in (
            ("ethernet-10g -n 5 --parameters=100 --step=50us", "latency"),
            ("ethernet-100g -n 3 --parameters=350M --step=0.2s --reduce-on=platform", "reduction"),
            (f"p -n 8 {MODEL}", "intra"),
        ):
            plan = self.json(f"plan --platform={words}")
            self.assertEqual(
                (plan["limit"], max(plan["gains"], key=plan["gains"].get)), ("unknown", cost)
            )
            self.assertNotIn("The bottleneck is the", self.text(f"plan --platform={words}"))


class Paths(Case):
    def test_on_two_servers_today_is_a_tree_and_leaving_nccl_gains_little(self):
        self.write("p", platform_text(8, "120GB/s", "100Gbit/s"))
        plan = self.json("plan --platform=p -n 16 --parameters=1.3B --step=0.3s")
        # A tree sends the gradient once in each direction, and a ring almost twice.
        self.assert_near(plan["today"]["step_ms"], 100 + 5.2e9 / 12.5e6, 0.06)
        for row in plan["exact"]:
            self.assertLess(row["gain"], 0.15, row["command"])
            if row["allreduce"] == "ring":
                self.assertIn("NCCL_ALGO=Ring", row["command"])

    def test_a_tree_stands_for_nccl_on_128_gpus_with_a_large_model(self):
        today = self.json("plan --platform=ethernet-100g -n 128 --parameters=4B --step=1s")["today"]
        self.assertEqual(today["allreduce"], "double-binary-tree")

    def test_a_slow_node_does_not_make_the_host_win(self):
        slow = self.text("parse network dgx-a100") + "link inter node=1 bandwidth=60GB/s\n"
        self.write("p", slow)
        best = self.json("plan --platform=p -n 16 --parameters=1.3B --step=0.1s")["exact"][0]
        self.assertIn("DistributedDataParallel", best["command"])
        self.assertNotIn("chorale.launch", best["command"])

    def test_a_row_through_the_host_pays_two_copies_and_the_hosts_sums(self):
        self.write("p", platform_text(1, "9GB/s", "infGB/s"))
        words = (
            "sim train --platform=p -n 2 --parameters=30M --step=1s --allreduce=rd --overlap=none"
        )
        exposed_ms = self.json(f"{words} --staging=vector")["exposed_ms"]
        self.assert_near(exposed_ms, 2 * 120e6 / 12e6 + 120e6 / 4e6, 0.01)
        exposed_ms = self.json(f"{words} --staging=segments --segment=2M")["exposed_ms"]
        self.assert_near(exposed_ms, 120e6 / 12e6, 0.05)

    def test_a_method_is_timed_on_the_path_of_its_command(self):
        self.calibrate({4: lambda _: 12})
        self.write("q", platform_text(8, "120GB/s", "100Gbit/s"))
        for platform in "p -n 32", "q -n 24", "wan-1g -n 12":
            plan = self.json(f"plan --platform={platform} --parameters=100M --step=30ms")
            launched = [
                row for row in plan["exact"] + plan["inexact"] if "torchrun" in row["command"]
            ]
            for row in launched:
                method = re.search(r"--allreduce='?([^ ']+)", row["command"]).group(1)
                is_method = method.startswith(("diloco", "local", "double-buffered", "gossip"))
                on_host = ("inner=" in method) if is_method else ("--wire=f16" in row["command"])
                self.assertEqual("--staging=vector" in row["sim"], on_host, row["command"])
        commands = self.text(f"plan --platform=p -n 32 {MODEL}")
        self.assertIn("--allreduce=diloco:period=50 train.py", commands)
        self.assertIn("--allreduce=local:period=8 train.py", commands)

    def test_gpus_get_no_tiny_buckets(self):
        words = "plan --platform=400Gbit/s --nodes=2x8 --parameters=25557032 --step=0.1s"

        def smallest(plan):
            return min(row["bucket_bytes"] or math.inf for row in plan["exact"] + plan["inexact"])

        self.assertEqual(smallest(self.json(words)), 4 * MIB)
        self.assertLessEqual(smallest(self.json(f"{words} --reduce-on=platform")), MIB)


class Inventions(Case):
    INVENT = "invent --platform=slow-node -n 7 --bytes=8M --out=t"

    def test_an_unmeasured_pair_gets_the_lowest_rate(self):
        measured = "from,to,rtt_ms,mbit_s\na,b,80,500\na,c,80,900\nb,c,80,500\nb,d,80,500\n"
        lines = "table t.csv\nlink far latency=40ms\n"
        self.write("p", platform_text(1, "5GB/s", "10Gbit/s", lines))
        words = "invent --platform=p -n 4 --bytes=64M --out=t --json"
        self.write("t.csv", f"{measured}a,d,80,500\nc,d,80,500\n")
        whole = self.run_program(words)
        self.assertEqual(whole.stderr.count("no bandwidth"), 0)
        for rest in "", "a,d,80,\n":
            self.write("t.csv", measured + rest)
            partial = self.run_program(words)
            self.assertIn("no bandwidth between a and d, c and d", partial.stderr)
            self.assertEqual(json.loads(partial.stdout), json.loads(whole.stdout))

    def test_pairs_without_a_rate_are_named_in_a_file_without_a_table_too(self):
        sites = "site a nodes=1\nsite b nodes=1\nsite c nodes=1\nlink far latency=9ms\n"
        pairs = "link pair a b bandwidth=1Gbit/s\nlink pair a c bandwidth=1Gbit/s\n"
        self.write("p", platform_text(1, "5GB/s", "10Gbit/s", sites + pairs))
        done = self.run_program("invent --platform=p -n 3 --bytes=1M --out=t")
        self.assertIn("no bandwidth between b and c", done.stderr)

    EXPORT = "export --allreduce=trees:file=t -n 7 --format=msccl --out=t.xml"

    def most_steps(self, options=""):
        """Export the file t, and return the most steps of a thread block."""
        self.text(f"{self.EXPORT} {options}")
        return max(len(block) for block in ElementTree.parse(self.folder / "t.xml").iter("tb"))

    def test_export_rejects_too_many_steps_and_both_cures_work(self):
        self.text(self.INVENT)
        error = run_chorale(self.EXPORT.split(), code=2, cwd=self.folder).stderr
        self.assertFalse((self.folder / "t.xml").exists())
        steps = self.most_steps(re.search(r"--max-steps=\d+", error).group())
        self.assertIn(f"{steps} steps, but RCCL allows 64", error)
        most = int(re.search(r"--chunks=(\d+)", error).group(1))
        self.assertIsNotNone(self.json(f"{self.INVENT} --chunks={most}")["shape"])
        chunks = int(re.search(r"chunks=(\d+)\n", (self.folder / "t").read_text()).group(1))
        self.assertEqual(most % chunks, 0)
        self.assertLessEqual(self.most_steps(), 64)

    def test_chunks_limit_the_catalogue_too(self):
        found = json.dumps(self.json(f"{self.INVENT} --chunks=20"))
        counts = [int(count) for count in re.findall(r"chunks=(\d+)", found)]
        self.assertLessEqual(max(counts), 20)

    def test_the_gain_comes_first_and_plan_takes_the_file_back(self):
        found = self.json(self.INVENT)
        catalogue_us = min(row["time_us"] for row in found["candidates"] if row["shape"] is None)
        self.assert_near(1 + found["gain"], catalogue_us / found["time_us"], 0.02)
        text = self.text(self.INVENT)
        self.assertRegex(text, rf"\AA synthesized allreduce is {100 * found['gain']:.0f} % faster")
        self.assertLess(
            text.index("needs no file"), text.index("--allreduce=trees:file=t train.py")
        )
        words = re.search(r"chorale (plan .*)", text).group(1)
        best = self.json(f"{words} --parameters=20M --step=20ms")["exact"][0]
        self.assertEqual(best["allreduce"], "trees:file=t")
        self.assertEqual(self.json(best["sim"][len("chorale ") :])["step_ms"], best["step_ms"])

    def test_a_named_algorithm_has_a_row_even_if_it_loses(self):
        words = "plan --platform=ethernet-10g -n 5 --parameters=20M --step=20ms"
        self.assertRegex(self.text(f"{words} --allreduce=naive"), r"-\d+ % .*--allreduce=naive")
        self.assertIn("not one of", self.run_program(f"{words} --allreduce=gossip", 2).stderr)
        self.text(self.INVENT)
        self.assertIn("7 workers", self.run_program(f"{words} --allreduce=trees:file=t", 2).stderr)
