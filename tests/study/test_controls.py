"""Tests the entries and the controls of `chorale study`, and what it says under its table."""

import json

from tests.running import run_command
from tests.study.study_tools import WithStudies

ONE_WORKER = "control: one worker"
SYNCHRONOUS = "control: synchronous"


class Controls(WithStudies):
    USUAL = ["-n3", "--platform=ethernet-1g", "--profile=p100-fp32", "--seeds=2"]
    ENTRIES = ["synchronous --wire=top-k", "gossip --batch=2 --lr=0.01"]

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        entries = [f"--entry={entry}" for entry in cls.ENTRIES]
        cls.result = cls.study_json(
            *entries, "--wire=f16", "--inject=straggler=2:2", "--budget=12s", "--out=whole"
        )

    def plan(self, *words, after=()):
        return self.study_json(*words, "--dry-run", after=after)

    def test_an_entry_trains_with_its_own_options(self):
        for row in self.rows("whole"):
            if row["status"] != "ok":
                continue
            summary = self.summary(row)
            found = summary["wire"], summary["batch"], summary["workers"]
            if row["method"] == self.ENTRIES[0]:
                self.assertEqual(found, ("top-k", 4, 3))
            else:
                self.assertEqual((*found, summary["lr"], row["tuned"]), ("f16", 2, 3, 0.01, ""))
            self.assertAlmostEqual(max(summary["simulated_s"].values()), 12, delta=0.6)

    def test_the_controls_stay_out_of_the_methods(self):
        self.assertCountEqual([row["allreduce"] for row in self.result["rows"]], self.ENTRIES)
        for name in "runs.csv", "curves.csv":
            self.assertEqual({row["method"] for row in self.rows("whole", name)}, {*self.ENTRIES})
        controls = {row["allreduce"]: row["workers"] for row in self.result["controls"]}
        self.assertEqual(controls, {ONE_WORKER: 1, SYNCHRONOUS: 3})
        self.assertRegex(self.result["limits"], "lenet with batches of 2 and 4 .*top-k and gossip")

    def test_a_legend_names_what_the_name_does_not_show(self):
        entries = ["local:period={h}", "diloco --wire=int8", "slowmo"]
        tune = "--tune=h=3,period=2"
        options = [*(f"--entry={entry}" for entry in entries), tune, "--no-controls", "--wire=f16"]
        result = self.study_json(*options, "--steps=4", "--out=named")
        value = {row["allreduce"]: row["tuned"][0].partition("=")[2] for row in result["rows"]}
        self.assertEqual(
            list(dict.fromkeys(row["legend"] for row in self.rows("named", "curves.csv"))),
            [
                f"local:period={value[entries[0]]}, f16",
                f"diloco --wire=int8, period={value[entries[1]]}",
                f"slowmo, period={value[entries[2]]}, f16",
            ],
        )
        self.assertEqual({row["scored_model"] for row in result["rows"]}, {"average"})

    def test_a_baseline_reuses_the_runs_of_a_finished_study(self):
        words = ["--entry=gossip --lr=0.01", "--entry=local --lr=0.01", "--steps=4", "--tune=none"]
        self.study_json(*words, "--out=based")
        finished = self.finished("based")
        result = self.study_json(*words, "--out=based", "--baseline=local --lr 0.01")
        self.assertEqual(self.finished("based"), finished)
        rows = {row["allreduce"]: row for row in result["rows"] + result["controls"]}
        self.assertEqual(rows.pop("local --lr=0.01")["verdict"], "baseline")
        self.assertEqual([row["lead_over"] for row in rows.values()], ["local --lr=0.01"] * 3)
        refused = self.study(*words, "--out=based", "--baseline=local")
        self.assertEqual(refused.returncode, 2)
        self.assertIn("use 'gossip --lr=0.01', 'local --lr=0.01'", refused.stderr)

    def test_the_controls_get_the_same_time_seeds_and_trials(self):
        tuned_entry = next(row for row in self.result["rows"] if row["tuned"])
        for control in self.result["controls"]:
            self.assertEqual((control["trials"], control["seeds"]), (tuned_entry["trials"], [1, 2]))
        tried = set()
        for row in self.rows("whole", "controls.csv"):
            if row["status"] != "ok":
                continue
            summary = self.summary(row)
            self.assertAlmostEqual(max(summary["simulated_s"].values()), 12, delta=0.6)
            if row["method"] == ONE_WORKER:
                # The profile takes 36 ms, and 4 ms for each image.
                self.assertAlmostEqual(summary["steps"], 12 / 0.052, delta=3)
                self.assertEqual((summary["workers"], summary["inject"]), (1, None))
            else:
                self.assertIsNotNone(summary["inject"])
                tried.add((summary["wire"], summary["accumulate"]))
        self.assertLessEqual(
            {("f32", 1), ("f16", 1), ("int8", 1), ("top-k", 1), ("top-k", 2)}, tried
        )

    def test_the_figure_has_the_controls(self):
        words = [self.command()[0], "plot", "whole", "-o", "figure.svg"]
        run_command(words, cwd=self.folder)
        figure = (self.folder / "figure.svg").read_text(encoding="utf-8")
        for text in ONE_WORKER, SYNCHRONOUS, "3 workers":
            self.assertIn(text, figure)

    def test_entries_replace_only_the_default_list(self):
        def names(*words):
            return [row["allreduce"] for row in self.plan("--steps=3", *words)["rows"]]

        self.assertEqual(names(), ["synchronous", "gossip", "diloco"])
        self.assertEqual(names("--entry=ring --lr=1"), ["ring --lr=1"])
        self.assertEqual(names("--entry=ring --lr=1", "--allreduce=ring"), ["ring", "ring --lr=1"])

    def test_a_control_tunes_only_what_can_pay(self):
        def synchronous(*words):
            return self.plan("--allreduce=ring", *words)["controls"][1]

        self.assertEqual(synchronous("--budget=20s")["wire"], "top-k")
        self.assertEqual(synchronous("--steps=3")["tuned"], ["lr"])
        self.assertEqual(synchronous("--budget=20s", "--tune=none")["tuned"], [])
        fast = self.plan("--allreduce=ring", "--budget=20s", "--platform=ideal")["controls"][-1]
        self.assertEqual((fast["platform"], fast["wire"]), ("ideal", "f32"))

    def test_a_sparse_format_finds_a_schedule_on_many_workers(self):
        words = "--entry=synchronous --wire=top-k", "-n257", "--steps=2", "--no-controls"
        (row,) = self.plan(*words, after=["--batch=1", "--bucket=all"])["rows"]
        self.assertEqual((row["refused"], row["spec"]), (None, "synchronous:inner=all-pairs"))

    def test_a_tuned_batch_and_format_get_their_own_steps(self):
        words = "--allreduce=synchronous", "--budget=9s", "--tune=batch,wire=f16,top-k"
        self.study_json(*words, "--no-controls", "--seeds=1", "--out=tuned")
        rows = [row for row in self.rows("tuned") if row["status"] == "ok"]
        self.assertGreaterEqual(len({(row["batch"], row["wire"]) for row in rows}), 4)
        for row in rows:
            self.assertEqual(row["tuned"], f"batch={row['batch']} wire={row['wire']}")
            self.assertAlmostEqual(float(row["simulated_s"]), 9, delta=0.45)
        distinct = {(row["tuned"], row["seed"]) for row in self.rows("tuned")}
        self.assertEqual(len(self.finished("tuned")), len(distinct), "no run missed its time")

    def test_a_control_that_cannot_run_stops_nothing(self):
        """One synchronous step in f32 takes longer than the budget."""
        words = "--allreduce=none", "--budget=0.52s", "--tune=none", "--out=short"
        alone, synchronous = self.study_json(*words)["controls"]
        self.assertEqual((alone["steps"], synchronous["verdict"]), (10, "refused"))
        self.assertEqual(self.study_json(*words, "--no-controls")["controls"], [])
        self.assertEqual(list((self.folder / "short").glob("control*")), [])

    def test_warnings_stand_under_the_table_once(self):
        words = (
            "--allreduce=db:predict=none,diloco",
            "--steps=4",
            "--tune=none",
            "--no-controls",
            "--out=warn",
        )
        done = self.study(*words, after=["--lr=0.3"])
        _, _, below = done.stdout.rpartition("|\n")
        self.assertRegex(
            below,
            "runs of db:predict=none warn: .*may diverge.* use predict=local, or --momentum=0",
        )
        self.assertEqual(below.count("runs of diloco warn: the run is shorter than"), 1)
        rows = json.loads((self.folder / "warn/study.json").read_text())["rows"]
        self.assertTrue(all(row["warnings"] for row in rows))

    def test_keys_are_spelt_as_everywhere(self):
        words = "--allreduce=diloco", "--steps=9", "--tune=LR", "--vary=Period=2", "--no-controls"
        (row,) = self.plan(*words, "--vary=weight_decay=0.01")["rows"]
        self.assertEqual(
            (row["vary"], row["tuned"]), ({"period": "2", "weight-decay": "0.01"}, ["lr"])
        )

    def test_a_long_budget_is_planned(self):
        (row,) = self.plan("--allreduce=none", "--budget=6h", "--no-controls")["rows"]
        self.assertAlmostEqual(row["steps"] * 0.052 / (6 * 3600), 1, delta=0.011)
