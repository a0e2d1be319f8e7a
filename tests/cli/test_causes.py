"""Checks the causes that plan and calibrate name, and where they name none.

All hosts, times and rates are made up.
"""

import itertools
import json
import pathlib
import random
import re
import shlex
import tempfile
import unittest

from tests.running import run_chorale

SIZES = [1 << k for k in range(10, 31, 2)]
MODEL = "--parameters=500M --pass=50ms --segment=4M"  # Long segments are quick to simulate.
RING = "NCCL_ALGO=Ring\n"
TREE = "NCCL_ALGO=Tree\n"
SUMMARY = "# Avg bus bandwidth : 1.5\n"


def channel(network, way="receive"):
    return f"h:7:9 [0] NCCL INFO Channel 01/0 : 2[0] -> 0[0] [{way}] via {network}\n"


def log_text(hosts, gb_per_s, *, per_node=3, latency_us=40, sizes=SIZES, gpu="X1", debug=""):
    """A run of nccl-tests with this bus bandwidth. `debug` follows the list of ranks."""
    names = [host for host in hosts.split() for _ in range(per_node)]
    text = "".join(
        f"# Rank {rank} Group 0 Pid 5 on {host} device {rank % per_node} [0x1] {gpu}\n"
        for rank, host in enumerate(names)
    )
    text += debug + "# size count type redop root" + " time algbw busbw #wrong" * 2 + "\n"
    share = 2 * (len(names) - 1) / len(names)
    for size in sizes:
        time_us = latency_us + share * size / gb_per_s / 1e3
        algbw = size / time_us / 1e3
        half = f" {time_us:.2f} {algbw:.2f} {share * algbw:.2f} 0"
        text += f"{size} {size // 4} float sum -1{half}{half}\n"
    return text


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def text(self, command, code=0):
        done = run_chorale(shlex.split(command), code=code, cwd=self.folder)
        return done.stdout if code == 0 else done.stderr

    def json(self, command):
        return json.loads(self.text(f"{command} --json"))

    def calibrate(self, *logs, options="", code=0):
        """Fit the platform p, and return the report or the refusal."""
        names = [f"{k}.log" for k in range(len(logs))]
        for name, log in zip(names, logs):
            (self.folder / name).write_text(log)
        (self.folder / "p").unlink(missing_ok=True)
        return self.text(f"calibrate --from={','.join(names)} --out=p {options}", code)

    def platform_lines(self, *words):
        lines = (self.folder / "p").read_text().splitlines()
        return [line for line in lines if line.startswith(words)]

    def faults(self, layout="2x3"):
        return self.json(f"plan --platform=p --nodes={layout} {MODEL}")["faults"]

    def assert_near(self, value, expected, share):
        self.assertAlmostEqual(value / expected, 1, delta=share)


class Shards(Case):
    ZERO = "plan --platform=ethernet-10g --intra-rate=160GB/s --pass=4s --segment=4M"

    def test_the_network_is_not_cleared_and_the_proposed_shards_work(self):
        words = f"{self.ZERO} --nodes=2x8 --parameters=8B --measured-step=90s"
        text = self.text(f"{words} --shards=16")
        self.assertRegex(text, r"\AThe 16 shards of a replica span 2 nodes.*\n.*not simulated")
        self.assertIn("Shard within a node", text)
        self.assertIn("first suspect", text)
        self.assertNotIn("explains at most", text)
        plan = self.json(f"{words} --shards=16")
        self.assertEqual(plan["spanning_shards"], {"nodes": 2, "within_node": 8})
        self.assertEqual(plan["limit"], "unknown")
        hybrid = self.json(f"{words} {re.search(r'pass (--shards=[0-9]+)', text).group(1)}")
        self.assertEqual((hybrid["spanning_shards"], hybrid["memory"]), (None, None))
        self.assertEqual(hybrid["limit"], "bandwidth")

    def test_only_replicas_that_are_larger_than_a_node_get_the_remark(self):
        for layout, shards, nodes in (
            ("1x6", 6, None),
            ("3x6", 1, None),
            ("3x6", 3, None),
            ("3x6", 6, None),
            ("3x6", 18, 3),
            ("6x3", 6, 2),
            ("16x8", 32, 4),
        ):
            words = f"{self.ZERO} --nodes={layout} --shards={shards} --parameters=1M"
            spanning = self.json(words)["spanning_shards"]
            self.assertEqual(spanning and spanning["nodes"], nodes, words)
            text = self.text(words)
            self.assertEqual("That traffic is not simulated" in text, nodes is not None, words)
            self.assertEqual("explains at most" in text, nodes is None, words)

    def test_a_limit_of_bandwidth_between_replicas_remains(self):
        words = f"{self.ZERO} --nodes=6x3 --shards=6 --parameters=5B"
        self.assertEqual(self.json(words)["limit"], "bandwidth")
        self.assertNotIn("The network explains", self.text(words))

    def test_no_shards_are_proposed_that_do_not_fit(self):
        words = f"{self.ZERO} --nodes=3x4 --shards=12 --parameters=30B"  # 120 GB on each of 4
        self.assertIsNone(self.json(words)["spanning_shards"]["within_node"])
        self.assertNotIn("pass --shards", self.text(words))
        self.assertEqual(
            self.json(f"{words} --gpu-memory=141GB")["spanning_shards"]["within_node"], 4
        )

    def test_nodes_of_one_worker_are_told_to_go_without_shards(self):
        words = f"{self.ZERO} --nodes=3x1 --parameters=100M"
        self.assertRegex(self.text(f"{words} --shards=3"), r"without shards.*\n.*pass --shards=1,")
        self.assertIsNone(self.json(f"{words} --shards=1")["spanning_shards"])

    def test_a_fault_of_the_network_that_the_shards_cross_is_shown_without_a_gain(self):
        self.calibrate(log_text("a", 200), log_text("a b", 10), options="--node-rate=800Gbit/s")
        for layout in "2x3", "4x3":
            words = f"plan --platform=p --nodes={layout} --shards=6 {MODEL}"
            (fault,) = self.json(words)["faults"]
            self.assertEqual((fault["kind"], fault["gain"]), ("shortfall", None))
            self.assertNotIn("less than 1 %", self.text(words))

    def test_a_shards_share_of_a_healthy_link_is_no_shortfall(self):
        (self.folder / "p").write_text(
            "platform p\nnode workers=3\nlink intra latency=3us bandwidth=90GB/s\n"
            "link inter latency=20us bandwidth=90Gbit/s\nreduce cost=0.005ns/B\n"
            "nominal rate=100Gbit/s\n"
            "fit schedules nodes=3 workers=9 smallest=8B largest=32MiB median=0.01 p95=0.02\n"
        )
        self.assertEqual(self.faults("3x3 --shards=3"), [])


class OtherAlgorithm(Case):
    SLOW = "plan --platform=ethernet-1g --nodes=2x4 --parameters=25.6M --pass=0.42s"

    def explained_by(self, words, step):
        return self.json(f"{words} --measured-step={step}")["measured"]["explained_by"]

    def test_a_ring_explains_the_whole_step(self):
        ring = self.explained_by(self.SLOW, "1.707s")
        self.assertEqual(ring["algorithm"], "ring")
        # After the forward pass, 7/4 of the gradient cross a link of 118 MB/s.
        self.assert_near(ring["step_ms"], 140 + 1.75 * 102.4e6 / 118e3, 0.05)
        self.assertAlmostEqual(ring["unexplained_ms"], 1707 - ring["step_ms"])
        self.assertEqual(self.json(ring["sim"][len("chorale ") :])["step_ms"], ring["step_ms"])
        text = self.text(f"{self.SLOW} --measured-step=1.707s")
        self.assertIn("A ring at this link bandwidth explains the whole step", text)
        self.assertNotIn("find its cause first", text)

    def test_the_proposed_tree_has_the_stated_gain(self):
        text = self.text(f"{self.SLOW} --measured-step=1.707s")
        gain = int(re.search(r"set NCCL_ALGO=Tree.\n.* about (\d+) %", text).group(1))
        today = self.json(self.SLOW)["today"]
        self.assertEqual(today["allreduce"], "double-binary-tree")
        self.assertAlmostEqual(gain, 100 * (1707 / today["step_ms"] - 1), delta=3)

    def test_a_ring_that_explains_most_says_what_remains(self):
        text = self.text(f"{self.SLOW} --measured-step=2s")
        self.assertRegex(text, r"explains all but 1\d % of the step")
        self.assertIn("find its cause first", text)

    def test_steps_that_no_ring_explains(self):
        for step in "0.8s", "1.08s", "1.3s", "1.55s", "3s", "20s":
            self.assertIsNone(self.explained_by(self.SLOW, step), step)
            self.assertNotIn("A ring at", self.text(f"{self.SLOW} --measured-step={step}"))

    def test_no_other_algorithm_is_blamed_on_one_node_or_on_cpus(self):
        for words in self.SLOW.replace("2x4", "1x7"), f"{self.SLOW} --reduce-on=platform":
            today_ms = self.json(words)["today"]["step_ms"]
            for factor in 1.06, 1.2, 1.6:
                self.assertIsNone(self.explained_by(words, f"{factor * today_ms}ms"))

    def test_the_commands_of_a_plan_for_cpus_charge_the_same_sums(self):
        words = "plan --platform=ethernet-100g -n 3 --parameters=20M --pass=10ms"
        plan = self.json(f"{words} --reduce-on=platform")
        for row in plan["today"], plan["inexact"][0]:
            self.assertEqual(self.json(row["sim"][len("chorale ") :])["step_ms"], row["step_ms"])

    def test_a_logged_algorithm_explains_a_step_but_an_unlogged_one_does_not(self):
        words = f"plan --platform=p --nodes=2x3 {MODEL}"
        self.calibrate(log_text("a b", 10))
        step = f"{self.json(words)['today']['step_ms']}ms"
        self.calibrate(log_text("a b", 18))
        self.assertIsNone(self.explained_by(words, step))
        for fast in "", TREE:
            self.calibrate(fast + log_text("a b", 18), RING + log_text("a b", 10))
            ring = self.explained_by(words, step)
            self.assertEqual(ring["algorithm"], "ring")
            self.assertAlmostEqual(ring["unexplained_ms"], 0, places=3)
            self.assertIn("sets NCCL_ALGO=Ring", self.text(f"{words} --measured-step={step}"))

    def test_a_network_that_only_the_tree_hides_is_not_cleared(self):
        self.calibrate(TREE + log_text("a b", 200), RING + log_text("a b", 20))
        text = self.text(f"plan --platform=p --nodes=2x3 {MODEL} --measured-step=0.19s")
        self.assertRegex(text, r"If your job uses the ring, that share is 7\d %")


class Hosts(Case):
    def suspects(self):
        return [line.split()[1:3] for line in self.platform_lines("slow")]

    def test_a_slow_pair_is_a_finding(self):
        fast, slow = RING + log_text("b0 b1", 39), RING + log_text("a0 a1", 25)
        self.calibrate(slow)
        slow_ms = self.json(f"plan --platform=p --nodes=2x3 {MODEL}")["today"]["step_ms"]
        self.calibrate(fast)
        fast_lines = self.platform_lines("times", "link")
        for logs in (slow, fast), (fast, slow), (slow + fast,):
            report = self.calibrate(*logs, options="--node-rate=400Gbit/s")
            self.assertRegex(report, r"\AOn 2 nodes, NCCL's ring is slow with a0, a1: .* 6[45] %")
            self.assertIn("Different hosts ran the same algorithm, so a fault is likely", report)
            self.assertEqual(self.platform_lines("times", "link"), fast_lines)
        (fault,) = self.faults()
        self.assertEqual((fault["kind"], fault["hosts"]["names"]), ("slow-hosts", ["a0", "a1"]))
        self.assert_near(fault["share"], 25 / 39, 0.02)
        self.assert_near(fault["hosts"]["step_ms"], slow_ms, 0.02)
        self.assert_near(1 + fault["gain"], slow_ms / fault["step_ms"], 0.02)
        self.assertRegex(
            self.text(f"plan --platform=p --nodes=2x3 {MODEL}"), r"\AOn 2 nodes.* slow with a0, a1"
        )

    def test_the_proposed_runs_narrow_it_down(self):
        logs = [log_text("a0 a1", 20), log_text("b0 b1", 39)]
        report = self.calibrate(*logs)
        self.assertIn("run each of them with fast hosts", report)
        self.assertIn("If they had the same settings", report)
        report = self.calibrate(*logs, log_text("a0 b0", 39), log_text("b1 a1", 20))
        self.assertEqual(self.suspects(), [["hosts", "a1"]])
        self.assertNotIn("run each of them", report)
        self.calibrate(*logs, log_text("a0 b0", 39), log_text("b1 a1", 39))
        self.assertEqual(self.suspects(), [["path", "a0,a1"]])
        self.assertTrue(self.faults()[0]["hosts"]["only_together"])

    def test_a_scan_of_all_pairs_finds_exactly_the_slow_hosts(self):
        for seed in range(12):
            rng = random.Random(seed)
            hosts = [f"n{k}" for k in range(rng.choice([5, 7, 9]))]
            bad = set(rng.sample(hosts, seed % 3))
            share = rng.uniform(0.1, 0.7)
            logs = [
                log_text(" ".join(pair), rng.uniform(38, 42) * (share if bad & set(pair) else 1))
                for pair in itertools.combinations(hosts, 2)
            ]
            rng.shuffle(logs)
            self.calibrate(*logs)
            named = {name for _, names in self.suspects() for name in names.split(",")}
            self.assertEqual(named, bad, seed)

    def test_many_hosts_with_odd_names_give_a_platform_that_opens(self):
        slow, fast = (" ".join(f"{c}#,{'x' * 30}{k}" for k in range(43)) for c in "sf")
        self.assertRegex(self.calibrate(log_text(slow, 9), log_text(fast, 40)), r"and \d+ more")
        hosts = self.faults("43x3")[0]["hosts"]
        self.assertEqual(hosts["count"], 43)
        self.assertTrue(all(name.startswith("s__x") for name in hosts["names"]))

    def test_other_layouts_get_the_hosts_without_a_step(self):
        self.calibrate(
            log_text("a b", 20), log_text("c d", 40), log_text("a b c d e", 20), log_text("c", 99)
        )
        (fault,) = self.faults("5x3")
        self.assertEqual((fault["hosts"]["step_ms"], fault["gain"]), (None, None))
        self.assertEqual(self.faults("1x3"), [])

    def test_sizes_of_slow_hosts_alone_make_no_dips(self):
        self.calibrate(log_text("c d", 40))
        fast_lines = self.platform_lines("times", "link")
        self.calibrate(
            log_text("a b", 9, sizes=[1 << k for k in range(3, 34)]), log_text("c d", 40)
        )
        self.assertEqual(self.platform_lines("times", "link"), fast_lines)
        self.assertEqual([fault["kind"] for fault in self.faults()], ["slow-hosts"])

    def test_what_the_hosts_do_not_explain_is_still_refused(self):
        fast = log_text("a b", 40)
        cut_list = log_text("c d", 10).replace("# Rank 5", "#")
        for logs in (
            [log_text("a b", 10)],
            [log_text("b a", 10)],
            [log_text("a b", 10), log_text("c d", 10)],
            [log_text("c d", 20, latency_us=10)],
            [cut_list],
        ):
            self.assertIn("disagree", self.calibrate(fast, *logs, code=2))
            self.calibrate(fast, *logs, options="--force")
        other_gpu = log_text("c d", 10, gpu="Y2")
        self.assertIn("of X1 and of Y2", self.calibrate(fast, other_gpu, code=2))
        self.calibrate(fast, other_gpu, options="--force")
        self.calibrate(fast, log_text("b a", 10), options="--force")
        self.assertEqual(self.suspects(), [])

    def test_no_host_is_blamed_for_noise_latency_or_another_algorithm(self):
        for other in (
            log_text("c d", 34),
            log_text("c d", 40, latency_us=120),
            RING + log_text("c d", 20),
            log_text("c d", 28) + log_text("c d", 39),
            log_text("c d e", 20),
        ):
            self.assertNotIn("fault is likely", self.calibrate(log_text("a b", 40), other))
            self.assertEqual(self.faults(), [])


class GpuDirect(Case):
    RATE = "--node-rate=800Gbit/s"
    STAGED = channel("NET/IB/0")
    DIRECT = channel("NET/IB/0/GDRDMA")

    def remarks(self, *logs):
        report = self.calibrate(*logs, options=self.RATE)
        self.assertEqual("GDRDMA" in report, bool(self.platform_lines("channels")))
        return "GDRDMA" in report

    def test_channels_without_gdr_make_a_smaller_shortfall_count(self):
        words = f"plan --platform=p --nodes=2x1 {MODEL.replace('50ms', '5ms')}"
        self.calibrate(log_text("a b", 93, per_node=1), options=self.RATE)
        healthy_ms = self.json(words)["today"]["step_ms"]
        report = self.calibrate(self.STAGED + log_text("a b", 79.7, per_node=1), options=self.RATE)
        for text in report, self.text(words):
            self.assertRegex(text, r"\AOn 2 nodes, NCCL reaches 79 % .*\n.*lack GDRDMA.*\n.*93 %")
        (fault,) = self.json(words)["faults"]
        self.assertEqual((fault["kind"], fault["lacks_gdr"]), ("shortfall", True))
        self.assert_near(fault["step_ms"], healthy_ms, 0.01)

    def test_the_forms_of_a_channels_line(self):
        for network in "IB/3", "IB/0/Shared", "AWS Libfabric/1", "IBext_v8/12":
            self.assertTrue(self.remarks(log_text("a b c", 70, debug=channel(f"NET/{network}"))))
        self.assertTrue(self.remarks(log_text("a b c", 20, debug=self.STAGED)))

    def test_one_node_without_gdr_is_counted(self):
        log = log_text("a b c", 70, debug=2 * self.DIRECT + self.STAGED)
        self.assertIn("1 of the log's 3 receiving channels", self.calibrate(log, options=self.RATE))

    def test_other_channels_get_no_remark(self):
        for debug in (
            "",
            self.DIRECT,
            channel("NET/AWS Libfabric/0/GDRDMA/Shared"),
            channel("NET/IB/0/GDRDMA(PCI)"),
            self.DIRECT + channel("NET/IB/0", "send"),
            channel("NET/Socket/0"),
            channel("P2P/MNNVL"),
            channel("NET/IB/0/GD"),
            channel("NET/AWS"),
        ):
            self.assertFalse(self.remarks(log_text("a b", 70, debug=debug)), debug)
            self.assertEqual(self.faults(), [])
            self.assertFalse(self.remarks(log_text("a b", 20, debug=debug)), debug)
            self.assertFalse(self.faults()[0]["lacks_gdr"])

    def test_a_lack_that_costs_nothing_gets_no_remark(self):
        staged = log_text("a b", 70, debug=self.STAGED)
        self.assertFalse(self.remarks(log_text("a b", 88, debug=self.STAGED)))
        self.assertFalse(self.remarks(log_text("a", 70, debug=self.STAGED)))
        self.assertFalse(self.remarks(staged, log_text("a", 72)))
        self.assertFalse(self.remarks(RING + staged, TREE + log_text("a b", 92)))
        self.assertFalse(self.remarks(log_text("a b", 70, debug=self.STAGED, sizes=SIZES[:8])))
        self.assertTrue(self.remarks(staged, log_text("a", 200)))

    def test_channels_belong_to_their_own_run(self):
        slow, fast = log_text("a b c", 70), log_text("a b", 90)
        for end in "", SUMMARY:
            self.assertFalse(self.remarks(self.STAGED + fast + end + slow))
            self.assertFalse(self.remarks(slow + end + self.STAGED + fast))
            self.assertTrue(self.remarks(fast + end + self.STAGED + slow))
        self.assertFalse(self.remarks(log_text("a b c", 70, sizes=[], debug=self.STAGED) + slow))

    def test_without_a_nominal_rate_the_report_asks_for_it(self):
        log = log_text("a b", 70, debug=self.STAGED)
        self.assertRegex(self.calibrate(log), r"lack GDRDMA.*pass --node-rate")
        self.assertTrue(self.remarks(log))

    def test_wrong_lines_of_a_platform_are_refused(self):
        self.calibrate(log_text("a b", 70))
        platform = (self.folder / "p").read_text()
        for text in (
            platform + "channels receiving=1 without_gdr=2\n",
            platform + "slow hosts a count=1 share=0\n",
            platform + "slow a\n",
            "slow hosts a count=1 share=0.5\n" + platform,
            "channels receiving=1 without_gdr=1\n" + platform,
        ):
            (self.folder / "p").write_text(text)
            self.assertRegex(self.text(f"plan --platform=p -n 6 {MODEL}", 1), r"p:\d+: ")
