"""Checks experiments/studies/five_ways.py, with a tiny model instead of ResNet-50."""

import json
import math
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from statistics import fmean
from unittest import mock

from harness import recorded

from chorale._common.errors import Failure
from chorale.lab import tables
from chorale.lab.tables import column, where
from reports import overview
from tests.running import PROGRAM, run_chorale

FiveWays = recorded.experiment("five_ways")
script = sys.modules[FiveWays.__module__]
report = script.report
TINY = {"model": "lenet", "image-size": 16, "nodes": "3x2", "eval": 2, "eval-images": 64}
SHORT = {"epochs": 0.015, "warmup-epochs": 0.003}  # 5 steps


class Search(unittest.TestCase):
    def search(self, loss_of, runs=6):
        first = script.Choice(0.05, 0.9)
        losses = {first: loss_of(*first)}
        for _ in range(runs - 1):
            chosen = script.next_choice(losses)
            self.assertNotIn(chosen, losses)
            losses[chosen] = loss_of(*chosen)
        return min(losses, key=losses.get)

    def test_it_moves_both_values_to_the_optimum(self):
        best = self.search(lambda lr, momentum: math.log(lr / 0.2) ** 2 + (momentum - 0.8) ** 2)
        self.assertEqual(best, (0.2, 0.8))

    def test_every_method_can_reach_the_first_effective_step_of_ring(self):
        def distance(lr, momentum):
            return abs(math.log(lr / (1 - momentum) / 0.5))

        for first in script.FIRST_CHOICES.values():
            losses = {first: distance(*first)}
            while len(losses) < 6:
                chosen = script.next_choice(losses)
                losses[chosen] = distance(*chosen)
            self.assertAlmostEqual(min(losses.values()), 0)

    def test_it_leaves_a_region_that_diverges(self):
        best = self.search(lambda lr, momentum: math.inf if lr > 0.02 else 1)
        self.assertLess(best.lr, 0.02)


class Guards(unittest.TestCase):
    def test_a_recipe_that_pytorch_would_not_follow_is_refused(self):
        recipe = script.read_recipe(script.RECIPE)
        script.check_torch_follows(recipe)
        for key, value in ("augment", "flip"), ("label-smoothing", "0.1"):
            with self.assertRaisesRegex(Failure, f"has no {key}={value}"):
                script.check_torch_follows({**recipe, key: value})
        del recipe["lr-schedule"]
        with self.assertRaisesRegex(Failure, "lr-schedule=cosine: add it"):
            script.check_torch_follows(recipe)

    def test_a_test_loss_that_is_not_finite_counts_as_a_divergence(self):
        for loss in None, math.nan, math.inf:
            self.assertEqual(script.results_of({5: 0.1}, loss), {"top1": None, "loss": None})


class Tables(unittest.TestCase):
    def rows(self, **accuracies):
        rows = []
        for method, values in accuracies.items():
            for seed, top1 in enumerate(values):
                curve = f"100:0.86 200:{top1}" if top1 else None
                run = {"allreduce": method, "seed": seed, "top1": top1, "curve": curve}
                rows.append({"purpose": "final", "trainer": "chorale", "epochs": 2, **run})
        for platform in report.NETWORKS:
            for method in report.TRAINED_AS:
                clock = {"purpose": "clock", "platform": platform, "allreduce": method}
                forward_ms = {"ring": 1500, "halving-doubling": 1530}.get(method, 1990)
                rows.append({**clock, "overlap": "bucket", "step_ms": 2000})
                rows.append({**clock, "overlap": "forward", "step_ms": forward_ms})
        return rows

    def test_intervals_and_times(self):
        text = report.table(self.rows(ring=[0.89, 0.90, 0.91], gossip=[0.87, 0.89, 0.91]))
        # Student's t for 2 degrees of freedom is 4.303 at 95 %, and 6.205 at 97.5 %.
        self.assertIn("| 3 | 90.00 ± 2.48 |", text)
        self.assertIn("-1.00 (-4.58..+2.58)", text)
        # The curves cross 88 % after 166.7, 150 and 140 steps.
        self.assertIn("`hierarchical` | 2000 | 304 (280..333) | reached by 2 of 3 seeds |", text)
        self.assertIn("`ring` | 1500 | 228 (210..250) |", text)
        self.assertIn("`gossip` | 2000 | reached by 2 of 3 seeds | reached by 1 of 3 seeds |", text)

    def test_only_shared_trainings_share_a_line_and_it_has_their_shortest_step(self):
        rows = self.rows(ring=[0.90, 0.91], gossip=[0.90, 0.91])
        charts = [axes for axes in report.figure(rows).axes if axes.collections]
        wanted = ["ring, halving-doubling, hierarchical", "gossip"]
        labels = [[line.get_label() for line in axes.lines] for axes in charts]
        self.assertEqual(labels, [wanted, wanted])
        self.assertEqual(list(charts[0].lines[0].get_xdata()), [150, 300])

    def test_the_figure_says_up_to_only_if_the_seed_counts_differ(self):
        for gossip, count in ([0.9] * 3, "of 3 seeds"), ([0.9] * 2, "of up to 3 seeds"):
            drawing = report.figure(self.rows(ring=[0.9] * 3, gossip=gossip))
            self.assertIn(count, " ".join(text.get_text() for text in drawing.texts))

    def test_the_summaries_need_an_interval_for_every_method(self):
        others = {"ring": [0.89, 0.90, 0.91], "double-buffered:predict=none": [0.8, 0.8]}
        sentence = report.highlight(self.rows(**others, gossip=[0.87, 0.89, 0.91]))
        self.assertIn("90.0 % with exact allreduce, 89.0 % with gossip, and 80.0 % with", sentence)
        self.assertRegex(sentence, "2 or 3 seeds, .* at most ±5.0 points")  # 4.303 × 2 / √3
        for gossip in [], [0.9], [None, 0.9, 0.9]:
            self.assertEqual(report.highlight(self.rows(**others, gossip=gossip)), "")

    def test_an_unfinished_variant_leaves_the_summary_as_it_is(self):
        main = {
            name: [0.89, 0.90, 0.91] for name in ("ring", "double-buffered:predict=none", "gossip")
        }
        for variant in [0.5], [0.5, 0.6]:
            rows = self.rows(**main, **{report.HALF_RING: variant})
            self.assertEqual(report.highlight(rows), report.highlight(self.rows(**main)))
            self.assertIn(f"| `{report.HALF_RING}` | {len(variant)} |", report.table(rows))

    def test_a_finished_variant_follows_its_method_and_widens_the_interval(self):
        main = {
            name: [0.90, 0.90, 0.90] for name in ("ring", "double-buffered:predict=none", "gossip")
        }
        variants = {
            report.HALF_RING: [0.70, 0.71, 0.72],
            "gossip:order=overlapped": [0.6] * 3,
            "double-buffered:predict=local": [0.5] * 3,
        }
        sentence = report.highlight(self.rows(**main, **variants))
        self.assertIn("exact allreduce (71.0 % with 16-bit gradients)", sentence)
        self.assertIn("gossip (60.0 % if overlapped)", sentence)
        self.assertIn("double buffering (50.0 % with the weight prediction of", sentence)
        self.assertIn("at most ±2.5 points", sentence)

    def test_a_diverged_seed_is_not_averaged_away(self):
        text = report.table(self.rows(ring=[0.89, 0.90], gossip=[None, 0.95]))
        self.assertIn("1 of 2 diverged", text)
        self.assertNotIn("95.00", text)


class RecordedClaims(unittest.TestCase):
    """The hand-written sentences of the README and the study's page follow from the rows."""

    PREDICTING = "double-buffered:predict=local"
    rows = recorded.rows_of("five-ways")

    def values(self, method, key):
        return column(report.finals(self.rows, allreduce=method), key)

    def step_ms(self, platform, **case):
        return column(self.rows, "step_ms", purpose="clock", platform=platform, **case)

    def seconds(self, method, platform, target):
        step_ms = min(self.step_ms(platform, allreduce=method))
        runs = report.finals(self.rows, allreduce=report.TRAINED_AS[method])
        steps = [report.steps_to_target(run, target) for run in runs]
        return [math.inf if each is None else each * step_ms / 1000 for each in steps]

    def test_the_page_names_the_values_of_the_reported_runs(self):
        text = report.table(self.rows)
        for run in report.finals(self.rows):
            tuned_as = re.escape(script.TUNED_AS[run["allreduce"]])
            values = f"`--lr={run['lr']} --momentum={run['momentum']}`"
            self.assertRegex(text, f"{values} for [^;]*`{tuned_as}`")

    def test_prediction_recovers_most_of_the_loss_with_the_values_of_ring(self):
        methods = "ring", self.PREDICTING, "double-buffered:predict=none"
        for ring, predicting, plain in zip(*(self.values(each, "top1") for each in methods)):
            self.assertGreater(ring - plain, 0.03)
            self.assertGreater(ring, predicting)
            self.assertLess(ring - predicting, 0.005)
        for key in "lr", "momentum":
            self.assertEqual(self.values(self.PREDICTING, key), self.values("ring", key))

    def test_on_fast_networks_the_target_decides_between_gossip_and_ring(self):
        for platform in "fdr-4gpu", "ethernet-10g":
            early = [self.seconds(method, platform, 0.88) for method in ("gossip", "ring")]
            self.assertEqual([gossip < ring for gossip, ring in zip(*early)], [True] * 3)
            late = [fmean(self.seconds(method, platform, 0.9)) for method in ("gossip", "ring")]
            self.assertGreater(*late)

    def test_all_steps_agree_on_fast_networks_but_ethernet_needs_forward_overlap(self):
        limit = 1.02 * min(self.step_ms("fdr-4gpu"))
        for platform in "fdr-4gpu", "ethernet-10g":
            for method in report.TRAINED_AS:
                self.assertLess(min(self.step_ms(platform, allreduce=method)), limit)
        for method in "ring", "halving-doubling", "hierarchical":
            (step_ms,) = self.step_ms("ethernet-10g", allreduce=method, overlap="bucket")
            self.assertGreater(step_ms, 1.2 * limit)

    def test_at_5_gbit_every_run_that_sends_less_arrives_first(self):
        sending_less = {"gossip", "gossip:order=overlapped", report.HALF_RING}
        others = set(report.TRAINED_AS) - sending_less
        for target in report.TARGETS:
            last = max(max(self.seconds(method, "5Gbit/s", target)) for method in sending_less)
            first = min(min(self.seconds(method, "5Gbit/s", target)) for method in others)
            self.assertLess(1.3 * last, first)

    def test_4_bits_keep_the_accuracy_and_arrive_over_three_times_as_fast_as_16(self):
        few, half = script.bits.METHODS[0], f"{script.bits.EXACT} --wire=f16"
        runs = {
            few: where(self.rows, purpose="bits", allreduce=few),
            half: report.finals(self.rows, allreduce=report.HALF_RING),
        }
        accuracy = fmean(column(runs[few], "top1"))
        self.assertAlmostEqual(accuracy, fmean(self.values("ring", "top1")), delta=0.003)
        for target in report.TARGETS:
            times = {
                method: min(column(self.rows, "step_ms", purpose="bits-clock", allreduce=method))
                * fmean(report.steps_to_target(run, target) for run in own)
                for method, own in runs.items()
            }
            self.assertAlmostEqual(times[half] / times[few], 3.6, delta=0.15)

    def test_3_bits_cost_two_seeds_less_than_half_a_point(self):
        few = column(self.rows, "top1", purpose="bits", allreduce=script.bits.METHODS[1])
        losses = [exact - ours for exact, ours in zip(self.values("ring", "top1"), few)]
        self.assertEqual([loss > 0 for loss in losses], [False, True, True])
        self.assertLess(max(losses), 0.005)

    def test_fewer_than_3_bits_cost_no_seed_half_a_point(self):
        few = where(self.rows, purpose="bits", allreduce=script.bits.METHODS[-1])
        self.assertEqual(len(few), 2)
        for run in few:
            (exact,) = report.finals(self.rows, allreduce="ring", seed=run["seed"])
            self.assertLess(exact["top1"] - run["top1"], 0.005)

    def test_3_bits_also_cost_less_than_half_a_point_at_64_pixels(self):
        (exact,), (few,) = (
            column(self.rows, "top1", purpose="bits-64", allreduce=method)
            for method in script.bits.LARGE_METHODS
        )
        self.assertLess(exact - few, 0.005)

    def test_the_first_figure_shows_the_recorded_values(self):
        simulations = recorded.rows_of("ranking")
        speeds, accuracies = (
            {line.get_label(): line for line in axes.lines}
            for axes in overview.figure(simulations, self.rows).axes
            if axes.lines
        )
        place = {"setting": overview.ranking.PICTURE, "gbit_per_s": 1, "workers": 128}
        (gossip,) = column(simulations, "efficiency", method="gossip", **place)
        self.assertEqual(speeds["gossip"].get_ydata()[0], 100 * gossip)
        self.assertEqual(len({line.get_xdata()[0] for line in speeds.values()}), 7)
        for name, method in ("hierarchical", "ring"), ("with prediction", self.PREDICTING):
            percents = [100 * top1 for top1 in self.values(method, "top1")]
            self.assertEqual(list(accuracies[name].get_xdata()), percents)


class Trainings(unittest.TestCase):
    @classmethod
    def experiment(cls, folder, *words):
        sizes = ["--trials=2", "--seeds=2", "--tuning-epochs=0.01"]
        places = [f"--program={PROGRAM}", f"--out={cls.out / folder}"]
        experiment = FiveWays([*places, *sizes, "--torch-seeds=0", *words])
        experiment.note = mock.Mock()
        experiment.prepare()
        experiment.recipe.update({**TINY, **SHORT})
        return experiment

    @classmethod
    def setUpClass(cls):
        cls.out = pathlib.Path(tempfile.mkdtemp())
        cls.addClassCleanup(shutil.rmtree, cls.out)
        cls.rows = cls.stored_rows(cls.experiment("first"))

    @staticmethod
    def stored_rows(experiment):
        return tables.from_csv(tables.to_csv(experiment.measure_all()))

    def test_each_method_uses_its_best_run_on_held_out_images(self):
        for method in script.FIRST_CHOICES:
            trials = where(self.rows, purpose="tuning", allreduce=method)
            self.assertEqual(["--holdout=5000" in run["options"] for run in trials], [True] * 2)
            best = min(trials, key=lambda run: run["loss"])
            finals = report.finals(self.rows, allreduce=method)
            self.assertEqual(column(finals, "lr"), [best["lr"]] * 2)
            self.assertEqual(column(finals, "seed"), [1, 2])

    def test_16_bit_messages_take_the_values_of_ring_and_their_own_clock(self):
        plain = column(report.finals(self.rows, allreduce="ring"), "options")
        half = column(report.finals(self.rows, allreduce="ring --wire=f16"), "options")
        self.assertEqual([each.replace(" --seed", " --wire=f16 --seed") for each in plain], half)
        case = {"platform": "ethernet-10g", "overlap": "forward"}
        (clock,) = where(self.rows, allreduce="ring --wire=f16", **case)
        words = "sim train --nodes=3x2 --profile=p100-fp32 --batch=32 --wire=f16 --json".split()
        words += [f"--bucket={report.FORWARD_BUCKET}"]
        wanted = json.loads(run_chorale([*words, *script.words_of(case)]).stdout)
        self.assertAlmostEqual(clock["step_ms"], wanted["step_ms"], places=2)

    def test_a_delayed_allreduce_is_timed_with_the_fastest_algorithm(self):
        case = {"platform": "5Gbit/s", "overlap": "bucket"}
        words = "sim train --nodes=3x2 --profile=p100-fp32 --allreduce=double-buffered --json"
        with_ring = json.loads(run_chorale([*words.split(), *script.words_of(case)]).stdout)
        for method in script.CLOCKED_AS:
            (step_ms,) = column(self.rows, "step_ms", allreduce=method, **case)
            self.assertLess(step_ms, 0.9 * with_ring["step_ms"])

    def test_a_rows_options_repeat_its_accuracy_and_its_time(self):
        (run,) = report.finals(self.rows, allreduce="gossip", seed=2)
        words = ["train", *run["options"].split(), "--json", f"--out={self.out / 'alone'}"]
        summary = json.loads(run_chorale(words).stdout)
        self.assertAlmostEqual(run["top1"], summary["top1_average"], places=5)
        self.assertEqual([point.split(":")[0] for point in run["curve"].split()], ["2", "4", "5"])
        for platform, seconds in summary["simulated_s"].items():
            (clock,) = where(self.rows, allreduce="gossip", platform=platform, overlap="bucket")
            self.assertAlmostEqual(5 * clock["step_ms"] / 1000, seconds, places=3)

    def test_only_the_same_build_and_options_reuse_a_folder(self):
        self.assertEqual(self.stored_rows(self.experiment("first", "--report")), self.rows)
        rebuilt = self.experiment("first", "--report")
        rebuilt.versions["chorale"] = "another"
        self.assertEqual(rebuilt.measure_all(), [])
        longer = self.experiment("first", "--report")
        longer.recipe["epochs"] = 1
        self.assertEqual(set(column(longer.measure_all(), "purpose")), {"tuning"})

    def test_recorded_rows_replace_the_folders(self):
        earlier = [{"experiment": "five_ways", "command": "old", **row} for row in self.rows]
        with mock.patch.object(recorded, "rows_of", return_value=earlier):
            elsewhere = self.experiment("second", "--reuse")
        self.assertEqual(self.stored_rows(elsewhere), self.rows)
        self.assertFalse((self.out / "second/runs").exists())

    @unittest.skipUnless(shutil.which("git"), "git is not installed")
    def test_the_reference_cites_the_checkout_and_not_a_frozen_program(self):
        checkout = self.out / "checkout"
        git = ["git", "-C", checkout, "-c", "user.name=test", "-c", "user.email=test@example.org"]
        checkout.mkdir()
        subprocess.run([*git, "init", "-q"], check=True)
        subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "test"], check=True)
        commit = subprocess.check_output([*git, "log", "--format=%H"], text=True)
        with mock.patch.object(script, "ROOT", checkout):
            experiment = self.experiment("reference")
        experiment.versions["pytorch"] = "any"
        experiment.train_pytorch = mock.Mock(return_value={})
        (run,) = experiment.training("final", {"allreduce": "ring", "seed": 1}, "pytorch")
        self.assertEqual(run["commit"][:7], commit[:7])

    def test_few_bits_are_paired_with_the_trainings_of_ring(self):
        bits = script.bits
        with mock.patch.multiple(bits, NODES="6x1", METHODS=bits.METHODS[:1], LARGE_PIXELS=20):
            rows = self.stored_rows(self.experiment("first", "--stage=bits"))
        exact, runs = report.finals(rows, allreduce="ring"), where(rows, purpose="bits")
        for key in "lr", "momentum", "seed":
            self.assertEqual(column(runs, key), column(exact, key))
        for ours, theirs in zip(column(runs, "loss"), column(exact, "loss")):
            self.assertAlmostEqual(ours, theirs, delta=0.05)
        for options in column(runs, "options"):
            self.assertIn("--wire=quantized:bits=4", options.split())
        large = column(rows, "options", purpose="bits-64")
        self.assertEqual(["--image-size=20" in options for options in large], [True] * 2)
        points = 100 * (fmean(column(runs, "top1")) - fmean(column(exact, "top1")))
        table = FiveWays.table(rows)
        self.assertRegex(table, rf"bits=4` \| 2 \| [^|]* \| .{abs(points):.2f} ")
        first, second = (100 * top1 for top1 in column(rows, "top1", purpose="bits-64"))
        self.assertIn(f"{first:.2f} % with the exact allreduce, and {second:.2f} % with 3", table)
        mean = 100 * fmean(column(runs, "top1"))
        self.assertIn(f"4-bit gradients, the accuracy is {mean:.1f} %", FiveWays.highlight(rows))
        (chart,) = [axes for axes in bits.figure(rows).axes if axes.collections]
        self.assertEqual(
            [line.get_label() for line in chart.lines], [*bits.SHARING, bits.METHODS[0]]
        )

    def test_a_divergence_is_a_result(self):
        (run,) = self.experiment("third").training(
            "tuning", {"allreduce": "ring", "lr": 1000, "seed": 1, "epochs": 0.1}
        )
        self.assertEqual(report.loss_of(run), math.inf)

    def test_each_network_has_a_curve_for_each_method(self):
        charts = [axes for axes in report.figure(self.rows).axes if axes.collections]
        self.assertEqual(len(charts), 2)
        self.assertEqual(charts[0].get_xlim(), charts[1].get_xlim())
        for axes in charts:
            drawn = [name for line in axes.lines for name in line.get_label().split(", ")]
            self.assertCountEqual(drawn, report.TRAINED_AS)
