"""Tests `chorale study`: its parts against known answers, and whole studies of our trainer."""

import json
import math
import random
import signal
import subprocess
import time
import unittest
from unittest import mock

from chorale._common.errors import Refused
from chorale.study.grid.entries import entries
from chorale.study.grid.options import tuned, varied
from chorale.study.grid.placeholders import filled
from chorale.study.grid.specs import methods
from chorale.study.run import budget, training
from chorale.study.subjects import Outcome, Run
from chorale.study.tuning import DIVERGED, MOST_TRIALS, Axis, Search
from tests.running import PROGRAM
from tests.study.study_tools import WithStudies

RATE, MOMENTUM = Axis("lr", [0.1]), Axis("momentum", [0.9])


def tune(axes, score, trials=0):
    search = Search(axes)
    while wanted := search.wanted(trials):
        search.scores.update((setting, score(**dict(setting))) for setting in wanted)
    return search, dict(search.best), [dict(setting) for setting in search.scores]


def peak(rate, best=0.9):
    return lambda lr, momentum=0.9: (
        -0.01 * abs(math.log(lr / (1 - momentum) * (1 - best) / rate)) - 0.1 * abs(momentum - best)
    )


class Tuning(unittest.TestCase):
    def test_a_good_start_needs_five_trials(self):
        _, best, tried = tune([RATE, MOMENTUM], peak(0.1))
        self.assertEqual(best, {"lr": 0.1, "momentum": 0.9})
        self.assertCountEqual(
            [tuple(trial.values()) for trial in tried],
            [(0.1, 0.9), (0.05, 0.9), (0.2, 0.9), (0.05, 0.95), (0.2, 0.8)],
        )

    def test_an_optimum_beyond_the_edge_widens_the_grid(self):
        for optimum in (1.6, 0.9), (0.0125, 0.9), (0.1, 0.6), (0.1, 0.975):
            search, best, tried = tune([RATE, MOMENTUM], peak(*optimum))
            self.assertEqual(tuple(best.values()), optimum)
            self.assertFalse(search.beyond_edge())
            for key in best:
                self.assertLess(min(trial[key] for trial in tried), best[key])
                self.assertGreater(max(trial[key] for trial in tried), best[key])

    def test_momentum_ends_at_0_and_a_period_at_1(self):
        self.assertEqual(tune([RATE, MOMENTUM], peak(1, 0))[1], {"lr": 1, "momentum": 0})
        _, best, tried = tune([Axis("period", [10], whole=True)], lambda period: -period)
        self.assertEqual(
            (best, [trial["period"] for trial in tried]), ({"period": 1}, [10, 5, 20, 2, 1])
        )

    def test_divergence_lowers_the_rate(self):
        self.assertEqual(tune([RATE], lambda lr: lr if lr < 0.01 else DIVERGED)[1], {"lr": 0.00625})

    def test_the_lowest_rate_that_ties_is_chosen(self):
        for sign, scores in (
            (1, {0.05: 86.6, 0.1: 87.4, 0.2: 87.7}),
            (-1, {0.05: 2.1, 0.1: 2.005, 0.2: 2}),
        ):
            search, best, _ = tune(
                [RATE],
                lambda lr, sign=sign, scores=scores: (
                    sign * scores[lr] if lr in scores else DIVERGED
                ),
            )
            self.assertEqual((best, search.chosen), ({"lr": 0.2}, (("lr", 0.1),)))

    def test_listed_values_are_all_tried_and_continued(self):
        _, best, tried = tune([Axis("lr", [0.001, 0.003, 0.01, 0.1])], peak(1))
        self.assertEqual(
            (best, sorted(trial["lr"] for trial in tried)),
            ({"lr": 1}, [0.001, 0.003, 0.01, 0.1, 1, 10]),
        )

    def test_a_guessed_start_reaches_far_optima_quickly(self):
        for rate in 1e-5, 0.003, 1.5:
            search, best, _ = tune([Axis("lr", [0.003], guessed=True)], peak(rate))
            self.assertLess(abs(math.log2(best["lr"] / rate)), 0.51)
            self.assertLessEqual(search.trials, 9)

    def test_more_trials_are_all_used_and_refine_the_optimum(self):
        for axes in [RATE], [RATE, MOMENTUM]:
            search, best, _ = tune(axes, peak(0.141), trials=47)
            self.assertEqual((search.trials, best["lr"]), (47, 0.141))

    def test_an_endless_slope_stops_and_is_reported(self):
        search, _, _ = tune([RATE], lambda lr: lr)
        self.assertEqual(search.trials, MOST_TRIALS)
        self.assertTrue(search.beyond_edge())

    def test_a_setting_that_cannot_run_is_no_trial(self):
        search, best, _ = tune([Axis("gamma", [0.45])], lambda gamma: gamma if gamma <= 1 else None)
        self.assertEqual((best, search.trials), ({"gamma": 0.9}, 3))

    def test_the_last_name_gets_a_search_of_its_own(self):
        """At the rate that suits the others, the sparse format is the worst."""

        def score(lr, wire):
            top, rate = {"f32": (70, 0.1), "int8": (80, 0.1), "top-k": (85, 0.0125)}[wire]
            return top - 10 * abs(math.log2(lr / rate))

        wires = Axis("wire", [], names=["f32", "int8", "top-k"])
        search, best, _ = tune([RATE, wires], score)
        self.assertEqual(best, {"lr": 0.0125, "wire": "top-k"})
        self.assertFalse(search.beyond_edge())

    def confirmed(self, first, second):
        """Return the chosen rate, and the rates that got a second seed."""
        search, _, _ = tune([Axis("lr", sorted(first))], lambda lr: first.get(lr, DIVERGED))
        while finalists := search.finalists():
            search.second_scores.update((key, second[dict(key)["lr"]]) for key in finalists)
        return dict(search.chosen)["lr"], sorted(dict(key)["lr"] for key in search.second_scores)

    def test_a_lucky_rate_falls_to_the_second_seed(self):
        first = {0.025: 70, 0.05: 77, 0.1: 79, 0.2: 82}
        for unlucky in 62, DIVERGED:
            second = {0.05: 77, 0.1: 79.5, 0.2: unlucky}
            self.assertEqual(self.confirmed(first, second), (0.1, [0.05, 0.1, 0.2]))

    def test_further_settings_follow_if_all_finalists_fall(self):
        first = {0.0125: 50, 0.025: 76, 0.05: 77, 0.1: 79, 0.2: 82}
        second = {0.025: 75, 0.05: 60, 0.1: DIVERGED, 0.2: 40}
        self.assertEqual(self.confirmed(first, second), (0.025, [0.025, 0.05, 0.1, 0.2]))

    def test_a_reported_run_with_the_seed_of_the_tuning_is_no_trial(self):
        """--seeds=500 --recheck reaches that seed."""
        cell = mock.Mock(search=Search([]))
        plan = mock.Mock(jobs=1, cores=1)
        plan.cost_s.return_value = 1
        plan.planner.run_of.return_value = Run(cell, "ring", {})
        plan.planner.train.return_value = Outcome(None, {})
        plan.panels.return_value = {"panel": [cell]}
        seed = training.TUNING_SEED
        (reported,) = training.Trainings(plan, mock.Mock()).train_chosen(range(seed, seed + 1))
        (run,) = plan.planner.train.call_args.args
        self.assertEqual((run.seed, run.tuning, reported.tuning), (seed, False, False))


class Budgets(unittest.TestCase):
    def test_the_steps_are_those_of_a_full_search(self):
        chance = random.Random(36)
        for _ in range(500):
            step_s, exchange_s, period = (
                chance.uniform(0.01, 0.3),
                chance.choice([0, 0.2, 3]),
                chance.randint(1, 40),
            )
            budget_s = chance.uniform(0.2, 60)

            def seconds(steps, step_s=step_s, exchange_s=exchange_s, period=period):
                return steps * step_s + math.ceil(steps / period) * exchange_s

            near = [steps for steps in range(1, 6400) if abs(seconds(steps) / budget_s - 1) <= 0.05]
            if not near:
                with self.assertRaises(Refused) as raised:
                    budget.steps_for(budget_s, seconds)
                self.assertEqual(raised.exception.code, budget.TOO_SHORT)
                continue
            found = budget.steps_for(budget_s, seconds)
            within = [steps for steps in near if seconds(steps) <= budget_s]
            self.assertIn(found, within or near[:1])
            self.assertTrue(found == (within or near[:1])[-1] or seconds(found) >= 0.99 * budget_s)


class Options(unittest.TestCase):
    def test_commas_separate_methods_but_not_their_options(self):
        self.assertEqual(
            methods("db,DiLoCo:period=5,inner=ring,gossip:graph=[torus:rows={r}]\nmy.py:a=1,b=2"),
            {
                "db": "double-buffered",
                "DiLoCo:period=5,inner=ring": "diloco:period=5,inner=ring",
                "gossip:graph=[torus:rows={r}]": "gossip:graph=[torus:rows={r}]",
                "my.py:a=1,b=2": "my.py:a=1,b=2",
            },
        )
        self.assertEqual(
            list(methods("streaming-diloco:period={p}").values()),
            ["diloco:fragments=4,keep=0.5,late=1,period={p}"],
        )

    def test_blanks_separate_methods_but_may_be_in_a_path(self):
        self.assertEqual(
            list(methods("eager.py:period=10 diloco:period=10 synchronous")),
            ["eager.py:period=10", "diloco:period=10", "synchronous"],
        )
        self.assertEqual(list(methods("my methods/eager.py")), ["my methods/eager.py"])

    def test_an_entry_is_named_by_its_method_and_its_options(self):
        self.assertEqual(
            entries("all-pairs  --wire top-k\ndb,gossip --inject=straggler=0:4,vary=0.1"),
            {
                "all-pairs --wire=top-k": ("all-pairs", {"wire": "top-k"}),
                "db --inject=straggler=0:4,vary=0.1": (
                    "double-buffered",
                    {"inject": "straggler=0:4,vary=0.1"},
                ),
                "gossip --inject=straggler=0:4,vary=0.1": (
                    "gossip",
                    {"inject": "straggler=0:4,vary=0.1"},
                ),
            },
        )
        for text in "--wire=f16", "ring --wire=f16 gossip", "ring '", "ring -n 2", "rign":
            self.assertRaises(ValueError, entries, text)
        self.assertRaisesRegex(ValueError, "no placeholder", entries, "ring --lr={lr}")
        self.assertRaisesRegex(ValueError, "write --wire=f16", entries, "ring wire=f16")
        self.assertRaisesRegex(ValueError, "use --entry", methods, "ring --wire=f16")

    def test_tuned_keys_take_lists(self):
        self.assertEqual(
            tuned("lr=0.01, .1,period\nmomentum=0"),
            {"lr": ["0.01", ".1"], "period": [], "momentum": ["0"]},
        )
        self.assertEqual(
            tuned("wire=f16,top-k,[top-k:fraction=0.1],lr"),
            {"wire": ["f16", "top-k", "[top-k:fraction=0.1]"], "lr": []},
        )
        self.assertRaisesRegex(ValueError, "write 0.001", varied, "weight-decay=0,001")
        self.assertEqual(varied("clip=0,1"), {"clip": ["0", "1"]})
        for text in "0.1", "lr=1,05", "lr=0", "momentum=1", "lr=x", "l r":
            self.assertRaises(ValueError, tuned, text)

    def test_other_braces_stay(self):
        self.assertEqual(
            filled('{"a": {lr}} {steps/20} {other}', {"lr": 0.5, "steps": 41}),
            '{"a": 0.5} 3 {other}',
        )
        self.assertEqual(filled("{lr/10} ${lr} {x/2}", {"lr": 0.003}), "0.0003 ${lr} {x/2}")


class Studies(WithStudies):
    USUAL = ["-n3", "--platform=ethernet-10g", "--profile=p100-fp32", "--seeds=2", "--no-controls"]
    WHOLE = [
        "--allreduce=synchronous,d2,diloco:inner=ring",
        "--budget=4s",
        "--tune=lr,period=4",
        "--vary=graph=ring,one-way-ring",
    ]

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        done = cls.study(*cls.WHOLE, "--out=whole", "--json")
        assert done.returncode == 0, done.stderr
        cls.result = json.loads(done.stdout)
        cls.runs = cls.rows("whole")

    def test_every_run_fills_its_budget_and_its_schedule_spans_it(self):
        done = [self.summary(row) for row in self.runs if row["status"] == "ok"]
        self.assertGreater(len({summary["steps"] for summary in done}), 2)
        for summary in done:
            self.assertAlmostEqual(summary["simulated_s"]["ethernet-10g"], 4, delta=0.2)
            self.assertAlmostEqual(
                summary["learning_rate"]["decay_steps"][1], summary["steps"] * 2 / 3, delta=1
            )

    def test_tuning_is_equal_and_never_sees_the_test_set(self):
        trials = {}
        for row in self.runs:
            if row["status"] == "ok":
                self.assertEqual(
                    self.summary(row)["holdout"] or 0, 80 if row["purpose"] == "tuning" else 0
                )
                self.assertEqual(row["seed"] in ("1", "2"), row["purpose"] == "result")
            if row["purpose"] == "tuning" and row["vary"] == "graph=ring":
                trials.setdefault(row["method"], []).append(row)
        self.assertEqual(len(trials), 3)
        first_seed = str(training.TUNING_SEED)
        counts = {sum(row["seed"] == first_seed for row in own) for own in trials.values()}
        self.assertEqual(len(counts), 1)
        for method, own in trials.items():
            values = {}
            for row in own:
                values.setdefault(row["tuned"], []).append(float(row["value"]))
            means = {tuned: sum(both) / 2 for tuned, both in values.items() if len(both) == 2}
            self.assertGreaterEqual(len(means), 3)
            best = min(
                (tuned for tuned, mean in means.items() if mean >= 0.995 * max(means.values())),
                key=lambda tuned: (float(tuned.split()[0][len("lr=") :]), -means[tuned]),
            )
            self.assertEqual(
                {
                    row["tuned"]
                    for row in self.runs
                    if (row["method"], row["purpose"], row["vary"])
                    == (method, "result", "graph=ring")
                },
                {best},
            )
            self.assertEqual("period" in best, "diloco" in method)

    def test_the_table_has_what_chorale_train_gives_by_itself(self):
        row = next(row for row in self.result["rows"] if row["allreduce"] == "diloco:inner=ring")
        self.assertIn("inner=ring", row["spec"], "a spelled-out schedule stays")
        rate = row["tuned"][0].split()[0]
        found = [
            json.loads(
                subprocess.check_output(
                    [
                        PROGRAM,
                        "train",
                        "-n3",
                        *self.TRAINER[:-1],
                        f"--{rate}",
                        f"--allreduce={row['spec']}",
                        f"--steps={row['steps']}",
                        f"--bucket={row['bucket']}",
                        f"--seed={seed}",
                        "--platform=ethernet-10g",
                        "--profile=p100-fp32",
                        "--json",
                        f"--out=own{seed}",
                    ],
                    cwd=self.folder,
                )
            )
            for seed in (1, 2)
        ]
        values = [summary["top1_average"] for summary in found]
        self.assertEqual(
            (row["least"], row["most"], row["budget_s"], row["platform"]),
            (min(values), max(values), 4, "ethernet-10g"),
        )
        self.assertAlmostEqual(row["mean"], sum(values) / 2)
        self.assertAlmostEqual(
            row["simulated_s"], found[0]["simulated_s"]["ethernet-10g"], places=5
        )

    def test_a_refused_cell_is_named_and_unaffected_methods_share_their_runs(self):
        rows = {(row["allreduce"], row["vary"]["graph"]): row for row in self.result["rows"]}
        self.assertRegex(rows["d2", "one-way-ring"]["refused"], "symmetric")
        self.assertIsNone(rows["d2", "ring"]["refused"])
        self.assertEqual(
            len(
                {
                    row["folder"]
                    for row in self.runs
                    if row["method"] == "synchronous"
                    and row["seed"] == str(training.TUNING_SEED)
                    and row["tuned"] == "lr=0.02"
                }
            ),
            1,
        )
        self.assertTrue((self.folder / "whole/study.png").read_bytes().startswith(b"\x89PNG"))

    def test_a_killed_study_repeats_no_run_and_ends_with_the_same_table(self):
        with subprocess.Popen(
            self.command(*self.WHOLE, "--out=killed"),
            cwd=self.folder,
            stderr=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        ) as first:
            deadline = time.monotonic() + 600
            while (
                len(self.finished("killed")) < 7
                and first.poll() is None
                and time.monotonic() < deadline
            ):
                time.sleep(0.01)
            first.send_signal(signal.SIGSTOP)
            log = (self.folder / "killed/study.log").read_text()
            second = self.study(*self.WHOLE, "--out=killed")
            first.kill()
        self.assertRegex(second.stderr, "a study of this name runs")
        self.assertTrue(log and (self.folder / "killed/study.log").read_text().startswith(log))
        before = self.finished("killed")
        self.assertTrue(7 <= len(before) < len(self.finished("whole")))
        again = self.study(*self.WHOLE, "--out=killed")
        self.assertEqual(again.stdout, (self.folder / "whole/table.md").read_text(), again.stderr)
        self.assertLessEqual(before.items(), self.finished("killed").items())

    def test_a_recheck_doubles_the_tuning_and_the_seeds_and_keeps_all_runs(self):
        words = "--allreduce=ring,gossip", "--steps=6", "--out=recheck"
        self.assertRegex(self.study(*words).stdout, r"\*\*equal steps\*\*(.|\n)*equal steps \(6\)")
        before, trials = self.finished("recheck"), int(self.rows("recheck")[-1]["trials"])
        rows = json.loads(self.study(*words, "--recheck", "--json").stdout)["rows"]
        for row in rows:
            self.assertEqual((len(row["values"]), row["steps"], row["budget_s"]), (4, 6, None))
            self.assertGreaterEqual(row["trials"], 2 * trials)
        self.assertLessEqual(before.items(), self.finished("recheck").items())
        self.assertEqual(len((self.folder / "recheck/commands.txt").read_text().splitlines()), 2)

    def test_no_schedule_or_bucket_beats_the_choice_and_a_dry_run_writes_nothing(self):
        words = (
            "--allreduce=synchronous,double-buffered",
            "-n6",
            "--platform=edr-4gpu,ethernet-1g",
            "--budget=100s",
            "--wire=f16",
        )
        plan = json.loads(self.study(*words, "--dry-run", "--json", "--out=dry").stdout)
        self.assertFalse((self.folder / "dry").exists())
        self.assertGreater(min(plan["trainings"], plan["processor_s"]), 0)
        for row in plan["rows"]:
            specs = [
                f"--allreduce={row['allreduce']}:inner={name}"
                for name in ("ring", "rhd", "hierarchical", "pairwise")
            ]
            for bucket in "1M", "4M", "all":
                others = json.loads(
                    subprocess.check_output(
                        [
                            PROGRAM,
                            "sim",
                            "train",
                            *specs,
                            "-n6",
                            f"--platform={row['platform']}",
                            "--profile=p100-fp32",
                            "--batch=4",
                            "--wire=f16",
                            f"--bucket={bucket}",
                            "--staging=none",
                            "--json",
                        ]
                    )
                )["rows"]
                self.assertGreater(
                    row["steps"], 0.96 * 100e3 / min(other["step_ms"] for other in others)
                )

    def test_a_recipe_and_an_unequal_effort_show(self):
        (self.folder / "recipe.txt").write_text("wire=f16\nbucket = all  # one\n")
        done = self.study(
            "--allreduce=ring,local",
            "--budget=3s",
            "--tune=period=4",
            "--seeds=1",
            "--out=recipe",
            after=["--recipe=recipe.txt"],
        )
        self.assertRegex(done.stdout, "tuning effort differs.* for ring", done.stderr)
        rows = self.rows("recipe")
        self.assertEqual(
            {(row["wire"], self.summary(row, "recipe")["bucket_bytes"]) for row in rows},
            {("f16", 0)},
        )
        self.assertEqual(
            len(rows),
            len(self.finished("recipe")),
            "the plan knew the format, so no run was repeated",
        )

    def test_all_methods_share_one_measured_profile(self):
        command = [
            word
            for word in self.command(
                "--steps=3", "--tune=none", "--vary=shard=global,label", "--out=measured"
            )
            if not word.startswith("--profile")
        ]
        self.assertIn(
            "Nothing is tuned",
            subprocess.check_output(command, cwd=self.folder, text=True, stderr=subprocess.DEVNULL),
        )
        self.assertEqual(
            len({self.summary(row, "measured")["timed"]["hash"] for row in self.rows("measured")}),
            1,
        )

    def test_a_divergence_is_a_result_and_a_name_stays_text(self):
        (self.folder / "=1+$a_$b.txt").write_text(
            "platform mine\nnode workers=1\nlink inter latency=1us bandwidth=1GB/s\n"
            "link intra latency=1us bandwidth=1GB/s\nreduce cost=0ns/B\n"
        )
        done = self.study(
            "--allreduce=ring",
            "--platform==1+$a_$b.txt",
            "--steps=30",
            "--tune=none",
            "--vary=lr=0.01,1e6",
            "--out=diverged",
            after=["--weight-decay=1"],
        )
        self.assertRegex(done.stdout, "diverged in 2 of 2 seeds", done.stderr)
        for name in "runs.csv", "curves.csv":
            self.assertIn("'=1+$a_$b.txt", {row["platform"] for row in self.rows("diverged", name)})

    def test_an_overflow_on_the_wire_is_a_divergence_too(self):
        done = self.study(
            "--allreduce=diloco:period=1",
            "--wire=f16",
            "--steps=9",
            "--tune=none",
            "--out=wire",
            after=["--lr=1e6"],
        )
        self.assertRegex(done.stdout, "diverged in 2 of 2 seeds", done.stderr)
        folder = self.folder / "wire" / self.rows("wire")[0]["folder"]
        self.assertRegex((folder / "output.txt").read_text(), 'vector ".*" of rank')
        self.assertTrue(json.loads((folder / "failure.json").read_text())["diverged"])

    def test_bad_input_gets_one_line(self):
        (self.folder / "other").mkdir()
        (self.folder / "other/runs.csv").write_text("mine\n")
        cases = [
            ([], [], "--budget=60s for equal"),
            (["--budget=0.25s"], [], r"use --budget=\d+s or more"),
            (["--steps=3", "--allreduce=gosip"], [], "did you mean gossip"),
            (["--steps=3", "--platform=no"], [], "no: No such file"),
            (["--steps=3", "--tune=perid"], [], "check the spelling"),
            (["--steps=3", "--vary=shard=no"], [], "shard"),
            (["--steps=3"], ["--epochs=2"], "the study sets --epochs"),
            (["--steps=3"], ["--save=model.safetensors"], "a study trains many models"),
            (["--steps=3"], ["--decay-epochs=30"], "must span"),
            (["--budget=9s"], ["--warmup-epochs=1"], "warm-up takes 66 of"),
            (["--steps=3"], ["--holdout=0"], "test set"),
            (["--steps=3"], ["--clip={c}"], "has no value"),
            (["--steps=3", "--tune=clip"], [], "give a starting value"),
            (["--steps=3", "--dry-run", "--score=f1"], [], "choose --score from top1"),
            (["--steps=3", "--score=top1"], ["--data=synthetic"], "--score from training_loss$"),
            (["--steps=3", "--dry-run", "--tune-by=f1"], [], "choose --tune-by from top1"),
            (["--steps=3", "--dry-run", "--allreduce=my.py"], [], "needs a PyTorch script"),
            (["--steps=3", "--entry=diloco --period=5"], [], "as in diloco:period=5"),
            (["--steps=3", "--entry=ring --wier=f16"], [], "--entry takes no --wier"),
            (["--steps=3", "--entry=ring --workers=2"], [], "the worker count of -n"),
            (["--steps=3", "--entry=ring --eval-images=9"], [], "the same images"),
            (["--steps=3", "--entry=ring --seed=2"], [], "the study sets --seed"),
            (["--steps=3", "--entry=ring --wire=top-k"], [], "use one of .*all-pairs"),
            (["--steps=3", "--tune=lr,LR"], [], "named twice"),
            (["--steps=3", "--allreduce=d2", "--wire=f16"], [], "f32"),
            (["--steps=3", "--out=other"], [], "not from a study"),
        ]
        for words, after, expected in cases:
            done = self.study("--out=bad", *words, after=after)
            lines = [line for line in done.stderr.splitlines() if " trainings " not in line]
            self.assertEqual((done.returncode, len(lines)), (2, 1), (words, done.stderr))
            self.assertRegex(lines[0], expected)
        self.assertEqual(
            [path.read_text() for path in (self.folder / "other").iterdir()], ["mine\n"]
        )
