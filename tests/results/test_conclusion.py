"""Tests the sentences with which a sweep ends."""

import json
import os

from chorale.plots import report
from chorale.results import networks, pending
from chorale.results.text import conclusion
from tests.plots.support import Folder, failed, ranking_of, row


def said(*rows):
    (network,) = networks.group(rows)
    return conclusion.sentences(network)


def sending(spec, step, megabytes, **changes):
    return row(spec, step, bytes_sent_per_step=megabytes * 10**6, **changes)


class Conclusion(Folder):
    def test_exact_algorithms_come_first_and_bytes_explain(self):
        exact, others = said(
            sending("gossip", 110, 25), sending("ring", 200, 200), sending("naive", 400, 700)
        )
        self.assertEqual(
            exact,
            "Fastest exact: ring (50 %). It sends 200 MB and waits 100 ms per step, "
            "against 700 MB and 300 ms for naive.",
        )
        self.assertEqual(
            others,
            "Fastest of all: gossip * (91 %). It sends 25 MB and waits 10 ms per step, "
            "against 200 MB and 100 ms for ring.",
        )

    def test_equal_bytes_are_no_reason(self):
        _, others = said(sending("double-buffered", 105, 200), sending("ring", 200, 200))
        self.assertIn("saves no bytes, but waits 5 ms per step, against 100 for ring.", others)

    def test_a_method_must_beat_the_best_exact_algorithm(self):
        for step in (199, 300):
            _, others = said(row("gossip", step), row("ring", 200))
            self.assertIn("No method with * is clearly faster", others)

    def test_no_winner_is_named_over_a_disturbed_rival(self):
        disturbed = row("ring", 700, doubt="the machine was busy")
        (only,) = said(row("naive", 500), disturbed, row("gossip", 120))
        self.assertEqual(
            only, "No winner among the exact algorithms: the run is uncertain for ring."
        )
        exact, others = said(row("naive", 500), row("ring", 200), row("gossip", 700, doubt="busy"))
        self.assertIn("Fastest exact: ring", exact)
        self.assertEqual(others, "No winner of all: the run is uncertain for gossip.")

    def test_the_ranking_ends_with_it(self):
        self.write(row("ring"), row("naive", 300), row("gossip", 120))
        out = ranking_of(self.path)
        lines = out.partition("\nConclusion\n")[2].splitlines()
        self.assertTrue(lines[0].startswith("measured, 2 workers: Fastest exact: ring"), out)
        self.assertEqual(lines[-1], conclusion.CAVEAT)

    def test_a_failed_rival_is_named(self):
        _, note = said(row("ring"), row("naive", 300), failed("rhd"))
        self.assertEqual(note, "Failed, and so not compared: rhd.")


class Doubts(Folder):
    """A step alone takes 100 ms. The ring is certain, at 35 ± 1 %."""

    RING = 100 / 0.35

    def withholds(self, step, error=0.001, shared=None, **fields):
        shared = shared or {}
        rival = row("naive", step, error, doubt="some", **shared, **fields)
        (sentence,) = said(row("ring", self.RING, **shared), rival)
        self.assertRegex(sentence, "^Fastest exact: ring |^No winner .* uncertain for naive")
        return sentence.startswith("No winner")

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

    def test_an_uncertain_leader_wins_only_by_its_whole_interval(self):
        def sentence(error, **fields):
            return said(row("ring", 200, error, doubt="some", **fields), row("naive", 300))[0]

        self.assertRegex(sentence(0.1), r"^Fastest exact: ring \(50 %, uncertain\)")
        self.assertRegex(sentence(0.2), "^No winner")
        self.assertRegex(sentence(0.1, limited_by="images", image_wait_ms=20), "^No winner")

    def test_a_method_wins_although_the_exact_ones_are_open(self):
        exact, others = said(row("gossip", 110), row("ring", 400), row("rhd", 410, 0.05, doubt="x"))
        self.assertRegex(exact, "^No winner among the exact")
        self.assertRegex(others, "^Fastest of all: gossip")


class Pending(Folder):
    DONE = (row("ring"), row("naive", 300), row("gossip", 120))

    def concluded(self, entries, *more_rows):
        """Return the ranking's conclusion, after checking that the report has the same."""
        table = [*self.DONE, *more_rows]
        self.write(*table)
        with open(os.path.join(self.folder, "provenance.json"), "w", encoding="utf-8") as file:
            json.dump({"pending": entries}, file)
        out = ranking_of(self.path)
        text = " ".join(out.partition("\nConclusion\n")[2].split())
        page = report.page(table, self.path, None)
        for words in "Not run yet", "No winner", "Fastest exact", "Fastest of all":
            self.assertEqual(text.count(words), page.count(words))
        return text

    def entry(self, spec, **changes):
        return pending.entry_of(row(spec, **changes))

    def test_a_pending_method_leaves_only_the_exact_winner(self):
        text = self.concluded([self.entry("diloco", kind="method", workers=n) for n in (2, 3, 5)])
        self.assertRegex(text, "Fastest exact: ring .* No winner of all yet. Not run yet: ")
        self.assertIn("Not run yet: diloco on 2, 3 and 5 workers.", text)

    def test_a_pending_schedule_leaves_no_winner(self):
        text = self.concluded([self.entry(spec) for spec in "abcd"])
        self.assertIn("2 workers: No winner yet. Not run yet: a, b, c and d on 2 workers.", text)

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
