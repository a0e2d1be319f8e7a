"""Checks places under a common error, and the answer over bandwidth, on synthetic rows."""

import unittest

from chorale.plots import canvas, panels
from chorale.results import bandwidths, networks
from tests.plots.support import failed, row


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
