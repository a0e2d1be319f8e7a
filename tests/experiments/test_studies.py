"""Runs the training studies at a tiny size, and checks their tables against their runs."""

import collections
import csv
import math
import pathlib
import subprocess
import sys
import tempfile
import unittest

from chorale.study.run import TUNING_SEED
from tests.running import PROGRAM, ROOT, run_command

SCRATCH = tempfile.TemporaryDirectory()
FOLDER = pathlib.Path(SCRATCH.name)


def tearDownModule():
    SCRATCH.cleanup()


def rows_of(name):
    with open(FOLDER / name, newline="") as file:
        return list(csv.DictReader(file))


class Methods(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        words = ["--workers=2", "--steps=40", "--only=local", "--seeds=1"]
        script = ROOT / "experiments/studies/methods.py"
        run_command(
            [sys.executable, "-B", script, *words, f"--program={PROGRAM}", f"--out={FOLDER}"]
        )

    def test_methods_repeats_the_best_trial_of_two_seeds(self):
        table = (FOLDER / "table.md").read_text()
        for data in "equal data", "Dirichlet 0.1":
            *trials, run = [row for row in rows_of("runs.csv") if row["data"] == data]
            scores = collections.defaultdict(list)
            for row in trials:
                scores[float(row["lr"]), row["momentum"]].append(float(row["averaged"]))
            finalists = {key: sum(both) / 2 for key, both in scores.items() if len(both) == 2}
            top = max(finalists.values())
            best = min(
                (key for key, score in finalists.items() if score >= 0.995 * top),
                key=lambda key: (key[0], -finalists[key]),
            )
            self.assertGreaterEqual(len(scores), 5)
            self.assertEqual((float(run["lr"]), run["momentum"]), best)
            self.assertEqual(run["seed"], "1")
            self.assertGreaterEqual(min(int(row["seed"]) for row in trials), TUNING_SEED)
            self.assertEqual(
                float(run["megabytes"]),
                4 * 19866 * 4 / 1e6,
                "a worker sends one model in each of four rounds",
            )
            self.assertIn(f"| {100 * float(run['value']):.1f} (", table)

    def test_the_figure_exists(self):
        self.assertTrue((FOLDER / "methods.png").read_bytes().startswith(b"\x89PNG"))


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

    def test_a_cluster_that_slows_down_shows_in_the_table(self):
        folder = FOLDER / "clusters"
        folder.mkdir()
        sources = ["file,cluster,tool,node_gbit_s,workers,nodes"]
        for nodes, slower in (3, 1), (5, 1.25), (7, 1.25):
            self.write_log(folder / f"{nodes}.log", nodes, slower)
            sources.append(f"{nodes}.log,mine,nccl-tests,,{2 * nodes},{nodes}")
        (folder / "sources.csv").write_text("\n".join(sources) + "\n")
        table = subprocess.check_output(
            [
                sys.executable,
                "-B",
                ROOT / "experiments/studies/clusters.py",
                folder,
                f"--program={PROGRAM}",
                f"--out={folder}/out",
            ],
            text=True,
        )
        self.assertIn("smallest multi-node log | 22 | 20.0 % | 20 % |", table)  # 1 / 1.25 - 1
        self.assertIn("up to 32 nodes | 8 | 20.0 % | 20 % |", table)
        self.assertTrue((folder / "out/clusters.png").read_bytes().startswith(b"\x89PNG"))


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
            [
                sys.executable,
                "-B",
                ROOT / "experiments/studies/advice.py",
                f"--program={PROGRAM}",
                *words,
            ],
            text=True,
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
