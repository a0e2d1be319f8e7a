"""Checks the fit, the predictions and the tables of studies/trainings.py against formulas."""

import pathlib
import sys
import tempfile
import unittest
from statistics import median

from harness import recorded

from chorale._common.errors import Failure
from chorale.lab.tables import where
from tests.running import PROGRAM, run_chorale

Trainings = recorded.experiment("trainings")
trainings = sys.modules[Trainings.__module__]


def ring_ms(workers, gb_s):
    """A ring sends 2 (n - 1) / n of the vector, here 20 MB, through its slowest link."""
    return 2 * (workers - 1) / workers * 20 / gb_s


def ring_run(cluster, nodes, published_ms):
    run = {"cluster": cluster, "method": "allreduce", "parameters": 5_000_000, "compute_ms": 0.001}
    run["node_ms"] = None
    return {**run, "nodes": nodes, "workers": 2 * nodes, "published_ms": published_ms}


def predict(runs):
    with tempfile.TemporaryDirectory() as out:
        return list(Trainings([f"--program={PROGRAM}", f"--out={out}"]).predict(runs))


class Fit(unittest.TestCase):
    def test_the_smallest_run_alone_gives_the_rate_of_the_formula(self):
        for cluster in "bluefog", "horovod":  # a limit per connection, and one per worker
            with self.subTest(cluster):
                runs = [ring_run(cluster, 4, 9999), ring_run(cluster, 2, ring_ms(4, 0.5))]
                large, small = predict(runs)
                self.assertEqual((small["role"], large["role"]), ("fitted", "predicted"))
                self.assertEqual(large["limit_gbit_s"], 4.0)
                self.assertAlmostEqual(large["after_ms"] / ring_ms(8, 0.5), 1, delta=0.02)
                self.assertAlmostEqual(large["before_ms"] / ring_ms(8, 2.94), 1, delta=0.02)

    def test_a_run_that_beats_the_nominal_link_gets_no_limit(self):
        (row,) = predict([ring_run("bluefog", 2, ring_ms(4, 5))])
        self.assertEqual((row["limit_gbit_s"], row["after_ms"]), ("none", row["before_ms"]))

    def test_a_run_that_no_rate_explains_is_refused(self):
        with self.assertRaisesRegex(Failure, "no rate explains"):
            predict([ring_run("bluefog", 2, 1e9)])

    def test_one_worker_per_node_leaves_it_in_the_inner_outer_graph(self):
        lines = trainings.inner_outer_text(4, 8).splitlines()
        for step in range(8):
            sources = []
            for rank, line in enumerate(lines[32 * step : 32 * (step + 1)]):
                peers = {peer for peer, weight in enumerate(line.split()) if weight == "1/2"}
                (source,) = peers - {rank}
                self.assertEqual(source // 8 != rank // 8, rank % 8 == step)
                sources.append(source)
            self.assertCountEqual(sources, range(32))


class WithoutAFit(unittest.TestCase):
    def test_the_published_time_does_not_affect_its_prediction(self):
        for published_ms in 1, 9999:
            (row,) = predict([ring_run("pcie-tcp-10", 3, published_ms)])
            self.assertEqual((row["role"], row["after_ms"]), ("unfitted", row["before_ms"]))
            self.assertAlmostEqual(row["before_ms"] / ring_ms(6, 1.18), 1, delta=0.02)

    def test_the_exchange_within_a_node_counts_once(self):
        (row,) = predict([{**ring_run("pcie-tcp-10", 3, 1), "node_ms": 50}])
        expected_ms = 50 + ring_ms(6, 1.18) - ring_ms(2, 5.9)
        self.assertAlmostEqual(row["from_node_ms"], expected_ms, delta=0.6)

    def test_each_run_counts_for_its_transport_and_its_published_baselines(self):
        keys = ("cluster", "source", "workers", "base", "node_ms", "before_ms", "from_node_ms")
        runs = [
            ("pcie-tcp-10", "HKBU", 8, "gpu", None, 220, None),
            ("pcie-tcp-10", "A", 8, "gpu", None, 160, None),
            ("pcie-tcp-10", "A", 128, "gpu", None, 120, None),
            ("pcie-tcp-10", "B", 128, "assumed", None, 1, None),
            ("pcie-rdma-56", "C", 128, "node", 100, 1, 190),
        ]
        rows = [{"compute_ms": 100, "published_ms": 200, **dict(zip(keys, run))} for run in runs]
        expected = [
            "| without a fit | TCP, given one GPU | RDMA, given one node |",
            "| --- | ---: | ---: |",
            "| runs (sources) | 3 (2) | 1 (1) |",
            "| slower than simulated | 67 % | 100 % |",
            "| median (worst) error | 20.0 % (-40 %) | 5.0 % (-5 %) |",
            "| without the largest source, HKBU | 30.0 % (-40 %) | 5.0 % (-5 %) |",
            "| on 128 or more GPUs | 40.0 % (-40 %), 1 runs | 5.0 % (-5 %), 1 runs |",
        ]
        self.assertEqual(trainings.transport_table(rows).splitlines(), expected)
        point = trainings.comparisons(rows)[1]
        self.assertEqual((point["published"], point["simulated"]), (50, 62.5))

        rdma = {**rows[-1], "base": "gpu", "before_ms": 188}
        self.assertRegex(
            Trainings.highlight([*rows, rdma]),
            r"4 .* 75 % .* 6 % over RDMA and 20 % over TCP \(40 % from 128 GPUs on\)$",
        )


class Results(unittest.TestCase):
    def test_the_tables_leave_out_the_fitted_run_and_use_the_most_nodes(self):
        keys = ("method", "nodes", "role", "published_ms", "before_ms", "after_ms")
        runs = [
            ("allreduce", 2, "fitted", 100, 10, 100),
            ("allreduce", 4, "predicted", 200, 120, 190),
            ("push-sum", 2, "predicted", 100, 90, 102),
            ("push-sum", 4, "predicted", 100, 80, 125),
        ]
        series = {"series": "S", "cluster": "bluefog", "limit_gbit_s": 8}
        rows = [{**series, **dict(zip(keys, run))} for run in runs]
        table = trainings.fit_text(rows) + trainings.speed_up_table(rows)
        self.assertRegex(table, r"Over 3 other .* from 20.0 % \(-40 %\) to 5.0 % \(\+25 %\)")
        self.assertIn("| S, push-sum | 4 | 2.00 | 1.50 | 1.52 |", table)

    def test_every_published_run_is_recorded(self):
        rows = recorded.rows_of("trainings")
        for run in trainings.published_runs():
            self.assertEqual(len(where(rows, **run)), 1, run)

    def test_the_simulator_still_gives_the_recorded_times(self):
        for series in "BlueFog batch 32", "HKBU TCP 10 per tensor", "HAL":
            rows = where(recorded.rows_of("trainings"), series=series, nodes=2)
            self.assertTrue(rows, series)
            for old, new in zip(rows, predict(rows)):
                self.assertAlmostEqual(new["limit_gbit_s"], old["limit_gbit_s"], delta=0.15)
                for key in "before_ms", "after_ms", "from_node_ms":
                    self.assertAlmostEqual(
                        new[key] / old[key], 1, delta=0.01, msg="record them again"
                    )


class PrintedError(unittest.TestCase):
    def expected_line(self):
        errors = {"RDMA": [], "TCP": []}
        for row in where(recorded.rows_of("trainings"), base="gpu"):
            transport = trainings.CLUSTERS[row["cluster"]].transport
            errors[transport].append(100 * (row["before_ms"] / row["published_ms"] - 1))
        for percents in errors.values():
            self.assertLess(median(percents), 0, "most runs are no longer slower")
        rdma, tcp = (median(map(abs, percents)) for percents in errors.values())
        return f"usually slower than simulated (median error: RDMA {rdma:.0f} %, TCP {tcp:.0f} %)."

    def test_each_prediction_of_a_training_states_the_recorded_error_once(self):
        shared = ["-n3", "--platform=10GbE", "--profile=v100-fp32"]
        for command in (
            "sim train --method=ring,gossip",
            "plan",
            "train --model=lenet --data=synthetic --steps=1 --batch=2 --out=run",
            "sweep --modes=simulated --method=ring --out=sweep",
        ):
            with self.subTest(command), tempfile.TemporaryDirectory() as folder:
                printed = run_chorale([*command.split(), *shared], cwd=folder).stdout
                unwrapped = " ".join(printed.split())
                self.assertEqual(unwrapped.count(self.expected_line()), 1, printed)
                if command.startswith("sweep"):  # Its summary leaves the advice to its report.
                    unwrapped = pathlib.Path(folder, "sweep/report.html").read_text()
                self.assertIn("For TCP, enter the bandwidth that you measure.", unwrapped)
