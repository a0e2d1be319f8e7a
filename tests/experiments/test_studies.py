"""Runs the training studies at a tiny size, and checks their tables against their runs."""

import csv
import gzip
import json
import math
import pathlib
import struct
import subprocess
import sys
import tempfile
import unittest

from chorale.study.run import TUNING_SEED
from chorale.study.run.published import FASHION_MNIST
from tests.running import PROGRAM, ROOT, run_command

SCRATCH = tempfile.TemporaryDirectory()
FOLDER = pathlib.Path(SCRATCH.name)


def tearDownModule():
    SCRATCH.cleanup()


def rows_of(name):
    with open(FOLDER / name, newline="") as file:
        return list(csv.DictReader(file))


def run_study(command, out):
    words = [*command.split(), f"--program={PROGRAM}", f"--out={out}", "--seeds=1"]
    run_command(words, cwd=ROOT / "experiments")


def pack_a_tenth(path):
    """Pack a tenth of Fashion-MNIST, because these short runs spend their time on evaluations."""
    folder = FOLDER / "tenth"
    folder.mkdir()
    for part, count in ("train", 6000), ("t10k", 1000):
        for kind, header, item in ("images-idx3", 16, 28 * 28), ("labels-idx1", 8, 1):
            name = f"{part}-{kind}-ubyte"
            with gzip.open(f"{FASHION_MNIST}/{name}.gz") as file:
                data = bytearray(file.read(header + count * item))
            struct.pack_into(">I", data, 4, count)
            (folder / name).write_bytes(data)
    run_command([PROGRAM, "data", "pack", folder, f"--out={path}"])


class Runs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        run_study("studies/methods.sh --workers=2 --steps=40 --only=local", FOLDER)
        pack_a_tenth(FOLDER / "tenth.pack")
        for name, command in (
            ("time", "studies/time.sh --workers=2 --steps=2 --only=synchronous,quorum-diloco"),
            ("asynchronous", "studies/asynchronous.sh --workers=5 --steps=30"),
            ("links", "./run.sh three_links --budget=0.08s --tune=none"),
        ):
            (FOLDER / name).mkdir()
            (FOLDER / name / "fashion-mnist.pack").symlink_to("../tenth.pack")
            run_study(command, FOLDER / name)

    def test_methods_repeats_the_best_trial(self):
        table = (FOLDER / "table.md").read_text()
        for data in "equal data", "Dirichlet 0.1":
            *trials, run = [row for row in rows_of("runs.csv") if row["data"] == data]
            top = max(float(row["averaged"]) for row in trials)
            best = min(
                (row for row in trials if float(row["averaged"]) >= 0.995 * top),
                key=lambda row: (float(row["lr"]), -float(row["averaged"])),
            )
            self.assertGreaterEqual(len(trials), 5)
            self.assertEqual((run["lr"], run["momentum"]), (best["lr"], best["momentum"]))
            self.assertEqual(
                ({row["seed"] for row in trials}, run["seed"]), ({str(TUNING_SEED)}, "1")
            )
            self.assertEqual(
                float(run["megabytes"]),
                4 * 19866 * 4 / 1e6,
                "a worker sends one model in each of four rounds",
            )
            self.assertIn(f"| {100 * float(run['value']):.1f} (", table)

    def test_time_has_two_targets(self):
        rows = rows_of("time/runs.csv")
        self.assertEqual(
            len({(row["method"], row["case"]) for row in rows}),
            2 * 4,
            "three networks, and a straggler",
        )
        self.assertEqual({row["seconds"] for row in rows}, {"inf"}, "two steps cannot reach 78 %")
        (baseline,) = (
            row for row in rows if (row["method"], row["case"]) == ("synchronous", "ethernet-10g")
        )
        self.assertAlmostEqual(
            float(baseline["close_target"]), float(baseline["averaged"]) - 1, delta=0.051
        )
        self.assertLess(float(baseline["close_seconds"]), math.inf)
        self.assertIn("**equal steps**", (FOLDER / "time/table.md").read_text())

    def test_the_columns_of_release_0_3_0_remain(self):
        shared = "method allreduce lr seed averaged mean worst momentum"
        for name, own in (
            ("runs.csv", "data megabytes"),
            ("asynchronous/runs.csv", ""),
            ("time/runs.csv", "case seconds gigabytes bucket close_target close_seconds schedule"),
        ):
            wanted = f"{shared} {own}" if own else "table row column seed averaged seconds"
            self.assertLessEqual(set(wanted.split()), set(rows_of(name)[0]))

    def test_the_three_links_have_the_cost_in_their_titles(self):
        def simulated(*words):
            command = [PROGRAM, "sim", *words, "--allreduce=ring", "-n8", "--json"]
            return json.loads(subprocess.check_output(command, cwd=ROOT / "experiments/links"))

        links = {row["platform"]: row["panel"] for row in rows_of("links/runs.csv")}
        self.assertEqual(len(links), 3)
        for link, title in links.items():
            step = simulated("train", f"--platform={link}", "--profile=cnn.txt")
            alone = simulated("allreduce", f"--platform={link}", f"--bytes={step['bytes']}")
            passes = alone["time_us"] / 1e3 / step["compute_ms"]
            self.assertAlmostEqual(passes / float(title.split()[2]), 1, delta=0.05)

    def test_figures_exist(self):
        for name in (
            "links/study.png",
            "links/accuracy.png",
            "methods.png",
            "time/time.png",
            "time/time-short.png",
        ):
            self.assertTrue((FOLDER / name).read_bytes().startswith(b"\x89PNG"))


class Clusters(unittest.TestCase):
    @staticmethod
    def write_log(path, nodes, slower):
        """Each node has 2 workers and sends 20 GB/s. The overhead follows the depth of a tree."""
        lines = [
            f"# Rank {rank} Pid 1 on host{rank // 2} device {rank % 2} [0x1] GPU"
            for rank in range(2 * nodes)
        ]
        for size in (1 << k for k in range(10, 31, 2)):
            sent = 2 * (1 - 1 / (2 * nodes)) * size
            us = slower * (11 * (math.log2(nodes) + 0.7) + sent / 2e4)
            lines.append(
                f"{size} {size // 4} float sum -1"
                + f" {us:.3f} {size / us / 1e3:.2f} {sent / us / 1e3:.2f} 0" * 2
            )
        path.write_text("\n".join(lines) + "\n")

    def test_a_cluster_that_slows_down_shows_in_table_and_page(self):
        folder = FOLDER / "clusters"
        folder.mkdir()
        sources = ["file,cluster,tool,node_gbit_s,workers,nodes"]
        for nodes, slower in (3, 1), (5, 1.25), (7, 1.25):
            self.write_log(folder / f"{nodes}.log", nodes, slower)
            sources.append(f"{nodes}.log,mine,nccl-tests,,{2 * nodes},{nodes}")
        (folder / "sources.csv").write_text("\n".join(sources) + "\n")
        page = folder / "page.md"
        page.write_text("above\n<!-- begin clusters -->\nstale\n<!-- end -->\nbelow\n")
        table = subprocess.check_output(
            [
                sys.executable,
                "-B",
                ROOT / "experiments/studies/clusters.py",
                folder,
                f"--program={PROGRAM}",
                f"--plot={folder}/plot.png",
                f"--record={page}",
            ],
            text=True,
        )
        self.assertIn("smallest multi-node log | 22 | 20.0 % | 20 % |", table)  # 1 / 1.25 - 1
        self.assertIn("up to 32 nodes | 8 | 20.0 % | 20 % |", table)
        self.assertEqual(
            page.read_text(), f"above\n<!-- begin clusters -->\n\n{table}\n<!-- end -->\nbelow\n"
        )
        self.assertTrue((folder / "plot.png").read_bytes().startswith(b"\x89PNG"))


class Advice(unittest.TestCase):
    def test_the_table_follows_the_runs(self):
        """A loaded machine only makes steps longer, so measured times get lower bounds alone."""
        words = [
            "--rates=2Gbit/s",
            "--layouts=2x1",
            "--models=even",
            "--buckets=1M",
            "--steps=1",
            f"--out={FOLDER}/advice",
        ]
        words += ["--calibrations=1", "--repeats=1"]
        table = subprocess.check_output(
            [ROOT / "experiments/bench/advice.sh", f"--program={PROGRAM}", *words], text=True
        )
        rows = rows_of("advice/runs.csv")
        predicted, measured = (
            [float(row[key]) for row in rows] for key in ("predicted_ms", "measured_ms")
        )
        self.assertEqual(predicted[0], min(predicted), "plan's winner comes first")
        self.assertEqual([row["wins"] for row in rows], ["1"] + ["0"] * (len(rows) - 1))
        self.assertEqual(rows[0]["steps"], "2", "the winner makes the short run and the longer one")
        self.assertIn(("ring", "1048576"), [(row["allreduce"], row["bucket"]) for row in rows])
        self.assertGreaterEqual(min(predicted + measured), 60, "the model computes for 60 ms")
        self.assertIn(f"is at most {100 * (measured[0] / min(measured) - 1):.1f} % slower", table)
