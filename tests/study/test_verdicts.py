"""Tests the verdicts of a study on made-up scores, and on some that release 0.4.0 recorded."""

import random
import unittest

from chorale._common import student
from chorale.study import paired, report, verdicts
from chorale.study.markup import literal

STUDIES = 10_000
SHARED = dict(
    platform="p",
    budget_s=1,
    vary="",
    panel="p",
    workers=3,
    steps=1,
    simulated_s=1,
    bytes_per_worker=1,
    score="top1",
    spec="",
    bucket="",
    wire="",
    tuned="",
    trials=0,
    at_edge="",
    subject="toy",
    model="toy",
    batch=7,
)


def runs_of(methods, controls=None, better="higher", baseline=None):
    """Each method has a value for each seed. None stands for a divergence."""
    return [
        {
            **SHARED,
            "purpose": purpose,
            "method": name,
            "seed": seed,
            "value": "" if value is None else value,
            "status": "diverged" if value is None else "ok",
            "better": better,
            "judged_by": "baseline" if name == baseline else "paired",
        }
        for purpose, group in (("result", methods), ("control", controls or {}))
        for name, values in group.items()
        for seed, value in enumerate(values, 1)
    ]


def judge(methods, controls=None, **rules):
    return verdicts.Panel(runs_of(methods, controls, **rules))


def places(panel):
    return [(row["allreduce"], row["place"], row["verdict"]) for row in panel.methods]


def scores(chance, means, seeds, spreads=None):
    """A seed is lucky or unlucky for all methods alike, and each adds noise of its own."""
    luck = [chance.gauss(0, 3) for _ in range(seeds)]
    return {
        name: [mean + shared + chance.gauss(0, (spreads or {}).get(name, 1)) for shared in luck]
        for name, mean in means.items()
    }


class Intervals(unittest.TestCase):
    def test_the_quantiles_are_those_of_the_tables(self):
        # NIST/SEMATECH e-Handbook of Statistical Methods, 1.3.6.7.2.
        for risk, freedom, expected in (
            (0.05, 1, 12.706),
            (0.05, 2, 4.303),
            (0.05, 5, 2.571),
            (0.01, 11, 3.106),
            (0.002, 4, 7.173),
            (0.05, 100, 1.984),
        ):
            self.assertAlmostEqual(student.critical_t(risk, freedom), expected, delta=0.001)

    def test_equal_methods_rarely_get_a_lead(self):
        for seeds, methods, controls in (3, "ab", ""), (6, "abc", "x"), (12, "abcde", "xy"):
            chance = random.Random(seeds)
            false_leads = 0
            for _ in range(STUDIES):
                panel = judge(
                    *self.equal(chance, seeds, methods, controls, spreads={"a": 4, "x": 0.2})
                )
                found = {row["verdict"] for row in [*panel.methods, *panel.controls]}
                false_leads += found != {"no difference"}
            print(f"{seeds} seeds: a false lead in {100 * false_leads / STUDIES:.2f} %")
            self.assertLessEqual(false_leads, 0.06 * STUDIES)
            self.assertGreater(false_leads, 0.01 * STUDIES, "the intervals are needlessly wide")

    @staticmethod
    def equal(chance, seeds, methods, controls, spreads):
        values = scores(chance, dict.fromkeys(methods + controls, 0), seeds, spreads)
        return [{name: values[name] for name in names} for names in (methods, controls)]

    def test_a_lead_of_two_deviations_is_found(self):
        chance = random.Random(6)
        means = {"a": 0, "b": 2 * 2**0.5}  # A difference has the noise of both.
        found = sum(
            places(judge(scores(chance, means, 6)))[0] == ("b", "1", "best") for _ in range(STUDIES)
        )
        print(f"a true lead is found in {100 * found / STUDIES:.2f} %")
        self.assertGreaterEqual(found, 0.8 * STUDIES)

    def test_gossip_is_ahead_in_the_recorded_study(self):
        """These are its values at 10 Gbit/s after 30 s. The ranges overlap."""
        recorded = {
            "synchronous": [0.8344, 0.8252, 0.8326, 0.8433, 0.8331, 0.8323],
            "gossip": [0.8365, 0.8451, 0.8418, 0.8485, 0.8478, 0.8393],
        }
        panel = judge(recorded)
        self.assertEqual(places(panel), [("gossip", "1", "best"), ("synchronous", "2", "behind")])
        self.assertEqual(
            report.conclusion(panel),
            "gossip ends highest, with a lead of +0.97 (+0.28..+1.66) over synchronous",
        )


class Baseline(unittest.TestCase):
    def test_equal_methods_rarely_get_a_lead(self):
        """The noisiest method is once the baseline, and once a rival."""
        for seeds, methods, controls, baseline in (3, "abcdefg", "", "a"), (6, "abc", "x", "b"):
            chance = random.Random(seeds)
            false_leads = 0
            for _ in range(STUDIES):
                groups = Intervals.equal(chance, seeds, methods, controls, {"a": 4, "c": 0.2})
                rivals = judge(*groups, baseline=baseline).rivals()
                false_leads += any(row["verdict"] != "no difference" for row in rivals)
            print(f"{seeds} seeds and a baseline: a false lead in {100 * false_leads / STUDIES} %")
            self.assertLessEqual(false_leads, 0.06 * STUDIES)
            self.assertGreater(false_leads, 0.01 * STUDIES, "the intervals are needlessly wide")

    def test_a_true_lead_is_found_more_often(self):
        chance = random.Random(7)
        means = {**dict.fromkeys("abcdefg", 0), "b": 8}
        found = {None: 0, "a": 0}
        for _ in range(1000):
            values = scores(chance, means, 3)
            for baseline in found:
                panel = judge(values, baseline=baseline)
                rows = {row["allreduce"]: row for row in panel.methods}
                found[baseline] += panel.is_ahead(rows["b"], rows["a"])
        print(f"of 1000 true leads, {found['a']} are found with a baseline, {found[None]} without")
        self.assertGreater(found["a"], 2 * found[None])

    def test_the_estimated_seeds_decide_in_four_of_five_studies(self):
        for comparisons, mean in (1, 1.0), (6, 2.0):
            seeds = paired.seeds_to_decide([mean - 1, mean, mean + 1], comparisons)  # spread 1
            chance = random.Random(comparisons)

            def power(count, mean=mean, comparisons=comparisons, chance=chance):
                studies = ([chance.gauss(mean, 1) for _ in range(count)] for _ in range(2000))
                return sum(paired.lead(each, comparisons).is_certain for each in studies) / 2000

            self.assertGreater(power(seeds), 0.77)
            self.assertLess(power(seeds - 1), 0.8)
        self.assertIsNone(paired.seeds_to_decide([-1, 0, 1.01], 1))

    def test_each_rival_is_judged_against_the_baseline(self):
        methods = {"a": [0.5, 0.6, 0.7], "b": [0.3, 0.401, 0.5], "c": [0.6, 0.6, 0.8]}
        runs = runs_of(methods, {"x": [0.6, 0.701, 0.8]}, baseline="a")
        panel = verdicts.Panel(runs)
        self.assertEqual(panel.comparisons, 3)
        self.assertEqual(
            places(panel),
            [("c", None, "no difference"), ("a", None, "baseline"), ("b", None, "behind")],
        )
        self.assertEqual({row["lead_over"] for row in panel.rivals()}, {"a"})
        self.assertRegex(
            report.conclusion(panel),
            r"^against a, ahead: x by \+10.03 .*; behind: b by -19.97 .*; "
            r"not decided: c \(would take about \d+ seeds\)$",
        )
        self.assertRegex(report.table(runs), r"\| c +\| not decided ")

    def test_a_diverged_baseline_decides_nothing(self):
        panel = judge({"a": [1, None], "b": [2, 3.1], "c": [8, 9]}, baseline="a")
        self.assertEqual({row["verdict"] for row in panel.rivals()}, {"not ranked"})
        self.assertRegex(report.conclusion(panel), "^no verdicts: the baseline a ")


class Verdicts(unittest.TestCase):
    def test_a_warning_with_each_seeds_own_count_is_printed_once(self):
        runs = runs_of({"a": [1, 2, 3]})
        for count, run in enumerate(runs, 7):
            run["warnings"] = f"{count} were flushed to zero\nit is slow"
        expected = [
            "The runs of a warn: 7 were flushed to zero (other runs have other numbers).",
            "The runs of a warn: it is slow.",
        ]
        self.assertEqual(report.remarks(verdicts.Panel(runs)), expected)

    def test_a_loss_ranks_the_other_way(self):
        panel = judge({"a": [3, 4, 5.1], "b": [1, 2, 3]}, better="lower")
        self.assertEqual(places(panel), [("b", "1", "best"), ("a", "2", "behind")])
        self.assertRegex(report.conclusion(panel), r"^b ends lowest, with a lead of \+")
        self.assertAlmostEqual(panel.methods[1]["lead"], -6.1 / 3)

    def test_equal_runs_have_no_lead(self):
        panel = judge({"a": [1, 2], "b": [1, 2]})
        self.assertRegex(report.conclusion(panel), "^no difference between a and b, whose scores")

    def test_differences_that_tie_give_no_interval(self):
        panel = judge({"a": [0.66, 0.71], "b": [0.5, 0.55]})
        self.assertRegex(report.conclusion(panel), "^not decided between a and b, .* about 3 seeds")
        self.assertIsNone(panel.methods[0]["lead_interval"])

    def test_one_seed_or_a_divergence_wins_nothing(self):
        panel = judge({"a": [9, 9.5, None], "c": [1, 2, 3]})
        self.assertRegex(report.conclusion(panel), "^no ranking")
        self.assertEqual(
            places(panel), [("c", None, "not ranked"), ("a", None, "diverged in 1 of 3 seeds")]
        )
        text = report.table(runs_of({"a": [0.5], "b": [0.6]}, {"x": [0.7]}))
        self.assertRegex(text, r"\| b +\| one seed: not ranked .* \+10\.00 ")
        self.assertIn('"x" has a better mean than b by +10.00, which may be chance', text)

    def test_a_control_is_compared_with_the_first_method_and_takes_no_place(self):
        methods = {"a": [0.5, 0.6, 0.7], "b": [0.3, 0.401, 0.5]}
        controls = {"x": [0.6, 0.701, 0.8], "y": [0.6, 0.5, 0.8], "z": [0.4, 0.501, 0.6]}
        panel = judge(methods, controls)
        self.assertEqual(places(panel), [("a", "1", "best"), ("b", "2", "behind")])
        self.assertEqual(panel.comparisons, 1 + 2 * 3)
        self.assertEqual(
            [(row["verdict"], row["place"], row["lead_over"]) for row in panel.controls],
            [("ahead", None, "a"), ("no difference", None, "a"), ("behind", None, "a")],
        )
        self.assertRegex(report.conclusion(panel), r'"x" beats a\*\* by \+10.03 .*"y" has a better')

    def test_the_limits_name_the_model_the_batch_and_the_entries(self):
        methods = {"a": [1], "b": [2]}
        self.assertRegex(report.limits(runs_of(methods, {"x": [1]})), r"toy .* 7 .* a and b\.$")
        self.assertIn("No control ran", report.limits(runs_of(methods)))

    def test_the_report_describes_a_format_that_the_script_chose(self):
        for wire, sent in (
            ("script", "a format that the script chooses"),
            ("bf16 and script", "bf16 and a format that the script chooses"),
            ("bf16 and f32", "bf16 and f32"),
        ):
            text = report._about_conditions([{"budget_s": 1, "wire": wire}])
            self.assertTrue(text.endswith(f" All methods send {sent}."), text)
        summary = {"refused": None, "spec": "ring", "bucket": "", "wire": "script"}
        self.assertEqual(report._runs_as(summary), "ring (script's format)")

    def test_a_varied_value_may_have_the_separator(self):
        varied = {"note": "a; b=c", "shard": "label"}
        runs = [{**run, "vary": verdicts.vary_text(varied)} for run in runs_of({"a": [1]})]
        self.assertEqual(verdicts.Panel(runs).methods[0]["vary"], varied)


class UsersText(unittest.TestCase):
    def test_only_what_can_be_markup_is_escaped(self):
        for text, written in (
            ("<b>my GPU</b> at $2 or $3", r"\<b\>my GPU\</b\> at \$2 or \$3"),
            ("__main__ *a* `b` ~c~", r"\_\_main\_\_ \*a\* \`b\` \~c\~"),
            ("![a](b) &lt; c\\", r"![a\](b) \&lt; c\\"),
            ("    # a\nb", r"\# a b"),
            ("1. a", r"1\. a"),
            ("- a", r"\- a"),
            ("[a]: b", r"\[a]: b"),
        ):
            self.assertEqual(literal(text), written)
        for text in "test_loss", "local:inner=[ring:a=1]", "-", "+0.5 (-1.0..+2.0)", "R&D #1":
            self.assertEqual(literal(text), text)

    def test_no_column_reaches_the_table_as_markup(self):
        columns = "subject", "panel", "model", "score", "spec", "wire", "tuned", "tuned_by"
        methods = {"<a>": [0.5, 0.6, 0.7], "<b>": [0.3, 0.401, 0.5]}
        controls = {"<x>": [0.6, 0.701, 0.8], "<y>": [0.6, 0.5, 0.8]}
        for baseline in None, "<b>":
            runs = runs_of(methods, controls, baseline=baseline)
            for run in runs:
                run.update({name: f"<{name}>" for name in columns})
                run["trials"] = int(run["method"] == "<a>")
            text = report.table(runs)
            self.assertNotRegex(text, r"(?<!\\)[<>]")
            for name in columns:
                self.assertIn(rf"\<{name}\>", text)
            self.assertIn("**The tuning effort differs**", text)
            self.assertIn("<a>", report.conclusion(verdicts.Panel(runs)), "JSON has plain names")


class SimulatorsError(unittest.TestCase):
    def test_only_a_table_with_simulated_times_states_it(self):
        for seconds, count in (2.0, 1), (0.0, 0):
            runs = runs_of({"a": [0.5], "b": [0.6]}, {"x": [0.7]})
            text = report.table([{**run, "simulated_s": seconds} for run in runs])
            self.assertEqual(text.count("usually slower than simulated"), count)
