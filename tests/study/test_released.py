"""Draws and repeats the studies that releases wrote (tests/stored/RUNS.md)."""

import csv
import os
import tarfile
import tempfile
import unittest
from pathlib import Path

from tests.running import PROGRAM, ROOT, run_chorale

RELEASES = "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"


def rows(path):
    with open(path, encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class Released(unittest.TestCase):
    def unpack(self, release):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)
        with tarfile.open(ROOT / "tests/stored" / release / "study.tar.gz") as archive:
            archive.extractall(self.folder)
        # The study runs this script, which passes each call to RELEASE_PROGRAM. So the program
        # has the same checksum as in the release.
        (self.folder / "program").chmod(0o755)

    def chorale(self, *words):
        return run_chorale(words, cwd=self.folder, env={**os.environ, "RELEASE_PROGRAM": PROGRAM})

    def study(self, out, *more):
        command, *words = (self.folder / "options").read_text().format(out=out).split()
        return self.chorale(command, "--tune=none", "--no-controls", *more, *words)

    def drawn(self, *studies):
        self.chorale("plot", *studies, "-o", "figure.svg")
        return (self.folder / "figure.svg").read_text(encoding="utf-8")

    def test_each_study_is_drawn(self):
        for release in RELEASES:
            with self.subTest(release):
                self.unpack(release)
                figure = self.drawn("whole")
                for row in rows(self.folder / "whole/runs.csv"):
                    self.assertIn(row["method"], figure)
                self.assertEqual("one worker" in figure, release != "0.4.0")

    def test_finished_runs_stay_and_are_not_reused(self):
        for release in "0.4.0", "0.8.0", "0.9.0":
            with self.subTest(release):
                self.unpack(release)
                stored = files_in(self.folder / "half/runs")
                self.assertIn("an earlier release began", self.study("half").stderr)
                self.assertEqual({path: path.read_bytes() for path in stored}, stored)
                used = {row["folder"] for row in rows(self.folder / "half/runs.csv")}
                self.assertEqual(used & {f"runs/{path.parent.name}" for path in stored}, set())

    def test_tables_of_0_9_0_stay_although_they_are_listed_as_outputs(self):
        self.unpack("0.9.0")
        whole = self.folder / "whole"
        versions = [rows(whole / name)[0]["table_version"] for name in ("runs.csv", "curves.csv")]
        self.assertEqual(versions, ["4", "3"])
        stored = files_in(whole)
        self.study("whole")
        for name in "runs.csv", "curves.csv", "study.json":
            renamed = whole / name.replace(".", ".1.")
            self.assertEqual(renamed.read_bytes(), stored[whole / name])

    def test_tables_stay_and_an_old_method_is_drawn_apart_from_todays(self):
        self.unpack("0.8.0")
        self.study("new")
        figure = self.drawn("whole", "new")
        self.assertIn("predict=none", figure)
        self.assertIn("predict=local", figure)

        whole = self.folder / "whole"
        stored = files_in(whole)
        self.study("whole")
        self.assertEqual((whole / "runs.1.csv").read_bytes(), stored[whole / "runs.csv"])
        kept = files_in(whole).values()
        changed = {path.name for path, data in stored.items() if data not in kept}
        self.assertLessEqual(changed, {".lock", "commands.txt"})
        self.assertEqual(rows(whole / "runs.csv"), rows(self.folder / "new/runs.csv"))
        self.assertNotIn("an earlier release", self.study("whole").stderr)
