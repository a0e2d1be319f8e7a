"""Tests a sweep's one picture, and single panels of its figures."""

from unittest import mock

from chorale import plot
from chorale.plots import canvas
from chorale.results import networks
from tests.plots.support import AWKWARD, Folder, call, failed, labelled, row, texts

COUNTS = (2, 8, 32, 128)
SPECS = (*networks.PICTURED, "naive", "binomial", "none")


def step_ms(platform, spec, workers):
    slowness = 0.05 if platform == "fdr-4gpu" else 1
    return 100 + slowness * SPECS.index(spec) * COUNTS.index(workers) * 5


def simulated(platform, spec, workers, **changes):
    layout = {}
    if platform != "fdr-4gpu":
        nodes = f"{workers // 4}x4" if workers >= 4 else str(workers)
        layout = {"nodes": nodes, "key": f"{spec} simulated workers={workers} nodes={nodes}"}
    fields = {"mode": "simulated", "model": "resnet50", "device": "p100-fp32", **layout, **changes}
    return row(
        spec, step_ms(platform, spec, workers), 0, platform=platform, workers=workers, **fields
    )


class Scaling(Folder):
    def setUp(self):
        super().setUp()
        self.rows = [
            simulated(platform, spec, workers)
            for platform in ("fdr-4gpu", "ethernet-10g")
            for spec in SPECS
            for workers in COUNTS
        ]
        self.write(*self.rows, row("ring"), row("gossip", 150))

    def panel(self, name, *words):
        with mock.patch.object(canvas, "save") as save:
            code, _, err = call(plot.main, self.path, f"--panel={name}", *words)
        self.assertEqual(code, 0, err)
        return save.call_args[0][0]

    def test_shows_the_five_on_both_networks_with_one_axis(self):
        slow = [{**self.rows[-1], "allreduce": f"slow-{number}"} for number in range(3)]
        self.write(*self.rows, *slow)  # Now there are more algorithms than colours.
        drawing = self.panel("scaling")
        left, right = drawing.axes
        self.assertEqual(left.get_ylim(), right.get_ylim())
        self.assertEqual(left.get_position().y0, right.get_position().y0)
        self.assertEqual([line.get_label() for line in right.lines], list(networks.PICTURED))
        curve = labelled(drawing, "gossip")[1]
        self.assertEqual(list(curve.get_xdata()), [1, *COUNTS])
        for workers, value in zip(COUNTS, curve.get_ydata()[1:]):
            self.assertAlmostEqual(value, 1e4 / step_ms("ethernet-10g", "gossip", workers))
        self.assertIn("count only the network", texts(drawing))

    def test_has_no_published_point_beside_curves_with_other_settings(self):
        for name in "scaling", "fdr-4gpu":
            self.assertEqual(labelled(self.panel(name), "published"), [], name)

    def test_the_title_says_what_the_curves_count(self):
        self.assertIn(
            "Simulated parallel efficiency, counting only the network", texts(self.panel("scaling"))
        )
        self.write(*({**one, "key": f"{one['key']} simulated-inject=x"} for one in self.rows))
        self.assertRegex(texts(self.panel("scaling")), "^Simulated parallel efficiency Simulated:")

    def test_states_the_settings_of_its_rows(self):
        def with_settings(**settings):
            self.write(
                *(
                    simulated("fdr-4gpu", spec, workers, gossip_over=over, **settings)
                    for workers in COUNTS
                    for spec, over in (
                        ("ring", ""),
                        ("gossip", "nodes" if workers > 4 else "workers"),
                    )
                )
            )
            return [" ".join(texts(self.panel(name)).split()) for name in ("scaling", "1")]

        picture, panel = with_settings(wire="f32", bucket_bytes=25 * 2**20, overlap="bucket")
        for words in picture, panel:
            self.assertIn("f32 on the wire, buckets of 25 MiB, sent during backward", words)
        self.assertIn("gossip between nodes", picture)
        self.assertNotIn("ring between", picture)

        picture, _ = with_settings(wire="f16", bucket_bytes=0, overlap="none", device="titanx-fp32")
        self.assertIn("f16 on the wire, one bucket, sent after backward", picture)

    def test_settings_are_stated_once_if_an_entry_wins_on_one_network(self):
        entry = {"entry_options": "overlap=forward", "bucket_bytes": 8 * 2**20}
        rows = [{**one, **entry} for one in self.rows if one["allreduce"] == "ring"]
        for one in rows:
            one["key"] += " entry-overlap=forward"
            one["efficiency"] = "1.5" if one["platform"] == "ethernet-10g" else "0.1"
        slow = [{**self.rows[0], "allreduce": f"slow-{number}"} for number in range(3)]
        self.write(*self.rows, *rows, *slow)
        self.assertEqual(texts(self.panel("scaling")).count("resnet50"), 1)

    def test_is_tidy_at_both_widths(self):
        for width in ("page", "column"):
            self.assert_tidy(self.panel("scaling", f"--width={width}"))

    def test_shows_a_few_algorithms_whole_with_their_gaps_and_doubts(self):
        rows = [row(AWKWARD, 200, workers=workers) for workers in (2, 3, 5)]
        rows += [row("ring", 150, workers=2, doubt="busy"), failed("ring", workers=3)]
        self.write(*rows)
        drawing = self.panel("scaling")
        self.assertIn(AWKWARD, texts(drawing))
        self.assertIn("? uncertain", texts(drawing))
        self.assertNotIn("count only the network", texts(drawing))
        self.assert_tidy(drawing)

    def test_a_panel_is_chosen_by_number_or_by_words(self):
        titles = "Measured", "Simulated, fdr-4gpu", "Simulated, ethernet-10g"
        for name, title in (("1", 0), ("FDR-4gpu", 1), ("simulated,ethernet-10g", 2)):
            drawing = self.panel(name, "--width=column")
            self.assertEqual([each for each in titles if each in texts(drawing)], [titles[title]])
            self.assertNotIn("beside ChainerMN", texts(drawing))
            self.assertLess(drawing.get_figheight(), 6)
            self.assert_tidy(drawing)

    def test_a_wrong_panel_gets_the_list(self):
        for name, cause in (("simulated", "several panels match"), ("4", "no such panel")):
            code, _, err = call(plot.main, self.path, f"--panel={name}")
            self.assertEqual((code, len(err.splitlines())), (1, 1))
            self.assertRegex(err, f"{cause}: use 1 .measured., 2 .*, scaling, chainermn")
