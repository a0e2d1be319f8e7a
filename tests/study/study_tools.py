"""What the tests of whole studies share: tiny images, and calls of `chorale study`."""

import csv
import json
import os
import pathlib
import random
import shutil
import struct
import sys
import tempfile
import unittest

from tests.running import PROGRAM, require, run_command


def write_images(folder, part, count, chance):
    """Each of four classes lights one stripe of a noisy image."""
    labels = [index % 4 for index in range(count)]
    pixels = bytes(
        chance.randrange(200) + 50 * (at // 64 == label) for label in labels for at in range(256)
    )
    (folder / f"{part}-images-idx3-ubyte").write_bytes(
        struct.pack(">4I", 0x803, count, 16, 16) + pixels
    )
    (folder / f"{part}-labels-idx1-ubyte").write_bytes(
        struct.pack(">2I", 0x801, count) + bytes(labels)
    )


class WithStudies(unittest.TestCase):
    """The studies run in `folder`, which is also their home folder."""

    TRAINER = [
        "--model=lenet",
        "--image-size",
        "16",
        "--batch=4",
        "--data=data",
        "--lr-batch=0",
        "--lr=0.02",
    ]
    USUAL = []

    @classmethod
    def setUpClass(cls):
        require("matplotlib")
        cls.folder = pathlib.Path(tempfile.mkdtemp())
        cls.addClassCleanup(shutil.rmtree, cls.folder)
        (cls.folder / "data").mkdir()
        for part, count in ("train", 800), ("t10k", 96):
            write_images(cls.folder / "data", part, count, random.Random(count))

    @classmethod
    def command(cls, *words, after=()):
        return [PROGRAM, "study", *cls.USUAL, *words, "--", *cls.TRAINER, *after]

    @classmethod
    def study(cls, *words, after=()):
        return run_command(
            cls.command(*words, after=after),
            code=None,
            cwd=cls.folder,
            env={**os.environ, "HOME": str(cls.folder), "PYTHON": sys.executable},
        )

    @classmethod
    def study_json(cls, *words, after=()):
        done = cls.study(*words, "--json", after=after)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    @classmethod
    def rows(cls, out, name="runs.csv"):
        with open(cls.folder / out / name, encoding="utf-8", newline="") as file:
            return list(csv.DictReader(file))

    def summary(self, row, out="whole"):
        return json.loads((self.folder / out / row["folder"] / "summary.json").read_text())

    def finished(self, out):
        return {
            path: path.stat().st_mtime_ns for path in (self.folder / out).glob("runs/*/result.json")
        }
