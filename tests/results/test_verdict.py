"""Tests the rule by which a sweep names its winners, and the sentences that say so."""

import itertools
import json
import os
import random

from chorale.plots import report
from chorale.results import networks, pending, verdict
from chorale.results.text import conclusion
from tests.plots.support import Folder, comparisons, failed, ranking_of, row


def said(*rows):
    found = networks.group(rows)
    return conclusion.sentences(verdict.of_network(*found, found))


def simulated(spec, step, **changes):
    return row(spec, step, 0, mode="simulated", step_ms_ci95=0, **changes)


def only_count(*rows):
    (network,) = verdict.document(networks.group(rows))["networks"]
    (count,) = network["counts"]
    return count


class Rule(Folder):
    def test_a_simulated_lead_must_exceed_five_percent(self):
        rows = simulated("a", 1000), simulated("b", 1049), simulated("c", 1051)
        self.assertEqual(comparisons(rows), {"a": ["c"], "b": [], "c": []})
        self.assertEqual(only_count(*rows)["exact"]["best"], ["a", "b"])

    def test_a_real_lead_must_also_exceed_both_intervals(self):
        for error, beaten in (49, ["b"]), (51, []), ("", []):
            link = {"link": "1Gbit/s", "step_ms_ci95": error}
            self.assertEqual(
                comparisons([row("a", 800, **link), row("b", 900, **link)])["a"], beaten
            )

    def test_a_beaten_algorithm_is_not_among_the_best_although_it_ties_with_the_first(self):
        steps = ("a", 1360, 400), ("b", 1500, 10), ("c", 1700, 10)
        rows = [row(spec, step, link="1Gbit/s", step_ms_ci95=error) for spec, step, error in steps]
        self.assertEqual(said(*rows), ["Fastest exact: a and b tie (7 %)."])

    def test_a_leader_wins_although_a_busy_machine_has_slowed_it(self):
        hosts = {"mode": "emulated", "link": "1.25Gbit/s", "workers": 4, "nodes": "4x1"}
        busy = {"doubt": "the machine was busy", "cores_others": 1.25, "cores_waited": 0.6}
        rows = [
            row("ring", 1444, step_ms_ci95=20, predicted_step_ms=1380, **hosts),
            row("forward", 1122, step_ms_ci95=38, predicted_step_ms=1066, **hosts, **busy),
        ]
        self.assertEqual(only_count(*rows)["exact"]["winner"], "forward")
        self.assertIn("Fastest exact: forward (9 %?), 1.29 times", report.page(rows, self.path))

    def test_further_counts_networks_and_algorithms_change_no_comparison(self):
        places = [{"mode": "simulated", "platform": name} for name in ("a", "1Gbit/s", "2Gbit/s")]
        places += [{"mode": "emulated", "link": "1Gbit/s"}, {"mode": "measured"}]
        kinds = set()

        def random_row(draw, spec, workers, place):
            step, alone = draw.uniform(200, 300), draw.uniform(95, 105)
            fields = {"efficiency": alone / step, "baseline_images_per_s": 8e3 / alone, **place}
            if place["mode"] != "simulated" and draw.random() < 0.3:
                fields.update(doubt="busy", cores_others=1, cores_waited=0.1)
                fields.update(predicted_step_ms=draw.uniform(0.8, 1.2) * step)
            return row(spec, step, draw.uniform(0, 0.02), workers=workers, **fields)

        def relations(rows):
            found = {}
            for network in verdict.document(networks.group(rows))["networks"]:
                for count in network["counts"]:
                    for one, other in itertools.permutations(count["algorithms"], 2):
                        pair = network["network"], count["workers"], one["name"], other["name"]
                        found[pair] = [
                            k for k in ("beats", "ties", "leads") if other["name"] in one[k]
                        ]
            return found

        for seed in range(20):
            draw = random.Random(seed)
            axes = ["ring", "gossip", "a", "b", "c"], [3, 5, 8, 17], places
            table = {
                index: random_row(draw, *(axis[at] for axis, at in zip(axes, index)))
                for index in itertools.product(*(range(len(axis)) for axis in axes))
            }
            whole = relations(table.values())
            kinds.update(map(tuple, whole.values()))
            for position, axis in enumerate(axes):
                absent = draw.randrange(len(axis))
                part = relations(one for index, one in table.items() if index[position] != absent)
                self.assertGreater(len(part), 200)
                self.assertEqual(part, {pair: whole[pair] for pair in part}, seed)
        self.assertEqual(kinds, {(), ("beats",), ("ties",), ("leads",)})


class Sentences(Folder):
    def test_exact_algorithms_come_first(self):
        self.assertEqual(
            said(row("gossip", 110), row("ring", 200), row("naive", 400)),
            [
                "Fastest exact: ring (50 %), 2.00 times as fast as naive.",
                "Fastest of all: gossip * (91 %), 1.82 times as fast as ring.",
            ],
        )

    def test_a_tie_is_one_sentence(self):
        self.assertEqual(
            said(row("gossip", 199), row("ring", 200), row("rhd", 201)),
            ["All tie, so the choice does not matter."],
        )
        self.assertIn("only within their intervals", *said(row("a", 200, 0.3), row("b", 300)))
        self.assertEqual(
            said(row("ring", 200), row("rhd", 201), row("naive", 300)),
            ["Fastest exact: ring and rhd tie (50 %), up to 1.50 times as fast as naive."],
        )
        self.assertEqual(
            said(row("ring", 200), row("rhd", 201), row("gossip", 300)),
            ["All exact algorithms tie (50 %).", "No row with * is clearly faster."],
        )

    def test_an_option_gets_the_credit_if_all_the_best_algorithms_have_it(self):
        forward = {"entry_options": "overlap=forward"}
        rows = [simulated("a", 200, **forward), simulated("b", 201, **forward), simulated("a", 300)]
        lead = "(50 %), up to 1.50 times as fast as plain a."
        self.assertEqual(said(*rows), [f"Fastest exact: both rows with --overlap=forward {lead}"])
        with_slow_one = said(*rows, simulated("c", 400, **forward))
        self.assertEqual(with_slow_one, [f"Fastest exact: --overlap=forward with a or b {lead}"])
        self.assertIn("b --overlap=forward and c tie", *said(*rows, simulated("c", 202)))
        self.assertNotIn("plain", *said(*rows, simulated("c", 250, **forward)))

    def test_a_method_must_beat_the_best_exact_algorithm(self):
        for step in (199, 300):
            _, others = said(row("gossip", step), row("ring", 200), row("naive", 400))
            self.assertEqual(others, "No row with * is clearly faster.")

    def test_no_winner_is_named_over_a_disturbed_rival(self):
        rows = row("naive", 500), row("ring", 200), row("gossip", 700, doubt="busy")
        self.assertEqual(
            said(*rows)[1],
            "Fastest of all (undecided): ring is ahead (50 %), but gossip * could catch up.",
        )
        count = only_count(*rows)
        self.assertEqual((count["exact"]["winner"], count["overall"]["winner"]), ("ring", None))

    def test_a_failed_rival_is_named(self):
        _, note = said(row("ring"), row("naive", 300), failed("rhd"))
        self.assertEqual(note, "Failed, and so not compared: rhd.")

    def test_an_algorithm_that_cannot_train_does_not_win(self):
        rows = [row("own", 101, trainable="no"), row("ring", 150), row("naive", 300)]
        self.assertEqual(comparisons(rows), {"ring": ["naive"], "naive": [], "own": []})

    def test_real_runs_are_checked_against_the_simulated_order(self):
        for predicted, sentence in (
            (400, "Nothing contradicts the simulated order."),
            (195, "Nothing contradicts the simulated order."),
            (150, "Against the simulated order, ring beats naive."),
        ):
            rows = (
                row("ring", predicted_step_ms=200),
                row("naive", 300, predicted_step_ms=predicted),
            )
            self.assertEqual(said(*rows)[-1], sentence)


class Doubts(Folder):
    """A step alone takes 100 ms. The ring is certain, at 35 ± 1 %."""

    RING = 100 / 0.35

    def withholds(self, step, error=0.001, shared=None, **fields):
        shared = shared or {}
        rival = row("naive", step, error, doubt="some", **shared, **fields)
        return only_count(row("ring", self.RING, **shared), rival)["exact"]["winner"] is None

    def test_a_wide_interval_withholds_only_if_it_reaches_the_leader(self):
        self.assertFalse(self.withholds(1250, 0.02))  # 8 ± 2 %
        self.assertFalse(self.withholds(400, 0.08))  # 25 ± 8 %
        self.assertTrue(self.withholds(400, 0.10))
        self.assertTrue(self.withholds(1250, ""))

    def test_a_busy_machine_explains_only_so_much(self):
        def busy(step, waited, workers=2):
            load = {"cores_others": 0.8, "cores_stolen": 0, "cores_waited": waited}
            return self.withholds(step, shared={"workers": workers}, **load)

        self.assertFalse(busy(1250, waited=0.15))
        self.assertTrue(busy(1250, waited=0.4))
        self.assertTrue(busy(1250, waited=0.15, workers=7))  # The waits may add up.
        self.assertTrue(busy(500, waited=0))  # Shared cores may have halved its speed.
        self.assertTrue(busy(1250, waited=""))

    def test_so_does_waiting_for_images(self):
        self.assertFalse(self.withholds(1250, limited_by="images", image_wait_ms=100))
        self.assertTrue(self.withholds(1250, limited_by="images", image_wait_ms=500))

    def test_other_doubts_may_hide_any_speed(self):
        for limit in "fallback", "processors":
            self.assertTrue(self.withholds(1250, 0.02, limited_by=limit))
        self.assertTrue(self.withholds(1250))

    def test_no_run_beats_its_emulated_links(self):
        emulated = {"mode": "emulated", "link": "1Gbit/s"}
        for predicted, is_withheld in (1100, False), (300, True):
            limited = {"limited_by": "processors", "predicted_step_ms": predicted}
            self.assertEqual(self.withholds(1250, shared=emulated, **limited), is_withheld)
        # 100 MB need 800 ms at 1 Gbit/s, unless they stay on their host.
        for link, nodes, is_withheld in (
            ("1Gbit/s", "2x1", False),
            ("1Gbit/s", "1x2", True),
            ("500Mbit/s+2.5Gbit/s", "2x1", True),
        ):
            hosts = {"link": link, "nodes": nodes}
            self.assertEqual(
                self.withholds(1250, shared=hosts, bytes_sent_per_step=10**8), is_withheld
            )

    def test_a_method_wins_although_the_exact_ones_are_open(self):
        slowed = row("rhd", 500, 0.01, doubt="x", limited_by="images", image_wait_ms=60)
        count = only_count(row("gossip", 110), row("ring", 400), slowed)
        self.assertEqual(count["exact"]["could_catch_up"], ["rhd"])
        self.assertEqual(count["overall"]["winner"], "gossip")


class Pending(Folder):
    DONE = (row("ring"), row("naive", 300), row("gossip", 120))

    def concluded(self, entries, *more_rows):
        """Return the ranking's conclusion, after checking that the report has the same."""
        table = [*self.DONE, *more_rows]
        self.write(*table)
        with open(os.path.join(self.folder, "provenance.json"), "w", encoding="utf-8") as file:
            json.dump({"pending": entries}, file)
        text = " ".join(ranking_of(self.path).split())
        page = report.page(table, self.path).partition("<details>")[0]
        for words in "Not run yet", "undecided", "Fastest exact", "Fastest of all":
            self.assertEqual(text.count(words), page.count(words))
        return text

    def entry(self, spec, **changes):
        return pending.entry_of(row(spec, **changes))

    def test_a_pending_method_leaves_only_the_exact_winner(self):
        text = self.concluded([self.entry("diloco", kind="method", workers=n) for n in (2, 3, 5)])
        self.assertRegex(
            text, r"Fastest exact: ring .* of all \(undecided\): .* diloco.* could catch"
        )
        self.assertIn("Not run yet: diloco on 2, 3 and 5 workers.", text)

    def test_a_pending_schedule_leaves_no_winner(self):
        text = self.concluded([self.entry(spec) for spec in "abcd"])
        self.assertIn("ring is ahead (50 %), but a, b, c and d could catch up.", text)
        self.assertIn("Not run yet: a, b, c and d on 2 workers.", text)

    def test_cells_that_cannot_change_the_winner_are_only_named(self):
        text = self.concluded(
            [self.entry("none"), self.entry("ring", workers=3), self.entry("rhd", link="1Gbit/s")]
        )
        self.assertRegex(text, "2 workers: .* Fastest of all: gossip ")
        self.assertIn("Not run yet: none on 2 workers; ring on 3 workers.", text)
        self.assertIn("measured, 1 Gbit/s links: Not run yet: rhd on 2 workers.", text)

    def test_rows_that_came_after_the_list_count(self):
        key = "rhd measured workers=2 program=new processor="
        entries = [self.entry("rhd", key=f"{key}unknown")]
        self.assertNotIn("yet", self.concluded(entries, row("rhd", key=f"{key}EPYC")))
        of_old_build = row("rhd", key=f"{key}EPYC".replace("new", "old"))
        self.assertIn("Not run yet: rhd", self.concluded(entries, of_old_build))

    def test_a_damaged_list_is_ignored(self):
        for entries in 7, [7], [{"key": 1}], [{**self.entry("rhd"), "workers": "two"}]:
            self.assertNotIn("yet", self.concluded(entries))
