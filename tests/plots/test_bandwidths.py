"""Checks places under a common error, and the answer over bandwidth, on synthetic rows."""

import unittest

from chorale.plots import canvas, panels
from chorale.results import bandwidths, networks
from chorale.results.text import conclusion
from tests.plots.support import Folder, failed, labelled, row, texts


def simulated(spec, step, slower="", faster="", error=0.5):
    ends = {"step_ms_slower": slower, "step_ms_faster": faster, "network_error": error}
    return row(spec, step, mode="simulated", **ends)


def emulated(steps):
    """Return a ring without any wait, and `naive` with these steps at 1, 2, ... Gbit/s."""
    rows = []
    for gigabits, step in enumerate(steps, 1):
        place = {"mode": "emulated", "link": f"{gigabits}Gbit/s"}
        rows += [row("ring", 100, **place), row("none", 50, **place)]
        rows.append(row("naive", step, **place) if step else failed("naive", **place))
    return rows[::-1]


class Places(unittest.TestCase):
    def test_a_lead_must_exceed_five_percent_at_both_ends(self):
        for ends, places in (
            ((1052, 421), ["1", "2"]),
            ((1049, 500), ["1-2", "1-2"]),
            ((1500, 419), ["1-2", "1-2"]),
            ((1500, 300), ["1-2", "1-2"]),
            ((1500, 600, 0.4), ["1-2", "1-2"]),  # With another error, the intervals decide.
            ((), ["1-2", "1-2"]),
        ):
            rows = [simulated("ring", 700, 1000, 400), simulated("naive", 900, *ends)]
            (network,) = networks.group(rows)
            self.assertEqual([place.text for place in network.rankings[2]], places, ends)

    def test_the_conclusion_says_why_a_large_lead_is_a_tie(self):
        for steps, ending in (
            ((500, 700, 390), "(20 %), whose lead fades if the network is faster than assumed."),
            ((690, 990, 390), "(14 %)."),
        ):
            rows = [simulated("ring", 700, 1000, 400), simulated("gossip", *steps)]
            (network,) = networks.group(rows)
            expected = f"No method with * is clearly faster; the best is gossip * {ending}"
            self.assertEqual(conclusion.sentences(network)[-1], expected)


class Series(unittest.TestCase):
    def test_the_conclusion(self):
        for steps, start in (
            ((200, 106, 105, 100), "From 3 Gbit/s on, .*; at 2 Gbit/s, they are 5.7 points"),
            ((101, 200, 101), "From 3 Gbit/s on"),
            ((101, 125), "Even at 2 Gbit/s, the algorithms are 20.0 points apart, with naive last"),
            ((104, 101), "The algorithms .* at all bandwidths; at 1 Gbit/s, .* factor of 1.04"),
            ((200, None), "Even at 1 Gbit/s.* missing: 2 Gbit/s"),
        ):
            (series,) = bandwidths.series_of(networks.group(emulated(steps)))
            self.assertRegex(" ".join(bandwidths.sentences(series)), f"^{start}")

    def test_networks_that_differ_in_more_are_not_joined(self):
        for change in {"batch": 9}, {"workers": 3}, {"nodes": "2x1"}, {"key": "ring measured x=1"}:
            rows = [row(link="1Gbit/s"), row(link="2Gbit/s", **change)]
            self.assertEqual(bandwidths.series_of(networks.group(rows)), [], change)

    def test_the_figure_has_each_efficiency_at_its_bandwidth(self):
        found = networks.group(emulated((400, 200, 125)))
        (axes,) = panels.draw(canvas.import_pyplot(), "bandwidth", found, [], 3.4).axes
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
        return panels.draw(self.pyplot, "bandwidth", networks.group(rows), [], width)

    def test_the_worker_counts_are_shown_where_the_algorithms_differ_most(self):
        figure = self.figure(7)
        by_count, by_bandwidth = labelled(figure, "naive")
        self.assertIn("at 2 Gbit/s per node", texts(figure))
        self.assertEqual(by_count.get_xydata().tolist(), [[1, 100], [2, 62.5], [5, 40], [10, 25]])
        self.assertEqual(by_bandwidth.get_xydata().tolist()[1], [2, 25])
        self.assertEqual(by_count.axes.get_ylim(), by_bandwidth.axes.get_ylim())

    def test_the_bandwidths_without_a_difference_are_shaded(self):
        axes = self.figure(7).axes[1]
        (shade,) = axes.patches
        corners = shade.get_patch_transform().transform(shade.get_path().vertices)
        self.assertEqual(set(corners[:, 0]), {4, 8})

    def test_the_title_names_the_limit_and_the_caption_has_two_lines(self):
        figure = self.figure(7)
        title, *others = (text.get_text() for text in figure.texts)
        self.assertEqual(title, "Simulated parallel efficiency, counting only the network")
        self.assertRegex(" | ".join(others[-3:]), r"^bandwidth .* \| Published .* \| \* changes")
        for width in 3.4, 7:
            self.assert_tidy(self.figure(width))
