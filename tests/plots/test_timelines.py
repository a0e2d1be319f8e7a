"""Tests the timelines of `chorale sim train --trace`, and the figure of any timeline."""

import json
import os
import pathlib
from unittest import mock

from chorale import plot
from chorale.plots import canvas
from tests.plots.support import Folder, call, needs_program, texts
from tests.running import ROOT, run_chorale

# Each of three buckets takes 10 ms forward, 20 ms backward, and 30 ms in a ring of three.
PROFILE = """model thirds parameters=2700
device cpu
step fixed=90ms per_image=0ms backward=0.6666666667
""" + "".join(f"layer part{number} parameters=900 work=1\n" for number in range(3))
PLATFORM = """platform slow
node workers=1
link intra latency=0us bandwidth=0.16MB/s
link inter latency=0us bandwidth=0.16MB/s
reduce cost=0ns/B
"""
SIMULATE = "sim train -n3 --platform=slow.txt --profile=thirds.txt --bucket=3600".split()


def bars(figure, part):
    (boxes,) = [each for each in figure.axes[0].collections if each.get_label() == part]
    extents = [path.get_extents() for path in boxes.get_paths()]
    return sorted((round(box.x0, 2), round(box.x1, 2)) for box in extents)


@needs_program
class Timelines(Folder):
    def setUp(self):
        super().setUp()
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        pathlib.Path("thirds.txt").write_text(PROFILE, "utf-8")
        pathlib.Path("slow.txt").write_text(PLATFORM, "utf-8")

    def drawn(self, *words):
        with mock.patch.object(canvas, "save") as save:
            code, _, err = call(plot.main, *words)
        self.assertEqual(code, 0, err)
        return save.call_args[0][0]

    def test_backward_overlap_waits_at_the_end(self):
        run_chorale([*SIMULATE, "--trace=a$b$"])
        figure = self.drawn("a$b$")
        self.assertEqual(bars(figure, "forward pass"), [(0, 30)])
        self.assertEqual(bars(figure, "backward pass"), [(30, 90)])
        self.assertEqual([begin for begin, _ in bars(figure, "exchange")], [50, 70, 90])
        self.assertEqual(bars(figure, "waiting"), [(90, 140)])
        self.assertIn("140.0 ms, simulated", texts(figure))
        self.assert_tidy(figure)

    def test_forward_overlap_waits_within_the_pass(self):
        run_chorale([*SIMULATE, "--overlap=forward", "--trace=out"])
        figure = self.drawn("out/trace.2.json", "--width=column")
        self.assertEqual(bars(figure, "exchange of an earlier step"), [(0, 30), (30, 60)])
        self.assertEqual(bars(figure, "waiting"), [(0, 30), (40, 60)])
        self.assertEqual(bars(figure, "exchange"), [(100, 130)])
        self.assertIn("rank 2", texts(figure))

    def test_a_timeline_of_0_8_0_is_drawn(self):
        folder = ROOT / "tests/stored/0.8.0/timeline"
        events = json.loads((folder / "trace.0.json").read_text("utf-8"))
        forward_us = [event["dur"] for event in events if event["name"] == "forward"]
        ((begin_ms, end_ms),) = bars(self.drawn(str(folder)), "forward pass")
        self.assertAlmostEqual(end_ms - begin_ms, forward_us[-1] / 1000, 1)

    def test_a_rare_exchange_is_in_the_picture(self):
        run_chorale([*SIMULATE, "--method=diloco:period=7", "--trace=out"])
        self.assertEqual(len(bars(self.drawn("out"), "exchange")), 3)

    def test_a_real_timeline_stands_beside_a_simulated_one(self):
        real = "train -n3 --device=replay:thirds.txt --bucket=3600 --steps=3 --out=run --trace=real"
        run_chorale(real.split())
        run_chorale([*SIMULATE, "--trace=out"])
        figure = self.drawn("real", "out")
        self.assertEqual(len(bars(figure, "exchange")), 3)
        self.assertRegex(texts(figure), "real workers.*simulated")

    def test_tracing_changes_no_result_and_replaces_older_files(self):
        run_chorale([*SIMULATE[:2], *SIMULATE[3:], "-n131", "--method=gossip", "--trace=out"])
        self.assertEqual(len(os.listdir("out")), 128)
        words = [*SIMULATE, "--method=double-buffered", "--json"]
        plain = json.loads(run_chorale(words).stdout)
        traced = json.loads(run_chorale([*words, "--trace=out"]).stdout)
        self.assertEqual(plain["step_ms"], traced["step_ms"])
        self.assertEqual(len(os.listdir("out")), 3)

    def test_a_rejected_simulation_keeps_older_files(self):
        run_chorale([*SIMULATE, "--trace=out"])
        for method, reason in ("ring,rhd", "one training"), ("ad-psgd", "asynchronous"):
            done = run_chorale([*SIMULATE, f"--method={method}", "--trace=out"], code=None)
            self.assertNotEqual(done.returncode, 0)
            self.assertIn(reason, done.stderr)
            self.assertEqual(len(os.listdir("out")), 3)

    def test_a_damaged_file_gets_one_line(self):
        run_chorale([*SIMULATE, "--trace=out"])
        file = pathlib.Path("out/trace.0.json")
        whole = file.read_text("utf-8")
        for text in "", "[]", "{}", "[1]", whole[:900], whole.replace('"step",', '"x",'):
            file.write_text(text, "utf-8")
            code, _, err = call(plot.main, "out")
            self.assertNotEqual(code, 0)
            self.assertEqual(len(err.splitlines()), 1, err)
