"""Tests `chorale plot` on sweeps, benchmarks and training runs."""

import csv
import json
import os
import pathlib
import shutil
import sys
from unittest import mock

from chorale import plot
from chorale.plots import canvas
from chorale.results import runs
from tests.plots.support import Folder, call, labelled, row, texts
from tests.running import ROOT, run_chorale, run_command

# The CSV columns of bench in the first release, which had no intervals.
FIRST_BENCH = (
    "allreduce,workers,transport,bytes,count,dtype,op,in_place,time_us,p50_us,p99_us,algbw,busbw,wrong,"
    "wire_bytes,messages,schedule_bytes,schedule_messages,predicted_us,wire,refused"
).split(",")


def measurement(spec="ring", size=1000, time=2.0, **changes):
    return {
        "allreduce": spec,
        "workers": 5,
        "transport": "shm",
        "bytes": size,
        "dtype": "f32",
        "op": "sum",
        "in_place": False,
        "time_us": time,
        "refused": None,
        **changes,
    }


class Plot(Folder):
    def setUp(self):
        super().setUp()
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)

    def drawn(self, *words):
        """Return the figure that the command would save."""
        with mock.patch.object(canvas, "save") as save:
            code, _, err = call(plot.main, *words)
        self.assertEqual(code, 0, err)
        return save.call_args[0][0]

    def table(self, name, columns, rows, **dialect):
        with open(name, "w", encoding="utf-8-sig", newline="") as file:
            writer = csv.DictWriter(file, columns, extrasaction="ignore", **dialect)
            writer.writeheader()
            writer.writerows(rows)
        return name

    def bench(self, *rows, name="bench.json"):
        pathlib.Path(name).write_text(json.dumps({"rows": rows}), encoding="utf-8")
        return name

    def training(self, name, losses, tail="", **summary):
        os.makedirs(name)
        lines = [{"step": step, "loss": loss} for step, loss in enumerate(losses)]
        lines[-1].update(top1=0.25, top1_average=0.5)
        pathlib.Path(name, "metrics.jsonl").write_text(
            "".join(json.dumps(line) + "\n" for line in lines) + tail, "utf-8"
        )
        if summary:
            pathlib.Path(name, "summary.json").write_text(json.dumps(summary), "utf-8")

    def test_an_installed_copy_writes_into_the_current_folder(self):
        self.write(row("ring"), row("gossip", 150))
        shutil.copytree(
            os.path.join(ROOT, "python"),
            "lib/python3/dist-packages",
            ignore=shutil.ignore_patterns("*.png"),
        )
        os.mkdir("here")
        start = "../lib/python3/dist-packages/chorale/_start.py"
        command = [sys.executable, start, "plot", "..", "--width=column"]
        run_command(command, cwd="here")
        self.assertEqual(os.listdir("here"), ["figure.pdf"])
        pdf = pathlib.Path("here/figure.pdf").read_bytes()
        self.assertRegex(pdf, rb"/MediaBox \[ 0 0 244.8 ")  # 3.4 inches
        self.assertNotIn(b"/Type3", pdf)

    def test_sweeps_of_both_releases(self):
        for count in (40, 49):
            rows = [
                row("ring", kind="schedule"),
                row("gossip", 125, kind="strategy" if count == 40 else "method"),
            ]
            self.assertRegex(
                texts(self.drawn(self.table("old.csv", runs.COLUMNS[:count], rows))),
                r"gossip.* \* ring .* 125 200",
            )

    def test_several_sweeps_stay_apart(self):
        for name in ("first", "second"):
            os.mkdir(name)
            self.table(f"{name}/runs.csv", runs.COLUMNS, [row()])
        self.assertRegex(
            texts(self.drawn("first/", "second/runs.csv")), "first, measured .* second, measured"
        )
        self.assertEqual(call(plot.main, "first", "-o", "r.html")[0], 0)
        self.assertIn("data:image/png;base64", pathlib.Path("r.html").read_text(encoding="utf-8"))

    def test_bench_shows_time_bandwidth_and_intervals(self):
        rows = [
            measurement(size=size, time=time, ci95_us=0.5, repeats=3)
            for size, time in ((1000, 2), (8000, 4))
        ]
        drawing = self.drawn(
            self.bench(
                *rows,
                measurement(time=99, in_place=True),
                measurement("x", time=None, refused="no"),
            )
        )
        self.assertEqual(
            [list(line.get_ydata()) for line in labelled(drawing, "measured")], [[2, 4], [0.8, 3.2]]
        )
        self.assertEqual(
            [list(ends[:, 1]) for ends in labelled(drawing, "interval")[0].get_segments()],
            [[2.5, 1.5], [4.5, 3.5]],
        )
        self.assertRegex(texts(drawing), "95 % intervals of 3 repeats.*Refused: x on 5 workers: no")
        self.assert_tidy(drawing)

    def test_bench_of_the_first_release_from_a_spreadsheet(self):
        rows = [
            measurement(size=size, time=time)
            for size, time in ((0, "1,5"), (8, "2,5"), (1 << 26, "40000,5"))
        ]
        drawing = self.drawn(self.table("b.csv", FIRST_BENCH, rows, delimiter=";"), "--width=8.5cm")
        self.assertEqual(list(labelled(drawing, "measured")[0].get_ydata()), [2.5, 40000.5])
        self.assertIn("use chorale bench --repeats", texts(drawing))
        self.assertAlmostEqual(drawing.get_figwidth(), 8.5 / 2.54)
        self.assert_tidy(drawing)

    def test_bench_curves_are_named_by_what_differs(self):
        self.bench(measurement(), name="a.json")
        for change, wanted in (({"transport": "tcp"}, "ring, transport tcp"), ({}, "ring, b.json")):
            self.assertIn(
                wanted,
                texts(self.drawn("a.json", self.bench(measurement(**change), name="b.json"))),
            )
        drawing = self.drawn(self.bench(measurement(workers=9), measurement(workers=3)))
        self.assertEqual(list(labelled(drawing, "measured")[0].get_xdata()), [3, 9])

    def test_training_folders(self):
        self.training(
            "runs/a",
            [2, 1] * 300,
            allreduce="gossip",
            workers=3,
            step_ms=5,
            compute_ms=3,
            exposed_ms=2,
        )
        self.training("runs/b", [3, None], tail='{"step": 2, "lo')
        drawing = self.drawn("runs", "--width=column")
        loss, top1 = (axes.lines[0].get_data() for axes in drawing.axes[:2])
        self.assertEqual((set(loss[1]), list(top1[0]), list(top1[1])), ({1.5}, [600], [50]))
        self.assertRegex(texts(drawing), r"gossip, 3 workers runs/b \(unfinished\)")
        self.assert_tidy(drawing)

    def test_accuracy_against_simulated_time(self):
        summary = {"allreduce": "ring", "workers": 2, "model": "cnn", "parameters": 9}
        summary.update(timed=None, limits=["A limit."], simulated_s={"lan": 3, "wan": 30})
        last = {"step": 1, "top1": 0.75, "simulated_s": summary["simulated_s"]}
        for name in ("a", "b"):
            self.training(name, [2], tail=json.dumps(last) + "\n", **summary)
        drawing = self.drawn("a", "b")
        timed = drawing.axes[2:]
        points = [[line.get_xydata().tolist() for line in axes.lines] for axes in timed]
        self.assertEqual(points, [[[[3, 75]], [[3, 75]]], [[[30, 75]], [[30, 75]]]])
        self.assertRegex(texts(drawing), r"2 workers \(b\) .* on lan .* on wan .* A limit")

    def test_the_programs_own_results(self):
        def chorale(words):
            return run_chorale(words.split()).stdout

        for form in ("json", "csv"):
            pathlib.Path("out").write_text(
                chorale(f"bench -n 3 --sizes=8..512:x8 --iters=2 --repeats=3 --format={form}")
            )
            self.assertEqual(len(labelled(self.drawn("out"), "interval")[0].get_segments()), 3)
        pathlib.Path("out").write_text(
            chorale("sim allreduce -n 3,5 --platform=ethernet-10g --json")
        )
        self.assertIn("simulated, platform ethernet-10g", texts(self.drawn("out")))
        chorale(
            "train --model=cnn --data=synthetic --image-size=8 --batch=2 --steps=3 "
            "--eval=never --out=run"
        )
        steps = [
            json.loads(line)
            for line in pathlib.Path("run/metrics.jsonl").read_text("utf-8").splitlines()
        ]
        self.assertEqual(
            list(self.drawn("run").axes[0].lines[0].get_ydata()), [step["loss"] for step in steps]
        )

    def test_bad_input_gets_one_line(self):
        self.write(row())
        self.training("torn", [1], tail="{\n")
        os.mkdir("empty")
        for name, text in (
            ("notes", "hello"),
            ("table.txt", "# size algbw"),
            ("cut.json", '{"rows": [{"in_place", "time_us"'),
        ):
            pathlib.Path(name).write_text(text, encoding="utf-8")
        self.bench(measurement(time=None, refused="too odd"), name="refused.json")
        self.bench(measurement(time="fast"), name="words.json")
        cases = (
            ("", 2, "no file"),
            ("runs.csv -o x.docx", 2, ".pdf"),
            ("runs.csv --width=3", 2, "column"),
            ("missing", 1, "No such file"),
            ("empty", 1, "neither"),
            ("notes", 1, "unknown kind"),
            ("table.txt", 1, "--json"),
            ("cut.json", 1, "cut.json"),
            ("words.json", 1, "fast"),
            ("torn", 1, "line 2"),
            ("refused.json", 1, "too odd"),
            ("runs.csv refused.json", 1, "separately"),
            ("refused.json -o x.html", 1, "one sweep"),
            ("runs.csv -o missing/x.svg", 1, "missing/x.svg"),
        )
        for words, wanted, cause in cases:
            code, _, err = call(plot.main, *words.split())
            self.assertEqual((code, err.count("\n"), cause in err), (wanted, 1, True), (words, err))
        self.assertFalse(os.path.exists("figure.pdf"))

    def test_help(self):
        for word in ("--help", "--help=all"):
            code, out, _ = call(plot.main, word)
            self.assertEqual(
                (code, "--width" in out, out.startswith("usage: chorale plot")), (0, True, True)
            )
