"""Tests the figure of a sweep on synthetic tables."""

import contextlib
import io
import json
import os
import pathlib
import subprocess
import sys
import warnings
from unittest import mock

from chorale._common.errors import Failure
from chorale.plots import canvas, efficiency, fonts, training_figure
from chorale.results import networks, published
from chorale.results.training import trainings
from tests.plots.support import AWKWARD, Folder, failed, labelled, needs_program, row, texts
from tests.running import PROGRAM, ROOT, run_command


def spans(collection):
    """The (start, end) of each bar, from the top."""
    corners = sorted(
        (path.vertices for path in collection.get_paths()), key=lambda points: points[0, 1]
    )
    return [(points[:, 0].min(), points[:, 0].max()) for points in corners]


def figure(pyplot, rows):
    return efficiency.draw(pyplot, networks.group(rows), [{}])


class Figure(Folder):
    def draw(self, *table):
        return figure(self.pyplot, table)

    def test_reports_an_invalid_table_in_one_line(self):
        self.write(row(), row(efficiency="inf"))
        for text in (None, "key;allreduce;workers\nring;ring;2\n", "a,b\n1,2,3\n", "\0\n\0\n"):
            if text is not None:
                pathlib.Path(self.path).write_text(text, encoding="utf-8")
            for result in "x.png", "x.html":
                command = [sys.executable, "-m", "chorale.plot", self.path, "-o", result]
                done = run_command(command, code=None, cwd=self.folder)
                with self.subTest(text, result=result):
                    self.assertEqual(
                        (done.returncode, done.stderr.count("\n")), (1, 1), done.stderr
                    )

    def test_the_format_follows_the_name(self):
        for ending, magic in ((".svg", b"<?xml"), (".png", b"\x89PNG"), (".PDF", b"%PDF")):
            picture = os.path.join(self.folder, f"x{ending}")
            canvas.save(figure(self.pyplot, [row()]), picture)
            self.assertTrue(pathlib.Path(picture).read_bytes().startswith(magic))
        with self.assertRaisesRegex(Failure, ".pdf, .svg, .png"):
            canvas.save(None, "x.docx")

    def test_splits_each_step_and_shows_its_prediction(self):
        link = {"mode": "emulated", "link": "2Gbit/s", "workers": 8}
        drawing = self.draw(
            row("naive", 300, predicted_step_ms=280, exposed_ms=170, **link),
            row("ring", 150, predicted_step_ms=140, **link),
        )
        for part, wanted in (
            ("compute", [(0, 100)] * 2),
            ("exposed communication", [(100, 150), (100, 270)]),
            ("other", [(270, 300)]),
        ):
            self.assertEqual(spans(*labelled(drawing, part)), wanted)
        self.assertEqual(list(labelled(drawing, "prediction")[0].get_xdata()), [140, 280])
        self.assertRegex(
            texts(drawing), "Emulated, 2 Gbit/s links.* ring naive .* 67 ± 1 % 33 ± 1 %"
        )

    def test_each_mode_and_link_has_one_panel(self):
        places = (
            {"mode": "emulated", "link": "1Gbit/s"},
            {"mode": "emulated", "link": "2Gbit/s"},
            {},
            {"mode": "replayed"},
        )
        drawing = self.draw(
            *(
                row(spec, step, **place)
                for spec, step in (("a", 150), ("b", 200))
                for place in places
            )
        )
        self.assertEqual([len(spans(bars)) for bars in labelled(drawing, "compute")], [2] * 4)

    def test_curves_share_axes_and_differ_in_grey(self):
        specs = [f"a{k}" for k in range(10)]
        drawing = self.draw(
            *(
                row(spec, 100 + count + k, workers=count)
                for k, spec in enumerate(specs)
                for count in (2, 7, 128)
            )
        )
        lines = [labelled(drawing, spec)[0] for spec in specs]
        self.assertEqual(len({line.axes for line in lines}), 1)
        self.assertEqual(len({line.get_marker() for line in lines}), 10)
        self.assertEqual([round(y, 1) for y in lines[0].get_ydata()], [98.0, 93.5, 43.9])

    def test_marks_uncertain_cells(self):
        for doubt in ("", "busy"):
            drawing = self.draw(*(row(workers=count, doubt=doubt) for count in (2, 4, 8)))
            marks = [text.get_text() for text in drawing.axes[0].texts]
            faces = [line.get_markerfacecolor() for line in drawing.axes[0].lines]
            hatch = labelled(drawing, "exposed communication")[0].get_hatch()
            self.assertEqual(
                ["?" in marks, "white" in faces, bool(hatch), "? 50 ± 1 %" in texts(drawing)],
                [bool(doubt)] * 4,
            )

    def test_two_worker_counts_share_their_labels(self):
        steps = {
            ("naive", 4): 130,
            ("a", 4): 120,
            ("b", 4): 110,
            ("naive", 8): 9000,
            ("a", 8): 140,
            ("b", 8): 150,
            ("c", 8): 160,
        }
        drawing = self.draw(
            *(
                row(spec, step, workers=n, predicted_step_ms=step - 5)
                for (spec, n), step in steps.items()
            )
        )
        self.assertRegex(texts(drawing), "4 workers a b c naive .* 8 workers efficiency")
        ends = [
            [end for _, end in spans(bars)] for bars in labelled(drawing, "exposed communication")
        ]
        self.assertEqual(ends, [[120, 110, 130], [140, 150, 160, 9000]])
        self.assertEqual(
            [[text.get_text() for text in axes.texts] for axes in drawing.axes],
            [["no row"], ["9,000  ◇ 8,995→"]],
        )
        self.assertLess(drawing.axes[1].get_xlim()[1], 300)
        self.assert_tidy(drawing)

    def test_says_how_methods_ran(self):
        table = [
            row("double-buffered", workers=n, schedule="ring" if n == 2 else "bucket")
            for n in (2, 4, 8, 16)
        ]
        drawing = self.draw(*table, row("gossip", gossip_over="workers", gossip_exact="yes"))
        self.assertIn(
            "double-buffered: allreduce by ring (2 workers); "
            "allreduce by bucket (4 to 16 workers).",
            texts(drawing),
        )
        self.assertIn("one exchange gives the exact mean (2 workers)", texts(drawing))
        self.assert_tidy(drawing)

    def test_a_shared_run_is_one_bar(self):
        drawing = self.draw(row("ring"), row("rhd"), row("naive", 300))
        self.assertEqual(len(spans(*labelled(drawing, "compute"))), 2)
        self.assertIn("ring = rhd", texts(drawing))

    def test_draws_an_unfinished_sweep(self):
        for table in (
            [row("none", 100, workers=1)],
            [failed("ring", workers=count) for count in (2, 3, 4)],
        ):
            self.assert_tidy(self.draw(*table))

    def test_nothing_overlaps_or_is_cut_off(self):
        specs = ("ring:a=1,b=22222,c=3333333,d=44444,e=5555,file=" + "W" * 40, "gossip", "none")
        link = {"mode": "emulated", "link": "250Mbit/s", "predicted_step_ms": 123, "doubt": "busy"}
        table = [
            row(spec, 100 + 40**k, workers=count, **link)
            for k, spec in enumerate(specs)
            for count in (4, 8)
        ]
        table += [
            row(spec, 100 + count * k, workers=count)
            for k, spec in enumerate(specs)
            for count in (2, 3, 4, 16384)
        ]
        origin = {"processor": "A processor with quite a long name @ 2.00 GHz", "cores": 64}
        for width in (3.4, 7.0):
            drawing = efficiency.draw(
                self.pyplot, networks.group([*table, failed("x", workers=16384)]), [origin], width
            )
            self.assert_tidy(drawing)
            self.assertEqual(drawing.get_figwidth(), width)
        self.assertEqual(self.draw(row()).get_figwidth(), 3.4)

    def test_the_work_is_linear_in_the_algorithms(self):
        def artists(count):
            drawing = self.draw(
                *(row(f"a{k}", 100 + k, workers=n) for k in range(count) for n in (2, 4, 8))
            )
            return len(drawing.axes), len(drawing.findobj())

        few, many = artists(5), artists(50)
        self.assertEqual(few[0], many[0])
        self.assertLess(many[1], 10 * few[1])


class UsersText(Folder):
    def svg(self, drawing):
        """With this setting, plain text is one element, and math is one element for each letter."""
        with self.pyplot.rc_context({"svg.fonttype": "none"}):
            return canvas.rendered(drawing, ".svg").decode()

    def test_dollars_are_no_math(self):
        drawing = figure(self.pyplot, [row(AWKWARD, mode="simulated", platform="$2 to $3"), row()])
        svg = self.svg(drawing)
        self.assertRegex(svg, r"<text[^>]*>run_\$a_\$b&lt;b&gt;x")
        self.assertRegex(svg, r"<text[^>]*>Simulated, \$2 to \$3</text>")

    def test_dollars_are_no_math_in_accuracy(self):
        summary = {"timed": None, "model": "$2 to $3", "parameters": 1, "limits": []}
        summary.update(allreduce="$x_$y", workers=2)
        accuracies = {"run_$a_$b": trainings.Series([1], [50])}
        training = trainings.Training("run", summary, timed_accuracy=accuracies)
        training.loss.add(1, 2)
        drawing = training_figure.figure(self.pyplot, [training], 7)
        self.assertRegex(self.svg(drawing), r"<text[^>]*>[^<]*run_\$a_\$b</text>")

    def test_chinese_uses_a_fallback_font(self):
        if not fonts.fallback("集"):
            self.skipTest("no Chinese font")
        drawing = figure(self.pyplot, [row(mode="simulated", platform="集群")])
        self.assertEqual(fonts.keep_literal(drawing), [])
        with warnings.catch_warnings():
            warnings.filterwarnings("error", "Glyph")
            drawing.savefig(io.BytesIO(), format="raw", dpi=20)

    def test_names_a_missing_font_in_one_line(self):
        drawing = figure(self.pyplot, [row("集群")])
        with mock.patch.object(fonts, "fallback", return_value=""), contextlib.redirect_stderr(
            io.StringIO()
        ) as said:
            canvas.rendered(drawing, ".svg")
        self.assertRegex(said.getvalue(), "^plot: no installed font has '群集'[^\n]*\n$")


class ChainerMN(Folder):
    def draw(self, program=PROGRAM, **changes):
        fields = {
            "mode": "simulated",
            "platform": "fdr-4gpu",
            "model": "resnet50",
            **changes,
        }
        table = [row(workers=4, **fields)]
        with mock.patch.dict(os.environ, CHORALE_PROGRAM=program), contextlib.redirect_stderr(
            io.StringIO()
        ) as said:
            drawing = figure(self.pyplot, table)
        found = [
            [dict(zip(*line.get_data())) for line in labelled(drawing, name)]
            for name in ("published", "predicted")
        ]
        return (*found, texts(drawing), said.getvalue())

    def test_only_on_its_cluster(self):
        for other in (
            {"platform": "ethernet-10g"},
            {"model": "cnn"},
            {"mode": "measured"},
            {"scaling": "strong"},
        ):
            self.assertEqual(self.draw(**other)[:2], ([], []))

    def test_only_beside_curves_with_its_assumptions(self):
        same = {"mode": "simulated", "platform": "fdr-4gpu", "model": "resnet50"}
        same.update(device="titanx-fp32", batch=32, overlap="none")
        for other in (
            {},
            {"device": "p100-fp32"},
            {"overlap": "bucket"},
            {"batch": 64},
            {"wire": "f16"},
        ):
            with mock.patch.object(published, "simulate", return_value={2: 0.9}):
                drawing = figure(
                    self.pyplot, [row(workers=n, **{**same, **other}) for n in (4, 8, 16)]
                )
            (stars,), (curve,) = labelled(drawing, "published"), labelled(drawing, "ring")
            self.assertEqual(stars.axes is curve.axes, not other)
            self.assert_tidy(drawing)

    def test_published_points_need_no_program(self):
        (points,), predicted, words, said = self.draw(os.path.join(self.folder, "missing"))
        self.assertEqual(
            (len(points), round(points[128], 1), predicted), (7, 77.4, [])
        )  # a speed-up of 99.1
        self.assertIn("read from its chart", words)
        self.assertRegex(
            said, "^plot: the prediction for ChainerMN is left out: [^\n]*CHORALE_PROGRAM\n$"
        )

    @needs_program
    def test_the_prediction_is_simulated(self):
        (points,), (predicted,), _, said = self.draw()
        command = (
            "sim train --allreduce=chainermn-hierarchical --overlap=none --batch=32 -n 16 "
            "--platform=fdr-4gpu --staging=none"
        )
        result = json.loads(
            subprocess.check_output([PROGRAM, *command.split(), "--profile=titanx-fp32", "--json"])
        )
        self.assertAlmostEqual(predicted[16], 100 * 390.2 / result["step_ms"], places=3)
        manual = pathlib.Path(ROOT, "docs/results/simulator.md").read_text(encoding="utf-8")
        for n in points:
            claim = f"| {n} | {points[n]:.0f} % | {predicted[n]:.0f} % ("
            self.assertTrue(
                claim in manual, f"{claim}: run experiments/studies/chainermn.py --record"
            )
        self.assertLess(max(abs(points[n] / predicted[n] - 1) for n in points), 0.03)
        self.assertEqual(said, "")
