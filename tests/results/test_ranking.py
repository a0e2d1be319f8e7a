"""Tests the ranking on synthetic tables."""

import json
import os
import re
import subprocess
import sys

from chorale.plots import report
from chorale.results import networks
from tests.plots.support import Folder, comparisons, failed, ranking_of, row
from tests.running import PROGRAM, run_command


class Ranking(Folder):
    def printed(self, *table):
        self.write(*table)
        return ranking_of(self.path)

    def test_a_label_names_the_default_period_of_the_catalogue(self):
        listed = json.loads(subprocess.check_output([PROGRAM, "list", "--json"]))["algorithms"]
        periods = {
            entry["name"]: option["default"]
            for entry in listed
            for option in entry["options"]
            if option["key"] == "period" and option["default"] != "0"
        }
        out = self.printed(*(row(spec, kind="method") for spec in [*periods, "diloco:period=8"]))
        for name, period in [*periods.items(), ("diloco", "8")]:
            self.assertIn(f"{name}:period={period} *", out)

    def test_a_label_names_the_default_bits(self):
        out = self.printed(row("auto", wire="quantized", entry_options="wire=quantized"))
        (wire,) = re.findall(r"--wire=quantized:bits=\d", out)[:1]
        shortest = subprocess.check_output([PROGRAM, "parse", "option", "train", wire], text=True)
        self.assertEqual(shortest.split(), ["wire=quantized"])

    def test_a_sweep_with_other_settings_takes_no_rival_out_of_an_earlier_ranking(self):
        def simulated(spec, step, settings, started="2026", **changes):
            key = f"{spec} simulated workers=8 {settings}"
            return row(spec, step, mode="simulated", workers=8, key=key, started=started, **changes)

        def rankings(*table):
            self.write(*table)
            found = networks.of_sweeps([self.path])
            return sorted([(cell.spec, cell.step) for cell in each.cells] for each in found)

        outdated = simulated("ring", 105, "per-node=4 seed=2", started="2025")
        first = [
            outdated,
            simulated("ring", 110, "per-node=4"),
            simulated("naive", 900, "per-node=4"),
        ]
        for settings, changes, replaces in [
            ("per-node=4 wire=f16", {}, False),
            ("per-node=2", {}, True),
            ("per-node=4 batch=64", {"batch": 64}, False),
            ("per-node=4 profile=v100", {"device": "v100"}, False),
            ("per-node=4 platform=fast", {"platform": "fast"}, True),
        ]:
            ring = simulated("ring", 120, settings, started="2027", **changes)
            naive = simulated("naive", 800, settings, started="2027", **changes)
            with self.subTest(settings):
                earlier, later = [("ring", 110), ("naive", 900)], [("ring", 120), ("naive", 800)]
                self.assertEqual(rankings(*first, ring), [earlier, later[:1]])
                expected = [later] if replaces else [earlier, later]
                self.assertEqual(rankings(*first, ring, naive), expected)

    def rankings_of_keys(self, ring, naive):
        self.write(
            row("ring", 110, key=f"ring measured workers=2 {ring}"),
            row("naive", 900, key=f"naive measured workers=2 {naive}"),
        )
        found = networks.of_sweeps([self.path])
        return sorted([cell.spec for cell in each.cells] for each in found)

    def test_runs_with_different_settings_are_not_ranked_together(self):
        usual = "program=1 data=fashion-mnist@12 segment=auto window=auto"
        for setting in [
            "segment=8192",
            "segment=262144",
            "window=1",
            "bn=sync",
            "loaders=4",
            "interface=eth1",
            "provider=verbs",
            "data=synthetic",
        ]:
            with self.subTest(setting):
                found = self.rankings_of_keys(usual, f"{usual} {setting}")
                self.assertEqual(found, [["naive"], ["ring"]])

    def test_rows_of_the_first_release_are_ranked_with_later_rows_of_equal_settings(self):
        defaults = "segment=262144 window=4"
        for old_data, new_data in [
            ("", "data=fashion-mnist@12"),
            ("data=synthetic", "data=synthetic"),
            ("data=/data/my pets.pack", "data=my pets@34"),
        ]:
            with self.subTest(new_data):
                new = f"{new_data} segment=auto window=auto program=1"
                found = self.rankings_of_keys(f"{old_data} {defaults}".strip(), new)
                self.assertEqual(found, [["ring", "naive"]])

    def test_overlapping_intervals_tie(self):
        # 80 ± 4 overlaps 74 ± 4, which overlaps 68 ± 4; the first and the third do not overlap.
        shares = ("c", 0.68), ("a", 0.8), ("d", 0.5), ("b", 0.74)
        table = [row(spec, 100 / share, 0.04) for spec, share in shares]
        self.assertEqual(comparisons(table), {"a": ["c", "d"], "b": ["d"], "c": ["d"], "d": []})
        out = self.printed(*table)
        self.assertRegex(out, r"\n  b +74.0 ± 4.0 +135 ± 3\n")
        self.assertIn(
            "Fastest exact: a and b tie (80 to 74 %), up to 1.60 times as fast as d.", out
        )

    def test_chorales_network_is_not_presented_as_a_librarys(self):
        verbs = {"transport": "shm+verbs", "provider": "verbs;ofi_rxm", "adapter": "mlx5_0"}
        on_one_node = row("nccl", kind="external")
        on_sockets = row("nccl", kind="external", workers=3, library_network="Socket")
        out = " ".join(self.printed(row("ring", **verbs), on_one_node, on_sockets).split())
        self.assertRegex(out, "libfabric verbs;ofi_rxm, nccl over Socket; ")
        of_layout_4 = row("nccl", kind="external", **verbs)
        for text in self.printed(of_layout_4), report.page([of_layout_4], self.path, None):
            self.assertIn("nccl over its own network", " ".join(text.split()))
            self.assertNotIn("verbs", text)

    def test_a_cell_without_an_interval_beats_nothing(self):
        self.assertEqual(comparisons([row("a", 110, ""), row("b", 900)]), {"a": [], "b": []})

    def test_ranks_by_step_time_without_a_baseline(self):
        steps = ("a", 300), ("b", 200), ("c", 205)
        table = [row(spec, step, "", efficiency="") for spec, step in steps]
        self.assertEqual(comparisons(table), {"b": ["a"], "c": ["a"], "a": []})
        self.assertIn("b and c tie (200 ms to 205 ms)", self.printed(*table))

    def test_the_control_and_failed_cells_have_no_place(self):
        table = (failed("x"), row("none", 101), row("ring"))
        self.assertEqual(comparisons(table), {"ring": [], "none": [], "x": []})
        self.assertRegex(
            self.printed(*table), r"\n  x +failed +-\n  none \(no communication\) +99.0"
        )

    def test_marks_what_changes_learning(self):
        out = self.printed(
            row("gossip", 110), row("double-buffered", 120), row("ring"), row("naive", 300)
        )
        self.assertRegex(out, r"(?s)Fastest exact: ring \(50 %\).* Fastest\s+of\s+all:\s+gossip")
        self.assertIn("double-buffered *", out)
        self.assertIn("* changes what the model learns", out)
        self.assertNotIn("*", self.printed(row("ring"), row("none", 100)))
        self.assertIn("ring *", self.printed(row("ring", wire="int8")))

    def test_marks_doubts(self):
        out = self.printed(
            row("a", 150, doubt="busy"),
            row("b", doubt="cores", limited_by="processors"),
            row("c", 300),
        )
        self.assertRegex(out, r" a .*\d\? .*\n.* b .*\d\? .*\n.* c [^?]*\n")
        self.assertIn("? 1 configuration ran into the CPUs' limit", out)

    def test_compares_only_like_with_like(self):
        others = (
            {"mode": "replayed"},
            {"link": "1Gbit/s"},
            {"scaling": "strong"},
            {"batch": 9},
            {"device": "cuda"},
            {"key": "b measured workers=2 model=resnet50"},
            {"key": "b measured workers=2 inject=jitter=1ms"},
        )
        for other in others:
            self.assertEqual(len(networks.group([row("a"), row("b", **other)])), 2, other)
        self.assertEqual(
            len(networks.group(row(mode="simulated", platform=name) for name in "ab")), 2
        )
        ways = networks.group(
            row(key=f"ring emulated emulate={way}", mode="emulated")
            for way in ("namespaces", "loopback")
        )
        self.assertEqual(["on loopback" in network.setup for network in ways], [False, True])
        (strong,) = networks.group(
            row(workers=count, batch=64 // count, scaling="strong") for count in (2, 4)
        )
        self.assertIn("global batch 64", strong.setup)

    def test_a_cluster_fits_a_terminal(self):
        specs = ("recursive-halving-doubling", "ring", "gossip", "hierarchical", "none")
        table = [
            row(spec, 101 + k * power, workers=2**power)
            for k, spec in enumerate(specs)
            for power in range(8)
        ]
        out = self.printed(*table)
        self.assertLessEqual(max(map(len, out.splitlines())), 100)
        self.assertRegex(out, r"\n  ring .* 92.6 ± 1.0 +108 ± 3\n")  # 100 / 108 on 128 workers

    def test_the_error_of_a_shared_baseline_changes_no_place(self):
        table = [
            row(spec, step, 0.2, link="1Gbit/s")
            for spec, step in (("a", 800), ("b", 900), ("c", 910))
        ]
        self.assertEqual(comparisons(table), {"a": ["b", "c"], "b": [], "c": []})

    def test_synchronous_training_is_exact_with_any_schedule(self):
        self.assertNotIn("*", self.printed(row("synchronous:inner=chain", kind="method")))

    def test_prints_on_an_ascii_terminal(self):
        self.write(row("环\x1b[2J"))
        code = "import sys, chorale.sweep.report.outputs as o\n"
        code += "o.Outputs(sys.argv[1]).print_results(are_simulated=False)"
        command = [sys.executable, "-c", code, self.folder]
        done = run_command(command, env={**os.environ, "PYTHONIOENCODING": "ascii"})
        self.assertIn("50 +-1", done.stdout)
        self.assertNotIn("\x1b", done.stdout)
