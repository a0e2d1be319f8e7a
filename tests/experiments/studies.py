"""Checks the studies' tuning against scores with known optima, and the output of tests/experiments/studies.sh."""

import csv
import json
import math
import pathlib
import subprocess
import sys
import types
import unittest
from unittest import mock

from chorale.lab import recorded, schedules
from chorale.lab.experiment import Failure
from chorale.lab.search import Trial
from chorale.lab.study import TUNING_SEED, Study

ROOT = pathlib.Path(__file__).resolve().parents[2]
FOLDER, PROGRAM = pathlib.Path(sys.argv.pop(1)), ROOT / "build/release/chorale"


def rows_of(name):
    with open(FOLDER / name, newline="") as file:
        return list(csv.DictReader(file))


def tune(first, top1):
    """top1(rate, momentum) returns an accuracy, or None for a divergence."""

    def run(trial, seed, options):
        value = top1(trial.rate, trial.momentum)
        return value and {"top1": value}

    return Study.tune(types.SimpleNamespace(trained=run), first, "")


def peak(rate, momentum):
    return lambda r, m: 0.9 - 0.01 * abs(math.log(r / (1 - m) * (1 - momentum) / rate)) - 0.1 * abs(m - momentum)


class Tuning(unittest.TestCase):
    def test_a_good_start_needs_five_trials(self):
        best, trials = tune(Trial("ring", 0.1), peak(0.1, 0.9))
        self.assertEqual(best, ("ring", 0.1, 0.9))
        self.assertCountEqual([trial[1:] for trial in trials], [(0.1, 0.9), (0.05, 0.9), (0.2, 0.9), (0.05, 0.95), (0.2, 0.8)])

    def test_an_optimum_beyond_the_edge_widens_the_grid(self):
        for optimum in (1.6, 0.9), (0.0125, 0.9), (0.1, 0.6), (0.1, 0.975):
            best, trials = tune(Trial("ring", 0.1), peak(*optimum))
            self.assertEqual(best[1:], optimum)
            for axis in 1, 2:
                self.assertLess(min(trial[axis] for trial in trials), best[axis])
                self.assertGreater(max(trial[axis] for trial in trials), best[axis])

    def test_momentum_ends_at_0(self):
        best, trials = tune(Trial("ring", 0.1), peak(1, 0))
        self.assertEqual(best[1:], (1, 0))
        self.assertEqual(len(set(trials)), len(trials))

    def test_divergence_lowers_the_rate(self):
        best, _ = tune(Trial("ring", 0.1), lambda rate, momentum: 0.5 + rate if rate < 0.01 else None)
        self.assertLess(best.rate, 0.01)

    def test_an_outer_momentum_leaves_the_optimizer_alone(self):
        self.assertEqual(Trial("diloco:momentum={momentum}", 0.1, 0.6).options(), "--allreduce=diloco:momentum=0.6 --lr=0.1")
        self.assertEqual(Trial("gossip", 0.1, 0.6).options(), "--allreduce=gossip --lr=0.1 --momentum=0.6")


class Schedules(unittest.TestCase):
    def test_each_network_gets_its_optimum_unless_another_choice_ties(self):
        optima = {"fast": ("ring", -2), "slow": ("swing", 3), "tied": ("swing", 0)}

        def speed(study, spec, options, network, choice):
            schedule, point = optima[network]
            (distance,) = (abs(key - point) for key, size in schedules.BUCKETS.items() if size == choice.bucket)
            return 500 - (1 if network == "tied" else 50) * (distance + (choice.schedule != schedule))

        with mock.patch.multiple(schedules, speed=speed, candidates=lambda *_: ["ring", "swing"]):
            chosen = schedules.choose(None, "{schedule}", "", list(optima))
        self.assertEqual(chosen, {"fast": ("ring", "256K"), "slow": ("swing", "all"), "tied": ("ring", "256K")})


class Runs(unittest.TestCase):
    def test_divergence_differs_from_other_errors(self):
        words = [f"--program={PROGRAM}", f"--out={FOLDER}", "--workers=3", "--steps=30", "--seeds=1"]
        study = recorded.experiment("methods")(words)
        study.prepare()
        for where in "", "--platform=ideal --profile=p100-fp32":
            self.assertIsNone(study.trained(Trial("gossip", 1e6), 1, f"-n 3 --weight-decay=1 --eval=never {where}"))
        with self.assertRaisesRegex(Failure, "nosuch"):
            study.trained(Trial("nosuch", 0.1), 1, "-n 3")

    def test_methods_repeats_the_best_trial(self):
        table = (FOLDER / "table.md").read_text()
        for data in "equal data", "Dirichlet 0.1":
            *trials, run = [row for row in rows_of("runs.csv") if row["data"] == data]
            best = max(trials, key=lambda row: float(row["averaged"]))
            self.assertGreaterEqual(len(trials), 5)
            self.assertEqual((run["lr"], run["momentum"]), (best["lr"], best["momentum"]))
            self.assertEqual(({row["seed"] for row in trials}, run["seed"]), ({str(TUNING_SEED)}, "1"))
            self.assertEqual(float(run["megabytes"]), 4 * 19866 * 4 / 1e6, "a worker sends one model in each of four rounds")
            self.assertIn(f"| {float(run['averaged']):.1f} (", table)

    def test_time_has_two_targets(self):
        rows = rows_of("time/runs.csv")
        self.assertEqual(len({(row["method"], row["case"]) for row in rows}), 3 * 6, "three networks, and a straggler")
        self.assertIn("| gossip |" + " never |" * 7, (FOLDER / "time/table.md").read_text(), "two steps cannot reach 78 %")
        (baseline,) = (row for row in rows if (row["method"], row["case"]) == ("synchronous", "ethernet-10g"))
        self.assertAlmostEqual(float(baseline["close_target"]), float(baseline["averaged"]) - 1, delta=0.051)
        self.assertLess(float(baseline["close_seconds"]), math.inf)

    def test_the_default_bucket_does_not_beat_the_choice(self):
        def step_ms(spec, bucket, network):
            words = f"sim train --allreduce={spec} --bucket={bucket} --platform={network} -n 2 --batch=8 --profile=p100-fp32"
            return json.loads(subprocess.check_output([PROGRAM, *words.split(), "--json"]))["step_ms"]

        for row in rows_of("time/runs.csv"):
            if row["method"] == "synchronous" and "+" not in row["case"]:
                usual = [step_ms(spec, "4M", row["case"]) for spec in ("ring", "rhd")]
                self.assertLess(step_ms(row["allreduce"], row["bucket"], row["case"]), 1.021 * min(usual))  # 1 % tie, 3 digits

    def test_figures_exist(self):
        for name in "methods.png", "time/time.png", "time/time-short.png":
            self.assertTrue((FOLDER / name).read_bytes().startswith(b"\x89PNG"))


class Clusters(unittest.TestCase):
    @staticmethod
    def write_log(path, nodes, slower):
        """An allreduce whose overhead follows the depth of a tree, on nodes of 2 workers that send 20 GB/s."""
        lines = [f"# Rank {rank} Pid 1 on host{rank // 2} device {rank % 2} [0x1] GPU" for rank in range(2 * nodes)]
        for size in (1 << k for k in range(10, 31, 2)):
            sent = 2 * (1 - 1 / (2 * nodes)) * size
            us = slower * (11 * (math.log2(nodes) + 0.7) + sent / 2e4)
            lines.append(f"{size} {size // 4} float sum -1" + f" {us:.3f} {size / us / 1e3:.2f} {sent / us / 1e3:.2f} 0" * 2)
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
        table = subprocess.check_output([sys.executable, "-B", ROOT / "experiments/studies/clusters.py", folder,
                                         f"--program={PROGRAM}", f"--plot={folder}/plot.png", f"--record={page}"], text=True)
        self.assertIn("smallest multi-node log | 22 | 20.0 % | 20 % |", table)  # 1 / 1.25 - 1
        self.assertIn("up to 32 nodes | 8 | 20.0 % | 20 % |", table)
        self.assertEqual(page.read_text(), f"above\n<!-- begin clusters -->\n\n{table}\n<!-- end -->\nbelow\n")
        self.assertTrue((folder / "plot.png").read_bytes().startswith(b"\x89PNG"))


class Advice(unittest.TestCase):
    def test_the_table_follows_the_runs(self):
        """A loaded machine only makes steps longer, so measured times get lower bounds alone."""
        words = ["--rates=2Gbit/s", "--layouts=2x1", "--models=even", "--buckets=1M", "--steps=1", f"--out={FOLDER}/advice"]
        table = subprocess.check_output([ROOT / "experiments/bench/advice.sh", f"--program={PROGRAM}", *words], text=True)
        rows = rows_of("advice/runs.csv")
        predicted, measured = ([float(row[key]) for row in rows] for key in ("predicted_ms", "measured_ms"))
        self.assertEqual(predicted[0], min(predicted), "plan's winner comes first")
        self.assertIn(("ring", "1048576"), [(row["allreduce"], row["bucket"]) for row in rows])
        self.assertGreaterEqual(min(predicted + measured), 60, "the model computes for 60 ms")
        self.assertIn(f"winner loses at most {100 * (measured[0] / min(measured) - 1):.1f} %", table)


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    print(result.testsRun, "checks")
    sys.exit(not result.wasSuccessful())
