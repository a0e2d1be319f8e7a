"""Resumes and redraws the studies that releases wrote (tests/stored/RUNS.md)."""

import csv
import json
import os
import tarfile
import tempfile
import unittest
from pathlib import Path

from chorale.lab.former_wires import FormerWires
from chorale.study import report
from chorale.study.subjects import released
from tests.running import PROGRAM, run_chorale, run_command

RELEASED = Path(__file__).resolve().parents[1] / "stored"
# These options change no result here.
NEUTRAL = (
    "--checkpoint=never",
    "--data-rules=4",
    "--lr-batch=",
    "--out=",
    "--threads=",
    "--inject=report=0",
    "--reduce-on=platform",
)


def rows(path):
    with open(path, encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def training(words):
    ignored = (*NEUTRAL, "--data-rules=4")
    return frozenset(word.replace("-even", "") for word in words if not word.startswith(ignored))


class ReleasedStudy(unittest.TestCase):
    release = None

    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)
        with tarfile.open(RELEASED / self.release / "study.tar.gz") as archive:
            archive.extractall(self.folder)
        # The study runs this script, which logs each call and passes it to RELEASE_PROGRAM.
        (self.folder / "program").chmod(0o755)

    def chorale(self, *words):
        return run_chorale(words, cwd=self.folder, env={**os.environ, "RELEASE_PROGRAM": PROGRAM})

    def timing(self, folder):
        """Return what does not depend on the processor, for each result of the entries."""
        names = "method", "seed", "spec", "bucket", "steps", "simulated_s", "bytes_per_worker"
        table = rows(self.folder / folder / "runs.csv")
        return [[row[name] for name in names] for row in table if row["purpose"] == "result"]

    def trainings(self):
        calls = (self.folder / "calls").read_text().splitlines()
        return [line for line in calls if line.startswith("train") and "--help" not in line]


def wires_of(release):
    def run(words):
        command = [PROGRAM, *words]
        return run_command(command, code=None)

    return FormerWires(release, run)


class Wires(unittest.TestCase):
    def test_each_release_rounded_the_weights_in_its_own_formats(self):
        in_8_bits = {
            "int8": "int8:weights=rounded",
            "I8": "I8:weights=rounded",
            "int8:decay=0.5": "int8:decay=0.5,weights=rounded",
        }
        in_16_bits = {name: f"{name}:weights=rounded" for name in ("f16", "bf16", "half")}
        others = ["f32", "sign", "top-k:ratio=0.1", "int8:weights=exact", "unknown"]
        changes = {None: {}, "0.5.0": in_8_bits, "0.4.0": {**in_8_bits, **in_16_bits}}
        for release, changed in changes.items():
            wires = wires_of(release)
            for wire in [*in_8_bits, *in_16_bits, *others]:
                self.assertEqual(wires.today(wire), changed.get(wire, wire))
                self.assertEqual(wires.as_released(wires.today(wire)), wire)

    def test_a_run_is_found_only_for_a_format_that_means_the_same(self):
        with tempfile.TemporaryDirectory() as scratch:
            stored = "f16", "f16:weights=rounded", "int8:decay=0.5"
            folders = [Path(scratch, "runs", f"run{number}") for number in range(len(stored))]
            for folder, wire in zip(folders, stored):
                folder.mkdir(parents=True)
                command = ["chorale", "train", f"--out={folder}", f"--wire={wire}"]
                (folder / "result.json").write_text(json.dumps({"command": command}))
            runs = released.ReleasedRuns(Path(scratch), folders, wires_of("0.5.0"))
        asked = *stored[:2], "int8:decay=0.5,weights=rounded", "int8:decay=0.5,weights=exact"
        found = [runs.find(["train", f"--wire={wire}"]) for wire in asked]
        self.assertEqual(found, [*folders, None])

    def test_new_runs_of_a_script_get_the_names_of_its_old_runs(self):
        for reported, asked, usual, former in (
            ("bf16", None, "f32", "f32"),  # an uncompressed bf16 model
            ("bf16", None, "bf16", "bf16"),  # The script has asked for the format itself.
            ("script", None, "f32", "f32"),
            ("script", "f16", "f32", "f16"),
            ("bf16 and f32", "f32", "f32", "f32"),
            ("f64 and int8:decay=0.5", "I8:decay=.5", "f32", "int8:decay=0.5"),
            ("sign", None, "f32", "sign"),  # the method's own
        ):
            self.assertEqual(released.former_wire_column(reported, asked, usual), former)

    def test_the_report_describes_a_format_that_the_script_chose(self):
        for wire, sent in (
            ("script", "a format that the script chooses"),
            ("bf16 and script", "bf16 and a format that the script chooses"),
            ("bf16 and f32", "bf16 and f32"),
        ):
            text = report._about_conditions([{"budget_s": 1, "wire": wire}])
            self.assertTrue(text.endswith(f" All entries send {sent}."), text)
        summary = {"refused": None, "spec": "ring", "bucket": "", "wire": "script"}
        self.assertEqual(report._runs_as(summary), "ring (script's format)")


class StudyOf040(ReleasedStudy):
    release = "0.4.0"

    def test_a_half_finished_study_repeats_no_run(self):
        stored = {path: path.read_bytes() for path in self.folder.glob("half/*/*/*")}
        results = [
            json.loads(path.read_text()) for path in self.folder.glob("half/runs/*/result.json")
        ]
        finished = {training(result["command"][1:]) for result in results}
        finished_folders = {f"runs/{path.name}" for path in self.folder.glob("half/runs/*")}
        self.assertGreaterEqual(len(finished), 3)

        # That release's hash of its program is part of its folders' names, and ours is another.
        with open(self.folder / "program", "a") as program:
            program.write("# upgraded\n")

        done = self.chorale(*(self.folder / "options").read_text().format(out="half").split())

        self.assertIn("cannot be checked", done.stderr)
        self.assertIn("only if its range does not overlap", done.stdout)
        self.assertFalse((self.folder / "half/controls.csv").exists())
        calls = [line.split() for line in (self.folder / "calls").read_text().splitlines()]
        trained = {training(words) for words in calls if words[0] == "train"}
        self.assertEqual(trained & finished, set())
        self.assertEqual({path: path.read_bytes() for path in stored}, stored)
        resumed = rows(self.folder / "half/runs.csv")
        whole = rows(self.folder / "whole/runs.csv")
        self.assertEqual(sum(row["purpose"] == "result" for row in resumed), 4)
        # Only the stored runs are compared, because the accuracies of others depend on the
        # processor.
        reused = [row for row in resumed if row["folder"] in finished_folders]
        expected = [row for row in whole if row["folder"] in finished_folders]
        self.assertEqual(len(expected), len(finished))
        self.assertEqual(list(resumed[0])[: len(whole[0])], list(whole[0]))
        self.assertEqual(
            [{name: row[name] for name in whole[0]} for row in reused],
            [{**row, "table_version": "4"} for row in expected],
        )
        self.assertNotIn("1001", {row["seed"] for row in resumed})

    def test_its_curves_are_drawn(self):
        self.chorale("plot", "whole", "-o", "figure.svg")
        figure = (self.folder / "figure.svg").read_text(encoding="utf-8")
        self.assertIn("gossip", figure)
        self.assertIn("synchronous", figure)


class StudyOf050(ReleasedStudy):
    release = "0.5.0"

    def test_a_half_finished_study_keeps_its_files_and_its_times(self):
        stored = {path: path.read_bytes() for path in self.folder.glob("half/*/*/*")}

        self.chorale(*(self.folder / "options").read_text().format(out="half").split())

        self.assertEqual({path: path.read_bytes() for path in stored}, stored)
        self.assertEqual(len(self.timing("whole")), 4)
        self.assertEqual(self.timing("half"), self.timing("whole"))
        for name in "runs.csv", "controls.csv", "curves.csv", "control-curves.csv":
            columns = list(rows(self.folder / "whole" / name)[0])
            resumed = list(rows(self.folder / "half" / name)[0])
            self.assertEqual(resumed[: len(columns)], columns)

    def test_its_runs_are_reused_unless_an_input_has_changed(self):
        words = (self.folder / "options").read_text().format(out="half").split()
        finished = {f"runs/{path.name}" for path in self.folder.glob("half/runs/*")}

        def reused():
            tables = rows(self.folder / "half/runs.csv") + rows(self.folder / "half/controls.csv")
            return finished & {row["folder"] for row in tables}

        results = self.folder.glob("half/runs/*/result.json")
        in_int8 = {f"runs/{path.parent.name}" for path in results if "=int8" in path.read_text()}
        self.assertGreaterEqual(len(in_int8), 3)

        self.chorale(*words)
        self.assertLessEqual(in_int8, reused())
        count = len(self.trainings())
        self.chorale(*words)
        self.assertEqual(len(self.trainings()), count)

        images = self.folder / "data/train-images-idx3-ubyte"
        images.write_bytes(images.read_bytes()[:-1] + b"\1")
        self.chorale(*words)
        self.assertEqual(reused(), set())

    def test_a_new_study_has_its_times_only_with_its_defaults(self):
        def timing_with(name, *more):
            command, *words = (self.folder / "options").read_text().format(out=name).split()
            self.chorale(command, "--no-controls", "--tune=none", *more, *words)
            return self.timing(name)

        self.assertEqual(timing_with("old", "--defaults=0.5.0"), self.timing("whole"))
        self.assertNotEqual(timing_with("new"), self.timing("whole"))

    def wires(self, name, *more, after=()):
        """Return the formats that a short study of gossip has trained with, and has reported."""
        words = ["--program=./program", "-n3", "--platform=ideal", "--profile=p100-fp32"]
        words += ["--steps=2", "--seeds=1", "--no-controls", f"--out={name}", *more]
        trainer = ["--model=cnn", "--data=data", "--image-size=16", "--batch=2", *after]
        self.chorale("study", *words, "--", *trainer)
        table = rows(self.folder / name / "runs.csv")
        summaries = [self.folder / name / row["folder"] / "summary.json" for row in table]
        trained = {json.loads(path.read_text())["wire"] for path in summaries}
        return trained, {row["wire"] for row in table}

    def test_its_defaults_round_the_weights_wherever_int8_is_given(self):
        old, gossip, untuned = "--defaults=0.5.0", "--allreduce=gossip", "--tune=none"
        rounded = {"int8:weights=rounded"}, {"int8"}
        self.assertEqual(self.wires("a", old, gossip, untuned, "--wire=int8"), rounded)
        self.assertEqual(self.wires("b", old, untuned, "--entry=gossip --wire=int8"), rounded)
        self.assertEqual(self.wires("c", old, gossip, untuned, after=["--wire=int8"]), rounded)
        self.assertEqual(
            self.wires("d", old, gossip, untuned, "--vary=wire=f16,[int8:decay=0.5]"),
            ({"f16", "int8:decay=0.5,weights=rounded"}, {"f16", "int8:decay=0.5"}),
        )
        self.assertEqual(
            self.wires("e", old, gossip, "--tune=wire=f16,int8"),
            ({"f16", "int8:weights=rounded"}, {"f16", "int8"}),
        )
        self.assertEqual(self.wires("f", gossip, untuned, "--wire=int8"), ({"int8"}, {"int8"}))

    def test_its_curves_and_controls_are_drawn(self):
        self.chorale("plot", "whole", "-o", "figure.svg")
        figure = (self.folder / "figure.svg").read_text(encoding="utf-8")
        self.assertIn("gossip", figure)
        self.assertIn("one worker", figure)


class StudyOf060(ReleasedStudy):
    release = "0.6.0"
    method = "gossip"
    defaults = ("--defaults=0.6.0",)

    def resume(self, *more):
        """Return the stored runs that the study has used."""
        finished = {f"runs/{path.name}" for path in self.folder.glob("half/runs/*")}
        with open(self.folder / "program", "a") as program:  # An upgrade changes its checksum.
            program.write("# upgraded\n")
        command, *words = (self.folder / "options").read_text().format(out="half").split()
        self.chorale(command, *more, *words)
        tables = [path for path in self.folder.glob("half/*.csv") if "curves" not in path.name]
        return finished & {row["folder"] for path in tables for row in rows(path)}

    def test_a_half_finished_study_repeats_no_run_and_keeps_its_times(self):
        stored = {path: path.read_bytes() for path in self.folder.glob("half/*/*/*")}
        results = self.folder.glob("half/runs/*/result.json")
        finished = {training(json.loads(path.read_text())["command"][1:]) for path in results}

        self.assertGreaterEqual(len(self.resume(*self.defaults)), 3)

        self.assertEqual({training(line.split()) for line in self.trainings()} & finished, set())
        self.assertEqual({"--data-rules=4" in line for line in self.trainings()}, {True})
        self.assertEqual({path: path.read_bytes() for path in stored}, stored)
        self.assertEqual(len(self.timing("whole")), 4)
        self.assertEqual(self.timing("half"), self.timing("whole"))
        for name in "runs.csv", "controls.csv", "curves.csv", "control-curves.csv":
            columns = list(rows(self.folder / "whole" / name)[0])
            self.assertEqual(list(rows(self.folder / "half" / name)[0])[: len(columns)], columns)

    def test_its_runs_are_not_reused_for_other_data(self):
        images = self.folder / "data/train-images-idx3-ubyte"
        images.write_bytes(images.read_bytes()[:-1] + b"\1")
        self.assertEqual(self.resume("--no-controls"), set())

    def test_its_curves_and_controls_are_drawn(self):
        self.chorale("plot", "whole", "-o", "figure.svg")
        figure = (self.folder / "figure.svg").read_text(encoding="utf-8")
        self.assertIn(self.method, figure)
        self.assertIn("one worker", figure)


class StudyOf070(StudyOf060):
    release = "0.7.0"
    defaults = ("--defaults=0.7.0",)


class StudyOf080(StudyOf060):
    release = "0.8.0"
    method = "double-buffered"
    defaults = ()

    def timing(self, folder):
        """The release's own table has the bare name of the method as its spec."""
        results = super().timing(folder)
        for result in results if folder == "whole" else []:
            result[2] = result[2].replace("double-buffered", "double-buffered:predict=none")
        return results

    def test_its_method_keeps_its_meaning_and_is_drawn_apart_from_todays(self):
        self.resume()
        self.chorale(*(self.folder / "options").read_text().format(out="new").split())
        for out, prediction in ("half", "predict=none"), ("new", "predict=local"):
            runs = [row for row in rows(self.folder / out / "runs.csv") if row["value"]]
            own = [row for row in runs if row["method"] == self.method]
            self.assertEqual({prediction in row["resolved_method"] for row in own}, {True})
        self.chorale("plot", "whole", "new", "-o", "figure.svg")
        figure = (self.folder / "figure.svg").read_text(encoding="utf-8")
        self.assertIn("predict=none", figure)
        self.assertIn("predict=local", figure)
