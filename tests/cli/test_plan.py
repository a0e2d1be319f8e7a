"""Checks the advice of chorale plan, also on CASES random platforms and
models (default 12).
"""

import json
import math
import os
import pathlib
import random
import re
import shlex
import tempfile
import unittest

from tests.running import run_chorale

CASES = int(os.environ.get("CASES", "12"))
MIB = 1 << 20
COSTS = ("bandwidth", "latency", "reduction", "intra", "lateness")


def nccl_log(nodes, per_node, time_us, first_line=""):
    lines = [
        first_line,
        "# nThread 1 nGpus 1 minBytes 8 maxBytes 1073741824 step: 2(factor)",
        "# Using devices",
    ]
    lines += [
        f"#  Rank {r:2} Group  0 Pid {100 + r} on box{r // per_node} device {r % per_node} "
        "[0x10] NVIDIA A100-SXM4-40GB"
        for r in range(nodes * per_node)
    ]
    lines += [
        "#                     out-of-place                       in-place",
        "#  size  count  type  redop  root  time  algbw  busbw  #wrong  time  algbw  busbw  #wrong",
        "#  (B)  (elements)  (us)  (GB/s)  (GB/s)  (us)  (GB/s)  (GB/s)",
    ]
    for size in (1 << k for k in range(3, 31)):
        rate = size / time_us(size) / 1e3
        half = f"{time_us(size):.2f} {rate:.2f} {rate * 2 * (1 - 1 / (nodes * per_node)):.2f} 0"
        lines.append(f"{size} {size // 4} float sum -1 {half} {half}")
    return "\n".join([*lines, "# Out of bounds values : 0 OK", "# Avg bus bandwidth    : 1", ""])


def even_buckets(total, cap):
    first = min(total, MIB, cap)
    return [first] + [min(cap, total - done) for done in range(first, total, cap)]


def step_ms(total, compute_ms, cap, time_us):
    """One call runs at a time. The gradients appear evenly during the last two thirds of the
    compute.
    """
    end = done = 0
    for size in even_buckets(total, cap):
        done += size
        end = max(end, compute_ms * (1 + 2 * done / total) / 3) + time_us(size) / 1e3
    return end


def profile_text(layers, extra=""):
    """Each layer has its parameters, and its seconds for forward and backward."""
    lines = [
        f"model mine parameters={sum(layer[0] for layer in layers)} batch=0",
        "device some GPU",
        extra,
    ]
    lines += [
        f"layer l{k} parameters={n} forward={a!r}s backward={b!r}s"
        for k, (n, a, b) in enumerate(layers)
    ]
    return "\n".join(lines) + "\n"


def largest_cost(plan):
    return max(COSTS, key=plan["gains"].get)


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def text(self, command, code=0):
        done = run_chorale(shlex.split(command), code=code, cwd=self.folder)
        return done.stderr if code else done.stdout

    def json(self, command):
        return json.loads(self.text(f"{command} --json"))

    def again(self, row):
        return self.json(row["sim"][len("chorale ") :])["step_ms"]


class Logs(Case):
    def test_an_owner_sees_today_and_two_lines_of_pytorch(self):
        def time_us(size):
            return 60 + 1300 * min(1, size / (8 * MIB)) + size / 18300

        self.write("a.log", nccl_log(4, 4, time_us))
        self.text("calibrate --from=a.log --out=mine.txt")
        words = "plan --platform=mine.txt -n 16 --parameters=250M --step=75ms"
        plan, text = self.json(words), self.text(words)
        today, best = plan["today"], plan["exact"][0]
        hook = next(row for row in plan["inexact"] if row["allreduce"] == "nccl")
        self.assertAlmostEqual(
            today["step_ms"] / step_ms(10**9, 75, 25 * MIB, time_us), 1, delta=0.02
        )
        self.assertAlmostEqual(
            best["step_ms"] / step_ms(10**9, 75, best["bucket_bytes"], time_us), 1, delta=0.02
        )
        self.assertAlmostEqual(
            hook["step_ms"] / step_ms(10**9, 75, hook["bucket_bytes"], lambda s: time_us(s / 2)),
            1,
            delta=0.02,
        )
        self.assertEqual(
            best["command"],
            f"DistributedDataParallel(model, bucket_cap_mb={best['bucket_bytes'] // MIB})",
        )
        self.assertIn("bf16_compress_hook", hook["command"])
        self.assertTrue(0.3 < best["gain"] < hook["gain"])
        self.assertRegex(
            text,
            rf"(?s)\ADDP baseline \(default settings\): {100 * today['efficiency']:.1f} "
            r"%.*bucket_cap_mb.*bf16_compress",
        )
        self.assertNotRegex(text, "explains at most|chorale train")
        for rows in plan["exact"], plan["inexact"]:
            derived = [row["trust"]["basis"] == "derived" for row in rows]
            self.assertEqual(derived, sorted(derived))
            self.assertTrue(derived[-1] and all(row["command"] for row in rows))
        for nodes, size in (
            ("4x4", "8"),
            ("4x4", "1M"),
            ("4x4", "8M"),
            ("4x4", "32M"),
            ("3x1", "32M"),
        ):
            words = (
                f"sim allreduce --platform=mine.txt --nodes={nodes} --allreduce=nccl,ring,rhd "
                f"--bytes={size}"
            )
            nccl, *own = self.json(words)["rows"]
            for row in own:
                self.assertGreater(row["time_us"], 0.995 * nccl["time_us"], row)
        self.write(
            "old.txt", (self.folder / "mine.txt").read_text().replace("derived overhead\n", "")
        )
        ring = "sim allreduce --platform=old.txt -n 16 --bytes=32M"
        self.assertAlmostEqual(self.json(ring)["time_us"] / (32 * MIB / 18300), 1, delta=0.05)
        self.assertAlmostEqual(
            self.json(f"{ring} --library-overhead")["time_us"] / time_us(32 * MIB), 1, delta=0.01
        )
        self.assertIn(
            "GPU of 40 GB",
            self.text(
                "sim train --platform=mine.txt -n 16 --allreduce=nccl --parameters=3B --step=1s"
            ),
        )
        self.write(
            "slow.txt",
            (self.folder / "mine.txt").read_text() + "link inter node=1 bandwidth=1GB/s\n",
        )
        today = self.json("plan --platform=slow.txt -n 8 --parameters=1M --step=1ms")["today"]
        self.assertEqual(today["allreduce"], "double-binary-tree")

    def test_logs_of_ring_and_tree_give_nccl_algo(self):
        self.write("ring.log", nccl_log(3, 2, lambda size: 260 + size / 23600, "NCCL_ALGO=Ring"))
        self.write("tree.log", nccl_log(3, 2, lambda size: 50 + size / 17000, "NCCL_ALGO=Tree"))
        self.text("calibrate --from=ring.log --from=tree.log --out=mine.txt")
        for model, winner, loser in (
            ("100M --step=10ms", "Ring", "Tree"),
            ("100k --step=0.1ms", "Tree", "Ring"),
        ):
            words = f"plan --platform=mine.txt -n 6 --parameters={model}"
            best = self.json(words)["exact"][0]
            self.assertTrue(best["command"].startswith(f"NCCL_ALGO={winner}, "), best["command"])
            self.assertEqual(
                (best["trust"]["basis"], self.again(best)), ("fitted", best["step_ms"])
            )
            self.assertRegex(
                self.text(words),
                f"(?s)best  NCCL_ALGO={winner}.*NCCL_ALGO={loser}.*baseline assumes",
            )


class Models(Case):
    def test_a_gpu_does_not_pay_for_a_cpu(self):
        words = "plan --platform=ethernet-100g --parameters=350M --step=0.2s -n 4"
        plan, old = self.json(words), self.json(f"{words} --reduce-on=platform")
        ring_ms = step_ms(14 * 10**8, 200, 25 * MIB, lambda size: 1.5 * size / 12400)
        self.assertAlmostEqual(plan["today"]["step_ms"] / ring_ms, 1, delta=0.02)
        self.assertEqual((plan["limit"], largest_cost(old)), ("bandwidth", "reduction"))
        self.write(
            "cpu.txt",
            "model m parameters=350000000\ndevice cpu threads=8\n"
            "step fixed=0.2s per_image=0s backward=0.667\n",
        )
        on_cpus = self.json("plan --platform=ethernet-100g --profile=cpu.txt -n 4")
        self.assertEqual(largest_cost(on_cpus), "reduction")

    def test_cpus_keep_their_reductions_and_get_no_hook(self):
        head = (
            "platform p\nnode workers=1\nlink intra latency=1us bandwidth=9GB/s\n"
            "link inter latency=1us bandwidth=9GB/s\n"
            "reduce cost=2ns/B\n"
        )
        self.write(
            "fit.txt",
            f"{head}fit schedules nodes=3 workers=3 smallest=8B largest=32MiB median=0.01 "
            "p95=0.02\n",
        )
        self.write("mpi.txt", f"{head}library mpi nodes=3 workers=3\ntimes 8=5us 1M=1ms 1G=1s\n")
        self.write(
            "cpu.txt",
            "model m parameters=2000000\ndevice a pass of 1 ms (measured on cpu)\n"
            "step fixed=1ms per_image=0s backward=0.667\n",
        )
        fitted = self.json("plan -n 3 --platform=fit.txt --parameters=2M --step=1ms")
        self.assertEqual(fitted["limit"], "reduction")
        self.assertNotIn("--reduce-on", json.dumps(fitted))
        for words in "940Mbit/s --profile=cpu.txt", "mpi.txt --parameters=2M --step=1ms":
            self.assertNotIn(
                "compress_hook", json.dumps(self.json(f"plan -n 3 --platform={words}"))
            )
        self.assertRegex(
            self.text("plan -n 3 --platform=940Mbit/s --profile=cpu.txt"),
            r"(?s)--allreduce=\S+ --wire=bf16 train.py.*device: a pass of 1 ms \(measured on cpu\)",
        )

    def test_the_hook_keeps_the_default_bucket_unless_another_gains(self):
        text = self.text("plan --platform=940Mbit/s -n 2 --parameters=124M --step=0.3s")
        self.assertEqual(
            re.findall("Distributed.*hook", text),
            ["DistributedDataParallel(model) with bf16_compress_hook"],
        )
        self.assertIn("This is simulated: from a data sheet", text)

    def test_the_order_of_the_gradients_counts(self):
        blocks = [(30000, 0.02 / 3000, 0.04 / 3000)] * 3000
        self.write("late.txt", profile_text([(40 * 10**6, 0, 0), *blocks], "buckets ddp"))
        self.write("early.txt", profile_text([*blocks, (40 * 10**6, 0, 0)], "buckets ddp"))
        late, early = (
            self.json(f"plan --platform=infiniband-hdr -n 3 --profile={name}.txt")
            for name in ("late", "early")
        )
        embedding_ms = 4 / 3 * 160e6 / 24e9 * 1e3
        self.assertGreater(late["exact"][0]["exposed_ms"], embedding_ms)
        self.assertLess(early["exact"][0]["exposed_ms"], embedding_ms / 5)
        self.assertEqual((late["limit"], early["limit"]), ("lateness", "nothing"))
        self.assertEqual(self.again(late["today"]), late["today"]["step_ms"])

    def test_ddp_closes_a_bucket_after_the_limit(self):
        self.write(
            "slow.txt",
            "platform p\nnode workers=1\nlink intra latency=0s bandwidth=infGB/s\n"
            "link inter latency=0s bandwidth=infGB/s\nreduce cost=0ns/B\n",
        )
        for extra, buckets in ("", 7), ("buckets ddp", 4):  # seven tensors of 16 MiB
            self.write("model.txt", profile_text([(4 * MIB, 1e-6, 1e-6)] * 7, extra))
            row = self.json(
                "sim train --platform=slow.txt --profile=model.txt -n 2 --allreduce=rd "
                "--bucket=25M --segment=0 --host-overhead=0.5s --staging=none"
            )
            self.assertAlmostEqual(row["step_ms"] / 1e3, buckets, delta=0.01)

    def test_shards_share_the_interfaces(self):
        head = (
            "platform p\nnode workers=4\nlink intra latency=0s bandwidth=infGB/s\n"
            "link inter latency=0s bandwidth=1GB/s\n"
        )
        self.write("p.txt", f"{head}reduce cost=0ns/B\n")
        self.write(
            "nccl.txt",
            f"{head}reduce cost=0ns/B\nlibrary nccl nodes=6 workers=24\n"
            f"times 1M={23 / 12 * MIB}ns 1G={23 / 12 * 1024 * MIB}ns\n",
        )
        for shards in 2, 4, 8, 24:
            replicas = 24 // shards
            node_ms = 96 / shards * min(shards, 4) * 2 * (replicas - 1) / replicas
            for way in "p.txt --allreduce=ring", "nccl.txt --allreduce=nccl":
                row = self.json(
                    "sim train -n 24 --parameters=24M --step=1s --overlap=none --staging=none "
                    f"--shards={shards} --platform={way}"
                )
                self.assertAlmostEqual(
                    row["exposed_ms"], node_ms, delta=0.01 * node_ms, msg=(shards, way)
                )
                self.assertEqual(row["workers"], 24)
        self.assertIn(
            "does not fit 24 workers",
            self.text("plan -n 24 --parameters=1M --step=1s --shards=3 --platform=p.txt", 2),
        )

    def test_a_model_that_cannot_fit(self):
        words = "plan --platform=ideal -n 2 --parameters=7B --step=1s --segment=0"
        self.assertRegex(
            self.text(words), r"\AThe model does not fit a GPU of 80 GB.* 112 GB .*--shards=2 "
        )
        for cure in "--shards=2", "--gpu-memory=141GB":
            self.assertIsNone(self.json(f"{words} {cure}")["memory"])

    def test_sim_counts_the_workers_of_a_layout_and_prints_the_bound(self):
        ring, gossip = self.json(
            "sim allreduce --platform=ethernet-10g --nodes=5x1 --allreduce=ring,gossip --bytes=32M"
        )["rows"]
        self.assertEqual((ring["workers"], gossip["bound_us"]), (5, None))
        self.assertAlmostEqual(ring["bound_us"] / (1.6 * 32 * MIB / 1180), 1, delta=0.01)


class Unequal(Case):
    def test_no_algorithm_or_bucket_clearly_beats_the_winner(self):
        self.write(
            "model.txt",
            "model m parameters=2000000\ndevice cpu\nstep fixed=5ms per_image=0s backward=0.667\n",
        )
        for platform in "wan-1g -n 12", "slow-node -n 7", "aws-regions -n 9":
            words = f"--profile=model.txt --platform={platform}"
            best_ms = self.json(f"plan {words}")["exact"][0]["step_ms"]
            for bucket in "1M", "4M", "all":
                usual = "ring,rhd,dbt,all-pairs,chain,hierarchical"
                rows = self.json(f"sim train {words} --bucket={bucket} --allreduce={usual}")["rows"]
                self.assertLess(
                    best_ms,
                    1.02 * min(row["step_ms"] for row in rows if not row["refused"]),
                    (platform, bucket),
                )

    def test_no_row_is_best_if_a_formula_says_that_another_is_far_faster(self):
        self.write(
            "far.txt",
            "platform p\nnode workers=1\nlink intra latency=1us bandwidth=9GB/s\n"
            "reduce cost=0ns/B\n"
            "link inter latency=50ms bandwidth=9GB/s\nlink inter node=1 bandwidth=5GB/s\n",
        )
        text = self.text(
            "plan --platform=far.txt -n 2 --parameters=150B --step=1ms --reduce-on=platform"
        )
        self.assertRegex(text, r"Probably the fastest exact option, at 1200\d\d ms.*\n  torchrun")
        self.assertNotRegex(text, "  best  |The best")

    def test_gossip_follows_the_sites(self):
        words = "--platform=wan-1g -n 16 --parameters=5M --step=10ms"
        gossip = next(
            row
            for row in self.json(f"plan {words}")["inexact"]
            if row["allreduce"].startswith("gossip") and row["wire"] == "f32"
        )
        self.assertLess(
            gossip["step_ms"],
            0.6 * self.json(f"sim train {words} --allreduce=gossip --bucket=all")["step_ms"],
        )

    def test_inventing_is_suggested_only_where_it_pays(self):
        words = "plan -n 8 --parameters=8M --reduce-on=gpu --platform"
        for useless in "ethernet-10g --step=1ms", "slow-node --step=1s":
            self.assertNotIn("chorale invent", self.text(f"{words}={useless}"))
        command = re.search(
            "chorale (invent .*)", self.text(f"{words}=slow-node --step=1ms")
        ).group(1)
        self.assertGreaterEqual(int(re.search(r"--bytes=(\d+)", command).group(1)), 25 * MIB)
        invented = self.json(command)["allreduce"]
        step_ms = self.json(
            f"sim train{words[4:]}=slow-node --step=1ms --bucket=all --allreduce={invented}"
        )["step_ms"]
        self.assertLess(
            1.14 * step_ms, self.json(f"{words}=slow-node --step=1ms")["exact"][0]["step_ms"]
        )


class Random(Case):
    """Each cost is removed by writing other files, and by nothing that plan uses."""

    @staticmethod
    def platform(seed, nodes, per_node, without):
        rng = random.Random(seed)

        def draw(low, high, *costs):
            value = math.exp(rng.uniform(math.log(low), math.log(high)))
            return 0 if without in costs else value

        def rate(*costs):
            per_byte = draw(0.01, 10, *costs)
            return f"bandwidth={1 / per_byte if per_byte else math.inf}GB/s"

        lines = [
            "platform p",
            f"node workers={per_node}",
            f"link intra latency={draw(1, 50, 'latency', 'intra')}us {rate('intra')}",
            f"link inter latency={draw(1, 500, 'latency')}us {rate('bandwidth')}",
            f"reduce cost={draw(0.005, 5, 'reduction')}ns/B",
        ]
        kind = seed % 6
        if kind == 1:
            lines.append(
                f"link far nodes=2 latency={draw(0.1, 20, 'latency')}ms {rate('bandwidth')}"
            )
        elif kind == 2:
            lines.append(
                f"overhead send={draw(0.1, 20, 'latency')}us receive={draw(0.1, 20, 'latency')}us"
            )
        elif kind == 3 and without != "bandwidth":
            lines.append(f"link inter node=1 {rate()}")
        elif kind == 4:
            overhead = draw(10, 2000, "latency", "intra" * (nodes == 1))
            per_byte = draw(1e-5, 1e-3, "bandwidth" if nodes > 1 else "intra")
            lines.append(f"library nccl nodes={nodes} workers={nodes * per_node}")
            lines += [
                f"times {1 << k}={max(1e-3, overhead + per_byte * (1 << k))}us"
                for k in range(4, 35, 2)
            ]
        return "\n".join(lines) + "\n"

    def check(self, seed):
        rng = random.Random(f"model {seed}")
        nodes, per_node = rng.choice(
            [(2, 1), (3, 1), (5, 1), (7, 1), (1, 3), (2, 2), (3, 2), (2, 3), (3, 3)]
        )
        size, seconds = int(10 ** rng.uniform(3, 6.7)), 10 ** rng.uniform(-4, -1.3)
        layers = [
            (
                1 + int(size * rng.random() ** 4 / 2),
                seconds * rng.random() / 15,
                seconds * rng.random() / 8,
            )
            for _ in range(9)
        ]
        layered = rng.random() < 0.6
        model = "--profile=model.txt" if layered else f"--parameters={size} --step={seconds:.6f}s"
        self.write("model.txt", profile_text(layers, rng.choice(["", "buckets ddp"])))
        self.write("it's.txt", self.platform(seed, nodes, per_node, None))
        model += rng.choice(["", " --reduce-on=platform"])
        plan = self.json("plan --platform=it\\'s.txt " + f"--nodes={nodes}x{per_node} {model}")
        best = plan["exact"][0]
        for row in [plan["today"], *plan["exact"], *plan["inexact"]]:
            self.assertEqual(self.again(row), row["step_ms"], row["sim"])
            self.assertRegex(row["command"], "DistributedDataParallel|chorale.launch")
        distances = [
            [
                abs(row["step_ms"] - best["step_ms"])
                for row in plan["exact"] + plan["inexact"]
                if row["tie"] == tie
            ]
            for tie in (True, False)
        ]
        self.assertLess(max(distances[0]), min(distances[1], default=math.inf))

        gains = {}
        for cost in COSTS[:-1]:
            self.write("it's.txt", self.platform(seed, nodes, per_node, cost))
            gains[cost] = best["step_ms"] / self.again(best) - 1
        self.write("it's.txt", self.platform(seed, nodes, per_node, None))
        if not layered:
            cut = (
                even_buckets(4 * size, best["bucket_bytes"]) if best["bucket_bytes"] else [4 * size]
            )
            layers = [
                (n // 4, round(seconds, 6) / 3 / len(cut), round(seconds, 6) * 2 / 3 / len(cut))
                for n in reversed(cut)
            ]
        extra = (
            "buckets ddp"
            if layered and "buckets" in (self.folder / "model.txt").read_text()
            else ""
        )
        self.write(
            "model.txt",
            profile_text(
                [(0, 0, sum(b for *_, b in layers))] + [(n, a, 0) for n, a, _ in layers], extra
            ),
        )
        early = {"sim": re.sub(r"--parameters=\S+ --step=\S+", "--profile=model.txt", best["sim"])}
        gains["lateness"] = best["step_ms"] / self.again(early) - 1

        # A library's edited times are split anew into overhead and transfer, which moves them a
        # little.
        error = 0.01 if best["allreduce"] == "nccl" else 1e-6
        # The copies and the host give some costs a floor that no platform file can remove.
        floors = ()
        if "--staging" in best["sim"]:
            floors = ("intra", "reduction")
        elif "chorale.launch" in best["command"] and "--reduce-on=gpu" in best["sim"]:
            floors = ("bandwidth", "latency")
        for cost in floors:
            self.assertGreaterEqual(plan["gains"][cost], gains[cost] - error, cost)
            gains[cost] = plan["gains"][cost]
        for cost in COSTS:
            self.assertAlmostEqual(
                (1 + plan["gains"][cost]) / (1 + gains[cost]), 1, delta=error, msg=cost
            )
        if plan["limit"] == "nothing":
            self.assertLessEqual(max(gains.values()), 1 / 0.95 - 1)
        elif plan["limit"] == "unknown":
            self.assertTrue(plan["assumed"][largest_cost(plan)])
        else:
            self.assertFalse(plan["assumed"][plan["limit"]])
            self.assertGreaterEqual(
                (1 + gains[plan["limit"]]) * (1 + error), 1 + max(gains.values())
            )
        return plan["limit"]

    def test_the_limit_gains_most_and_sim_reproduces_each_row(self):
        limits = []
        for seed in range(CASES):
            with self.subTest(seed=seed):
                limits.append(self.check(seed))
        print("limits:", {limit: limits.count(limit) for limit in sorted(set(limits))})
