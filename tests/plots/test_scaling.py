"""Tests a sweep's one picture, single panels of its figures, and its exported table."""

import csv
import pathlib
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

    def test_shows_every_algorithm_on_both_networks_with_one_axis(self):
        slow = [{**self.rows[-1], "allreduce": f"slow-{number}"} for number in range(3)]
        self.write(*self.rows, *slow)  # Now there are more algorithms than colours.
        drawing = self.panel("scaling")
        left, right = drawing.axes
        self.assertEqual(left.get_ylim(), right.get_ylim())
        self.assertEqual(left.get_position().y0, right.get_position().y0)
        wanted = [*SPECS[:-1], "slow-0", "slow-1", "slow-2"]
        self.assertCountEqual([line.get_label() for line in right.lines], wanted)
        curve = labelled(drawing, "gossip")[1]
        self.assertEqual(list(curve.get_xdata()), [1, *COUNTS])
        for workers, value in zip(COUNTS, curve.get_ydata()[1:]):
            self.assertAlmostEqual(value, 1e4 / step_ms("ethernet-10g", "gossip", workers))
        self.assertIn("ethernet-10g: ring 100 %, halving-doubling 87 %", texts(drawing))

    def test_the_default_figure_has_a_sentence_for_a_network_without_a_lead(self):
        with mock.patch.object(canvas, "save") as save:
            call(plot.main, self.path)
        drawing = save.call_args[0][0]
        self.assertEqual(len(drawing.axes), 2)  # Real runs always have a panel.
        self.assertIn("Not drawn: simulated, fdr-4gpu: all within 5 points.", texts(drawing))
        self.assertNotIn("Not drawn: measured", texts(drawing))

    def test_one_panel_shows_only_the_chosen_curves_in_their_usual_style(self):
        drawing = self.panel("ethernet", "--curves=rhd,db", "--curves=naive", "--bare")
        (axes,) = drawing.axes
        labels = [line.get_label() for line in axes.lines]
        self.assertCountEqual(labels, ["recursive-halving-doubling", "double-buffered", "naive"])
        (usual,) = labelled(self.panel("ethernet"), "naive")
        self.assertEqual(labelled(drawing, "naive")[0].get_color(), usual.get_color())
        code, _, err = call(plot.main, self.path, "--curves=ring,rnig")
        self.assertEqual((code, err.count("\n")), (1, 1))
        self.assertIn("--curves=rnig: no such algorithm: use 'gossip', 'ring'", err)

    def test_a_renamed_curve_has_its_new_name_in_the_title(self):
        drawing = self.panel("ethernet", "--rename=halving-doubling=Rabenseifner")
        self.assertIn("ethernet-10g: ring 100 %, Rabenseifner 87 %", texts(drawing))

    def test_a_bare_figure_keeps_only_the_names_that_tell_its_panels_apart(self):
        alone, both = (texts(self.panel(name, "--bare")) for name in ("ethernet", "scaling"))
        self.assertNotRegex(alone, "ethernet|87 %|per node")
        self.assertRegex(both, "fdr-4gpu.*ethernet-10g")
        self.assertNotRegex(both, "87 %|per node")
        _, _, err = call(plot.main, self.path, "--bare", "-o", f"{self.folder}/bare.svg")
        self.assertRegex(err, r"caption: ethernet-10g: ring 100\s%, halving-doubling 87\s%; 4 GPUs")

    def test_the_usual_options_have_plain_names(self):
        entry = {"entry_options": "overlap=forward wire=quantized", "wire": "quantized"}
        self.write(*(row("auto", workers=workers, **entry) for workers in (3, 5)))
        self.assertIn(" forward overlap + 4-bit gradients * ", texts(self.panel("scaling")))

    def test_has_no_published_point_beside_curves_with_other_settings(self):
        for name in "scaling", "fdr-4gpu":
            self.assertEqual(labelled(self.panel(name), "published"), [], name)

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
            return [" ".join(texts(self.panel(name)).split()) for name in ("scaling", "1,steps")]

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
        self.assertNotIn("simulated", texts(drawing))
        self.assert_tidy(drawing)

    def test_a_panel_is_chosen_by_number_or_by_words(self):
        titles = "Measured", "Simulated, fdr-4gpu", "Simulated, ethernet-10g"
        for name, title in (("1", 0), ("FDR-4gpu", 1), ("simulated,ethernet-10g", 2)):
            drawing = self.panel(f"{name},steps", "--width=column")
            self.assertEqual([each for each in titles if each in texts(drawing)], [titles[title]])
            self.assertNotIn("beside ChainerMN", texts(drawing))
            self.assertLess(drawing.get_figheight(), 6)
            self.assert_tidy(drawing)

    def test_a_wrong_panel_gets_the_list(self):
        for name, cause in (("simulated", "several panels match"), ("4", "no such panel")):
            code, _, err = call(plot.main, self.path, f"--panel={name}")
            self.assertEqual((code, len(err.splitlines())), (1, 1))
            self.assertRegex(err, f"{cause}: use 1 .measured., 2 .*, scaling, bandwidth")


class Export(Folder):
    def setUp(self):
        super().setUp()
        self.write(
            *(
                simulated(platform, spec, workers, intra_rate="5GB/s", step_ms_ci95=0)
                for platform in ("fdr-4gpu", "ethernet-10g")
                for spec in ("ring", "gossip")
                for workers in (8, 128)
            )
        )

    def exported(self, ending, *words):
        path = pathlib.Path(self.folder, f"table.{ending}")
        code, _, err = call(plot.main, self.path, "-o", str(path), *words)
        self.assertEqual(code, 0, err)
        return path.read_text(encoding="utf-8")

    def test_each_format_has_the_efficiencies_and_what_they_assume(self):
        """On Ethernet, gossip takes 120 ms on 8 workers and 160 ms on 128."""
        latex, markdown, table = map(self.exported, ("tex", "md", "csv"))
        self.assertIn("\ngossip * & 99.0 & 97.1 & 83.3 & 62.5 \\\\\n", latex)
        self.assertIn(r"\multicolumn{2}{c}{ethernet-10g, 4 workers per node}", latex)
        self.assertIn("\n| gossip \\* | 99.0 | 97.1 | 83.3 | 62.5 |\n", markdown)
        last = list(csv.DictReader(table.splitlines()))[-1]
        figures = [last[name] for name in ("algorithm", "exact", "efficiency at 128")]
        self.assertEqual(figures, ["gossip", "no", "0.6250"])
        for text in latex, markdown, table:
            self.assertIn("5 GB/s within a node", text)

    def test_a_table_can_be_selected_and_reworded(self):
        words = "--panel=ethernet", "--curves=gossip", "--rename=gossip *=D-PSGD", "--bare"
        lines = self.exported("tex", *words).splitlines()
        self.assertEqual(lines[1], r"\begin{tabular}{lrrr}")
        self.assertEqual(lines[6:-2], [r"D-PSGD & 83.3 & 62.5 & 160 \\"])

    def test_a_table_for_one_column_is_no_wide_float_and_continues_below(self):
        counts = range(3, 11)
        self.write(*(row(workers=workers) for workers in counts))
        page, column = self.exported("tex"), self.exported("tex", "--width=column")
        self.assertEqual((page.count(r"\begin{table*}"), page.count(r"\begin{tabular}")), (1, 1))
        self.assertEqual((column.count(r"\begin{table}"), column.count(r"\begin{tabular}")), (1, 3))
        heads = " ".join(line for line in column.splitlines() if "by workers" in line)
        self.assertEqual([int(word) for word in heads.split() if word.isdecimal()], list(counts))

    def test_a_table_has_the_names_of_the_figure_and_both_can_be_renamed_by_the_sweeps(self):
        self.write(*(row("recursive-halving-doubling", workers=workers) for workers in (3, 5)))
        for name, words in (
            ("halving-doubling", []),
            ("Mine", ["--rename=halving-doubling=Mine"]),
            ("Mine", ["--rename=recursive-halving-doubling=Mine"]),
        ):
            self.assertIn(f"\n{name} & ", self.exported("tex", *words))
            with mock.patch.object(canvas, "save") as save:
                call(plot.main, self.path, *words)
            self.assertIn(name, [text.get_text() for text in save.call_args[0][0].texts])

    def test_an_algorithms_name_renames_it_everywhere_and_keeps_its_mark(self):
        rule = "--rename=gossip=Gossip"
        self.assertIn("\nGossip * & ", self.exported("tex", rule))
        self.assertIn("| Gossip \\* |", self.exported("md", rule))
        self.assertIn(",Gossip,no,", self.exported("csv", rule))
        for words in [], ["--panel=steps"]:
            with mock.patch.object(canvas, "save") as save:
                call(plot.main, self.path, rule, *words)
            found = save.call_args[0][0].findobj(lambda artist: hasattr(artist, "get_text"))
            self.assertIn(["Gossip", "*"], [text.get_text().split() for text in found], words)

    def test_latex_has_a_label_symbols_and_a_caption_for_a_paper(self):
        latex = self.exported("tex", "--rename=gossip=α ≤ Δ für λ")
        self.assertIn(r"$\alpha$ $\leq$ $\Delta$ für $\lambda$ * &", latex)
        self.assertIn("\n\\label{tab:table}\n", latex)
        self.assertNotIn("chorale", latex)

    def test_the_users_text_stays_text(self):
        self.write(row(r"=a_$|\b{%}--c"))
        latex = r"=a\_\$\textbar{}\textbackslash{}b\{\%\}{-}-c & "
        for ending, wanted in ("tex", latex), ("md", r"| =a\_\$\|\\b{%}--c | "), ("csv", ",'=a_"):
            self.assertIn(wanted, self.exported(ending))

    def test_never_replaces_the_sweeps_own_table(self):
        code, _, err = call(plot.main, self.folder, "-o", self.path)
        self.assertEqual((code, "its contents would be lost" in err), (2, True))
