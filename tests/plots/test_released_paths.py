"""Uses plots/ as a script of 0.4.0 does. These tests also pass on that release."""

import csv
import os
import sys
import tempfile
import unittest

from chorale.plots import networks, published, released, runs, simulate_figure, spreadsheet
from tests.running import ROOT, run_command

try:
    from chorale.results._curves import Curve
except ImportError:
    from chorale._curves import Curve

TABLE = ROOT / "tests/stored/81d4c50/sweep/runs.csv"
MODULES = """accuracy bench_figure canvas curves efficiency networks plot published ranking released
report runs simulate_figure spreadsheet step_bars training_figure""".split()


class ReleasedPaths(unittest.TestCase):
    def test_every_module_imports_from_its_folder_and_from_the_package(self):
        script = "\n".join(f"import {name}, chorale.plots.{name}" for name in MODULES)
        run_command(
            [sys.executable, "-B", "-c", script],
            env={**os.environ, "PYTHONPATH": str(ROOT / "plots")},
        )

    def test_a_stored_sweep_is_read(self):
        expected = [row["images_per_s"] for row in csv.DictReader(TABLE.read_text().splitlines())]
        self.assertEqual([row["images_per_s"] for row in runs.load(TABLE)], expected)

    def test_a_ranking_gives_the_control_place_0(self):
        common = dict.fromkeys(runs.COLUMNS, "")
        common.update(workers="3", batch="8", mode="measured", status="ok", step_ms_ci95="1")
        rows = [
            dict(common, allreduce="none", step_ms="100"),
            dict(common, allreduce="ring", step_ms="300"),
            dict(common, allreduce="gossip", step_ms="200", gossip_over="workers"),
        ]
        (network,) = networks.group(rows)
        places = networks.ranked([networks.Cell(row) for row in rows])
        self.assertEqual(
            [(place.cell.spec, place.best, place.worst) for place in places],
            [("gossip", 1, 1), ("ring", 2, 2), ("none", 0, 0)],
        )
        self.assertEqual(places[0].cell.form, ["between workers"])
        self.assertEqual(network.field("batch", 0), "8")

    def test_a_network_is_filled_by_hand_and_its_places_unpack(self):
        common = dict.fromkeys(runs.COLUMNS, "")
        common.update(workers="3", batch="8", mode="measured", status="ok", step_ms_ci95="5")
        network = networks.Network("measured", ".")
        for spec, step_ms in (("ring", "100"), ("gossip", "101"), ("hierarchical", "200")):
            network.cells.append(networks.Cell(dict(common, allreduce=spec, step_ms=step_ms)))
        places = network.rankings[3]
        self.assertEqual(
            [(cell.spec, best, worst, len(ties)) for cell, best, worst, ties in places],
            [("ring", 1, 2, 1), ("gossip", 1, 2, 1), ("hierarchical", 3, 3, 0)],
        )
        self.assertEqual(networks.Place(network.cells[0], 2, 4).text, "2-4")

    def test_a_graph_of_the_first_release_joined_workers(self):
        self.assertEqual(released.upgrade("ring", 1, graph=True), "ring:over=workers")
        self.assertEqual(released.upgrade("ring", 1), "ring")

    def test_missing_files_are_reported_as_before(self):
        with tempfile.TemporaryDirectory() as folder:
            missing = os.path.join(folder, "missing")
            self.assertRaises(runs.Unreadable, runs.load, missing)
            self.assertRaises(spreadsheet.Unreadable, networks.rows_of, missing)
            self.assertEqual(published.stored(missing), ("", {}))

    def test_renamed_functions_keep_their_meaning(self):
        self.assertEqual(released.options_of("a=1,b=[c:d=2,e=3]"), {"a": "1", "b": "[c:d=2,e=3]"})
        self.assertEqual(released.spread({"step_ms": "8", "step_ms_ci95": "2"}), 0.25)
        self.assertEqual(spreadsheet.split(['a;"b;c"'], ";"), (["a", "b;c"], 1))

    def test_the_published_points_are_those_of_their_file(self):
        lines = (ROOT / "plots/chainermn-2017.csv").read_text().splitlines()
        rows = csv.DictReader(line for line in lines if not line.startswith("#"))
        speed_ups = {row["workers"]: float(row["speed_up"]) for row in rows}
        self.assertEqual(published.points()[128], speed_ups["128"] / 128)

    def test_a_simulation_is_drawn(self):
        curve = Curve("ring", "ideal", "ring", "f32", [0, 1, 2], [0, 4, 8], {1: 0.9, 2: 0.5}, {})
        drawing = simulate_figure.figure([curve], "three workers")
        self.assertEqual(drawing.axes[0].lines[0].get_xydata().tolist(), [[1, 0.9], [2, 0.5]])

    def test_a_curve_gives_the_values_and_the_label_for_a_figure_of_ones_own(self):
        losses = {0: 7.0, 1: 0.9, 2: float("inf")}
        curve = Curve("ring", "ideal", "ring", "f32", [0, 1, 2], [0, 4, 8], losses, {})
        self.assertEqual(simulate_figure.shown(curve, None), {1: 0.9})
        self.assertEqual(simulate_figure.label_of(curve), "ring")
