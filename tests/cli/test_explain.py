"""Tests `chorale explain --json`."""

import itertools
import json
import math
import os
import re
import unittest

from tests.running import LIBRARY, run_chorale

try:
    import numpy
except ImportError:
    raise unittest.SkipTest("NumPy is not installed") from None

from chorale._bindings import _turns


def run(*words):
    return run_chorale(words)


def rows(*words):
    return json.loads(run("explain", "--json", *words).stdout)["rows"]


def setUpModule():
    os.environ["CHORALE_LIBRARY"] = LIBRARY


class Json(unittest.TestCase):
    def test_a_ring_sends_two_vectors_less_two_chunks(self):
        found = rows(
            "--allreduce=ring", "-n3,5", "--bytes=6000", "--platform=ethernet-1g,ethernet-10g"
        )
        self.assertEqual(
            [(row["platform"], row["workers"]) for row in found],
            list(itertools.product(("ethernet-1g", "ethernet-10g"), (3, 5))),
        )
        for row in found:
            (ring,) = row["exchanges"]
            rounds = 2 * (row["workers"] - 1)
            self.assertEqual(
                (ring["rounds"], ring["max_bytes"]), (rounds, rounds * 6000 // row["workers"])
            )
            self.assertGreater(ring["closed_form_us"], 0)

    def test_the_simulated_time_is_that_of_the_simulator(self):
        words = [
            "--method=ring,hierarchical",
            "--nodes=3x3",
            "--platform=ethernet-25g",
            "--bytes=9M",
        ]
        simulated = json.loads(run("sim", "allreduce", "--json", *words).stdout)["rows"]
        times = [row["time_us"] for row in simulated]
        self.assertEqual([row["simulated_us"] for row in rows(*words)], times)
        self.assertIn(f"simulated    {times[0]:g} us", run("explain", *words).stdout)

    def test_every_method_has_the_figures_of_its_text(self):
        for method in _turns.names("method"):
            words = f"--allreduce={method}", "-n5", "--steps=7"
            (row,) = rows(*words)
            text = run("explain", *words).stdout
            for label, values in (
                ("memory", [row["memory_vectors"]]),
                ("step sends", [row["step_bytes"]]),
                ("run sends", [row["run_bytes"]]),
                ("most sent", [e["max_bytes"] for e in row["exchanges"]]),
            ):
                self.assertEqual(
                    re.findall(rf"^{label} +(\d+)", text, re.M), list(map(str, values)), method
                )

    def test_collectives_and_meetings(self):
        self.assertIn("broadcast", rows("--collective=broadcast")[0]["collective"])
        (row,) = rows("--allreduce=ad-psgd")
        self.assertEqual((row["asynchronous"], row["exchanges"]), (True, []))

    def test_large_graphs_have_the_gaps_of_the_manual(self):
        for graph, workers, gap in (
            ("ring", 1025, (1 - math.cos(2 * math.pi / 1025)) * 2 / 3),
            ("star", 291, 1 / 291),
            ("one-way-ring", 291, 1 - math.cos(math.pi / 291)),
            ("hypercube", 256, 2 / 9),
            ("chain", 1023, (1 - math.cos(math.pi / 1023)) * 2 / 3),
            ("torus:rows=10", 290, 0.4 * (1 - math.cos(2 * math.pi / 29))),
        ):
            found = rows(f"--allreduce=gossip:graph=[{graph}]", f"-n{workers}")[0]["exchanges"][0][
                "gap"
            ]
            self.assertAlmostEqual(found / gap, 1, 7, graph)

    def test_a_changing_graph_has_the_gap_of_its_dense_product(self):
        eye, product = numpy.eye(131), numpy.eye(131) - 1 / 131
        for k in range(8):
            product = (eye + numpy.roll(eye, 2**k, 0)) / 2 @ product
        found = rows("--allreduce=gossip", "-n131")[0]["exchanges"][0]["gap"]
        self.assertAlmostEqual(found, 1 - abs(numpy.linalg.eigvals(product)).max() ** (1 / 8), 9)

    def test_a_graph_of_nodes_has_the_gap_of_as_many_workers(self):
        gaps = [
            rows("--allreduce=gossip:graph=exponential", *words)[0]["exchanges"][0]["gap"]
            for words in (["-n132", "--nodes=33x4"], ["-n33"])
        ]
        self.assertAlmostEqual(*gaps, 9)

    def test_an_unknown_gap_is_not_left_out(self):
        words = "--allreduce=gossip:graph=double-tree", "-n129"
        self.assertIsNone(rows(*words)[0]["exchanges"][0]["gap"])
        self.assertIn(
            "gap          not computed for this graph above 128 workers",
            run("explain", *words).stdout,
        )
