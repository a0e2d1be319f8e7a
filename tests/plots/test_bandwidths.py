"""Checks between which bandwidths a lead is said to hold, on synthetic rows."""

import unittest

from chorale.plots import panels
from chorale.results import bandwidths, networks, verdict
from chorale.results.text import conclusion
from tests.plots.support import Folder, failed, labelled, row, texts


def simulated(others, gigabits=10):
    """Return `ring`, which always takes 100 ms, and `naive` with these steps by bandwidth."""
    shared = {"mode": "simulated", "node_gbit_per_s": gigabits}
    return [
        row("ring", 100, steps_by_bandwidth="0.25:100 0.5:100 1.5:100 4:100", **shared),
        row("naive", 200, steps_by_bandwidth=others, **shared),
    ]


def said(rows, index=0):
    found = networks.group(rows)
    return conclusion.sentences(verdict.of_network(found[index], found))


def emulated(steps):
    """Return a ring without any wait, and `naive` with these steps at 1, 2, ... Gbit/s."""
    rows = []
    for gigabits, step in enumerate(steps, 1):
        place = {"mode": "emulated", "link": f"{gigabits}Gbit/s"}
        rows += [row("ring", 100, **place), row("none", 50, **place)]
        rows.append(row("naive", step, **place) if step else failed("naive", **place))
    return rows[::-1]


class Series(unittest.TestCase):
    def test_the_stated_network_decides_and_the_others_say_where_the_lead_ends(self):
        for others, reach in (
            ("0.25:800 0.5:400 1.5:130 4:106", "holds from 2.5 to 40 Gbit/s per node"),
            (
                "0.25:800 0.5:400 1.5:104 4:200",
                "holds from 2.5 to 10 Gbit/s per node, but not at 15",
            ),
            ("0.25:800 0.5:50 1.5:100 4:100", "is gone at 5 or 15 Gbit/s per node"),
            ("4:300 0:1 1.5:0 x", "holds from 10 to 40 Gbit/s per node"),
        ):
            winner = "Fastest exact: ring (100 %), 2.00 times as fast as naive."
            self.assertEqual(said(simulated(others)), [winner, f"The lead {reach}."])
        self.assertEqual(said(simulated("")), [winner])
        self.assertIn("1 to 4 times the stated", said(simulated("4:300", gigabits=""))[1])

    def test_a_list_of_bandwidths_says_so_too(self):
        rows = emulated((200, None, 150, 101))  # The first network is the fastest.
        self.assertEqual(said(rows), ["All tie, so the choice does not matter."])
        self.assertIn("The lead holds from 1 to 3 Gbit/s per node, but not at 4.", said(rows, 1))

    def test_networks_that_differ_in_more_are_not_joined(self):
        for change in {"batch": 9}, {"workers": 3}, {"nodes": "2x1"}, {"key": "ring measured x=1"}:
            rows = [row(link="1Gbit/s"), row(link="2Gbit/s", **change)]
            self.assertEqual(bandwidths.series_of(networks.group(rows)), [], change)

    def test_the_figure_has_each_efficiency_at_its_bandwidth(self):
        found = networks.group(emulated((400, 200, 125)))
        (axes,) = panels.draw(panels.choose(found, "bandwidth"), [], 3.4).axes
        (curve,) = [line for line in axes.lines if line.get_label() == "naive"]
        self.assertEqual(curve.get_xydata().tolist(), [[1, 25], [2, 50], [3, 80]])


class TwoPanels(Folder):
    def figure(self, width):
        waits = {1: 20, 2: 30, 4: 0.2, 8: 0.1}  # of `naive`, in ms per worker, by Gbit/s
        rows = [
            row(spec, step, mode="simulated", platform=f"{gigabits}Gbit/s", workers=workers)
            for gigabits, wait in waits.items()
            for workers in (2, 5, 10)
            for spec, step in (("gossip", 100), ("naive", 100 + wait * workers))
        ]
        return panels.draw(panels.Choice(networks.group(rows)), [], width)

    def test_the_worker_counts_are_shown_where_the_algorithms_differ_most(self):
        figure = self.figure(7)
        by_count, by_bandwidth = labelled(figure, "naive")
        self.assertIn("2Gbit/s: gossip * 100 %, naive 25 %", texts(figure))
        self.assertEqual(by_count.get_xydata().tolist(), [[1, 100], [2, 62.5], [5, 40], [10, 25]])
        self.assertEqual(by_bandwidth.get_xydata().tolist()[1], [2, 25])
        self.assertEqual(by_count.axes.get_ylim(), by_bandwidth.axes.get_ylim())

    def test_the_simulators_error_is_shaded_around_the_stated_bandwidth(self):
        figure = panels.draw(panels.Choice(networks.group(simulated("0.5:400 4:100", 12))), [])
        (curve,) = labelled(figure, "naive")
        self.assertEqual(curve.get_xydata().tolist(), [[6, 25], [12, 50], [48, 100]])
        (shade,) = curve.axes.patches
        corners = shade.get_patch_transform().transform(shade.get_path().vertices)
        self.assertEqual(set(corners[:, 0]), {8, 18})

    def test_each_title_states_its_finding(self):
        self.assertIn(
            "10 workers: gossip * leads from 1 to 2 Gbit/s per node", texts(self.figure(7))
        )
        for width in 3.4, 7:
            self.assert_tidy(self.figure(width))
