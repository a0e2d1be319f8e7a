"""Reads the rows that release 0.7.0 wrote for seeded sweeps, in all modes and launchers."""

import csv
import io
import json
import lzma
import unittest

from chorale.results import runs
from tests.running import ROOT

# Today's spelling of an algorithm names the options that were the defaults of that release.
RESPELT = ("key", "allreduce", "table_version")


def table_of(rows):
    text = io.StringIO()
    writer = csv.DictWriter(text, rows[0])
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue().encode()


class Recorded(unittest.TestCase):
    def test_every_row_is_read_whole(self):
        with lzma.open(ROOT / "tests/stored/0.7.0/sweep-lines.json.xz") as file:
            tables = [record["rows"] for record in json.load(file) if record["rows"]]
        self.assertGreater(len(tables), 90)
        for rows in tables:
            table = runs.parse(table_of(rows))
            self.assertEqual((table.flaws, len(table.rows)), ([], len(rows)))
            for old, new in zip(rows, table.rows):
                kept = {name: text for name, text in old.items() if name not in RESPELT}
                self.assertEqual({name: new[name] for name in kept}, kept)
                self.assertEqual(new["key"].split()[1:], old["key"].split()[1:])
