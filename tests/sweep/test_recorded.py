"""Repeats the command lines that record.py ran with release 0.7.0, and compares what they do."""

import json
import lzma
import unittest

from tests.running import ROOT
from tests.sweep import stand_ins

with lzma.open(ROOT / "tests/released/0.7.0/sweep-lines.json.xz") as file:
    RECORDS = json.load(file)


class Recorded(unittest.TestCase):
    maxDiff = None

    def test_the_commands_keys_and_rows_are_those_of_the_release(self):
        for old in RECORDS:
            with self.subTest(old["words"]), stand_ins.world() as world:
                new = world.sweep(old["words"], **old["variables"])
                self.assertEqual(new, {name: old[name] for name in new})
