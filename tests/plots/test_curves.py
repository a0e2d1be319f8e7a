"""Tests how `chorale plot` merges and draws studies and the files of chorale.simulate."""

import csv
import os
import pathlib
import sys
from unittest import mock

from chorale import plot
from chorale.plots import canvas
from chorale.results.training import traces
from tests.plots.support import AWKWARD, Folder, call, texts

SIMULATED = (
    "method,platform,step,simulated_s,bytes_per_worker,training_loss,evaluation,status,spec,wire,workers,pass_s,"
    "pass_source,inject,seed,script,ready,log_accuracy"
).split(",")


class Curves(Folder):
    def setUp(self):
        super().setUp()
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)

    @staticmethod
    def write(name, columns, rows, **dialect):
        pathlib.Path(name).parent.mkdir(exist_ok=True)
        with open(name, "w", encoding="utf-8-sig", newline="") as file:
            writer = csv.DictWriter(file, columns, **dialect)
            writer.writeheader()
            writer.writerows(rows)
        return name

    def simulated(self, name, script, level, method="gossip"):
        """Step k takes 2 s and 3 MB, and has the loss level / k."""
        return self.write(
            name,
            SIMULATED,
            [
                dict(
                    method=method,
                    platform="lan",
                    step=k,
                    simulated_s=2 * k,
                    bytes_per_worker=3e6 * k,
                    status="ok",
                    wire="f32",
                    training_loss=level / k if k else "",
                    workers=3,
                    seed=1,
                    script=script,
                    log_accuracy=k * 10 or "",
                )
                for k in range(5)
            ],
        )

    def study(self, name, method, seeds, **changes):
        shared = dict(
            method=method,
            platform="lan",
            panel="lan, 8 s",
            quantity="top1",
            status="ok",
            subject="Learnt: lenet",
        )
        self.write(
            f"{name}/curves.csv",
            traces.COLUMNS,
            [
                {
                    **shared,
                    "seed": seed,
                    "step": k,
                    "simulated_s": 4 * k,
                    "bytes_per_worker": k,
                    "value": k * seed / 10,
                    **changes,
                }
                for seed in seeds
                for k in (1, 2)
            ],
        )
        return name

    def drawn(self, *words):
        with mock.patch.object(canvas, "save") as save:
            code, _, err = call(plot.main, *words)
        self.assertEqual(code, 0, err)
        drawing = save.call_args[0][0]
        return drawing, {
            line.get_label(): (list(line.get_xdata()), [round(y, 6) for y in line.get_ydata()])
            for line in drawing.axes[0].lines
        }

    def test_seeds_of_several_commands_become_a_mean_with_a_band(self):
        files = (
            self.simulated("a.csv", "t.py --seed=1", 12),
            self.simulated("b.csv", "t.py --seed 2", 36),
        )
        drawing, lines = self.drawn(*files)
        self.assertEqual(lines, {"gossip": ([2, 4, 6, 8], [24, 12, 8, 6])})
        corners = {tuple(point) for point in drawing.axes[0].collections[0].get_paths()[0].vertices}
        self.assertLessEqual({(2, 12), (2, 36), (8, 3), (8, 9)}, corners)

    def test_other_settings_are_other_curves(self):
        files = [
            self.simulated(f"{rate}.csv", f"t.py --lr={rate} --seed=1", 12 * rate)
            for rate in (1, 2)
        ]
        self.assertEqual(list(self.drawn(*files)[1]), ["gossip, --lr=1", "gossip, --lr=2"])
        changed = self.simulated("edited.csv", "t.py --lr=1 --seed=1", 5)
        self.assertEqual(list(self.drawn(files[0], changed)[1]), ["gossip", "gossip (edited.csv)"])

    def test_the_panels_share_their_vertical_axis(self):
        low = self.study("low", "ring", [1], panel="slow")
        high = self.study("high", "ring", [4], panel="fast")
        first, second = self.drawn(low, high)[0].axes
        self.assertEqual(first.get_ylim(), second.get_ylim())
        self.assertTrue(first.get_ylim()[0] < 10 and first.get_ylim()[1] > 80)

    def test_axes_can_be_chosen(self):
        file = self.simulated("a.csv", "t.py", 12)
        self.assertEqual(self.drawn(file, "--x=steps")[1]["gossip"][0], [1, 2, 3, 4])
        drawing, lines = self.drawn(file, "--x=bytes", "--y=accuracy", "--log=xy")
        self.assertEqual(lines["gossip"], ([3, 6, 9, 12], [10, 20, 30, 40]))
        self.assertEqual(
            (drawing.axes[0].get_xscale(), drawing.axes[0].get_yscale()), ("log", "log")
        )

    def test_studies_merge_and_a_shared_run_counts_once(self):
        folders = (
            self.study("one", "ring", [1, 2]),
            self.study("two", "ring", [2, 3]),
            self.study("three", AWKWARD, [1]),
        )
        drawing, lines = self.drawn(
            *folders, self.study("lost", "d2", [1], status="diverged", value="")
        )
        self.assertEqual(lines, {"ring": ([4, 8], [20, 40]), AWKWARD: ([4, 8], [10, 20])})
        self.assertIn("Not drawn: d2 on lan, 8 s, diverged", texts(drawing))
        self.assertTrue(canvas.rendered(drawing, ".png"))

    def test_a_figure_for_a_paper_has_only_the_users_texts(self):
        folder = self.study("s", "diloco:period=3", [1, 2]), self.study("t", "ring", [1])
        names = {
            "diloco:period=3": "DiLoCo, H=3",
            "lan, 8 s": "1 Gbit/s",
            "top1 in %": "Accuracy $",
            "simulated seconds": "Time",
        }
        labels = [f"--rename={old}={new}" for old, new in names.items()]
        drawing, _ = self.drawn(*folder, *labels, "--bare", "--width=column")
        self.assertCountEqual(
            [text.get_text() for text in drawing.texts], [*names.values(), "ring"]
        )
        self.assert_tidy(drawing)
        pdf = canvas.rendered(drawing, ".pdf")
        self.assertIn(b"/FontFile2", pdf)
        self.assertNotIn(b"/Type3", pdf)
        self.assertNotIn(b"/Subtype /Image", pdf)

    def test_a_bare_figure_prints_what_it_leaves_out(self):
        lost = self.study("lost", "d2", [1], status="diverged", value="")
        code, _, err = call(plot.main, self.study("s", "ring", [1]), lost, "--bare")
        self.assertEqual(code, 0)
        self.assertIn("for the caption: Not drawn: d2", err)

    def test_the_vertical_range_can_be_chosen(self):
        file = self.simulated("a.csv", "t.py", 12)  # 12, 6, 4 and 3
        self.assertGreater(self.drawn(file)[0].axes[0].get_ylim()[1], 12)
        self.assertLess(self.drawn(file, "--y-range=late")[0].axes[0].get_ylim()[1], 7)
        self.assertEqual(self.drawn(file, "--y-range=2.5..5")[0].axes[0].get_ylim(), (2.5, 5))

    def test_a_logarithmic_axis_has_several_numbers(self):
        drawing, _ = self.drawn(self.simulated("a.csv", "t", 2), "--log=y", "--y-range=0.17..2.3")
        canvas.rendered(drawing, ".png")
        numbers = {label.get_text() for label in drawing.axes[0].get_yticklabels(which="both")}
        self.assertLessEqual({"0.2", "0.5", "1", "2"}, numbers)
        self.assertNotIn("0.3", numbers)

    def test_a_curve_says_whose_model_it_describes(self):
        average = self.study("a", "ring", [1], scored_model="average")
        own = self.study("b", "gossip", [1], scored_model="worker 0")
        self.assertIn("top1 in % (model of worker 0)", texts(self.drawn(own)[0]))
        drawing, lines = self.drawn(average, own)
        self.assertEqual(list(lines), ["ring (average model)", "gossip (model of worker 0)"])
        self.assertNotIn("top1 in % (", texts(drawing))

    def test_the_stored_legend_is_used_and_no_placeholder_is_drawn(self):
        panel = "lan, 8 s, hook=none"
        subject = "Learnt: t.py --lr={lr} --size=3 --warmup {steps/20}, 17 parameters"
        fields = dict(panel=panel, subject=subject, legend="local:period=4")
        drawing, lines = self.drawn(self.study("s", "local:period={h}", [1], **fields))
        self.assertEqual(list(lines), ["local:period=4"])
        self.assertIn("t.py --size=3, 17 parameters", texts(drawing))
        self.assertIn("lan, 8 s", [text.get_text() for text in drawing.texts])
        self.assertNotIn("{", texts(drawing))

    def test_a_file_from_a_spreadsheet_reads_alike(self):
        text = pathlib.Path(self.simulated("a.csv", "t", 5)).read_text(encoding="utf-8-sig")
        pathlib.Path("b.csv").write_text(
            text.replace(",", ";").replace(".", ","), encoding="utf-16"
        )
        self.assertEqual(self.drawn("b.csv")[1], self.drawn("a.csv")[1])

    def test_bad_input_gets_one_line(self):
        text = pathlib.Path(self.simulated("a.csv", "t.py", 12)).read_text()
        pathlib.Path("word.csv").write_text(text.replace("gossip,lan,2,4,", "gossip,lan,2,four,"))
        pathlib.Path("empty.csv").write_text(text.splitlines()[0])
        for words, expected in [
            (["word.csv"], "line 4: simulated_s is 'four'"),
            (["empty.csv"], "no rows"),
            (
                ["a.csv", "--rename=ring=Ring"],
                "OLD is one of 'gossip', 'lan', \"training_loss (workers",
            ),
            (["a.csv", "--y-range=0..1", "--log=y"], "use limits above 0"),
            (["a.csv", "--y=f1"], "it has training_loss, accuracy"),
            ([self.study("new", "ring", [1], table_version=4)], "newer chorale"),
        ]:
            code, _, err = call(plot.main, *words)
            self.assertEqual((code, err.count("\n")), (1, 1), err)
            self.assertIn(expected, err)

    def test_a_python_without_numpy_gets_the_command_that_installs_it(self):
        with mock.patch.dict(sys.modules, numpy=None, matplotlib=None):
            code, _, err = call(plot.main, self.simulated("a.csv", "t.py", 12))
        self.assertEqual((code, err.count("\n")), (1, 1), err)
        self.assertIn("-m pip install --upgrade matplotlib", err)
