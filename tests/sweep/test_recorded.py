"""Repeats the command lines that record.py ran with release 0.7.0, and compares what they do."""

import csv
import json
import lzma
import os
import re
import unittest

from chorale.sweep.grid import origin
from tests.running import ROOT
from tests.sweep import stand_ins

with lzma.open(ROOT / "tests/stored/0.7.0/sweep-lines.json.xz") as file:
    RECORDS = json.load(file)
# These further simulations ask for a platform's error, and try both of its ends.
OF_THE_COMMON_ERROR = re.compile(r"sim train (--allreduce=none |.*\.txt\.times-)")
# A key needs a method's cycle, so the sweep also asks for it if the cell does not run here.
OF_THE_CYCLE = re.compile(r"sim train .* --segment=0 --steps=1 ")


def with_last_platform(words):
    """The release ignored a --platform that another one followed."""
    platforms = [word for word in words if word.startswith("--platform=")]
    return [word for word in words if word not in platforms[:-1]]


def in_its_spelling(outcome):
    """The release's double buffering never predicted, and its copy had another folder."""
    text = json.dumps(outcome).replace(origin.COPY, "program")
    assert not re.search("double-buffered(?!:predict=none)", text)
    return json.loads(stand_ins.without_former_rule(text))


def with_its_defaults(words):
    return ["--defaults=0.7.0", *(word for word in words if word != "--defaults=current")]


def parts_of(key, words):
    """Return a key's parts in any order, without those that the release's keys wrongly lacked."""
    added = {"weights=rounded"}
    if "launcher=" in key and "--connections=auto" not in words:
        added.add("connections=auto")
    return sorted(part for part in set(key.split()) - added if not part.startswith("run-length="))


def comparable(row, columns, words):
    keys = {name: parts_of(row[name], words) for name in ("key", "baseline")}
    return {**{name: row[name] for name in columns}, **keys, "table_version": ""}


class Recorded(unittest.TestCase):
    maxDiff = None

    def test_the_commands_keys_and_rows_are_those_of_the_release(self):
        for old in RECORDS:
            words = old["words"]
            with self.subTest(words), stand_ins.world() as world:
                line = with_its_defaults(with_last_platform(words))
                new = in_its_spelling(world.sweep(line, **old["variables"]))
                self.assertEqual((new["code"], new["unused"]), (old["code"], old["unused"]))
                added = set(filter(OF_THE_COMMON_ERROR.search, new["commands"]))
                added.update(filter(OF_THE_CYCLE.search, new["commands"]))
                self.assertEqual(set(new["commands"]), set(old["commands"]) | added)
                self.assertCountEqual(
                    *([parts_of(key, words) for key in each["queued"]] for each in (old, new))
                )
                self.assertEqual(len(new["rows"]), len(old["rows"]))
                for rows in zip(old["rows"], new["rows"]):
                    self.assertEqual(*(comparable(row, rows[0], words) for row in rows))

    def test_keep_reuses_every_row_of_the_release(self):
        finished = [old for old in RECORDS if old["rows"] and not old["queued"] and not old["code"]]
        self.assertGreater(len(finished), 90)
        for old in finished:
            words = [word for word in old["words"] if word not in ("--retry", "--defaults=current")]
            with self.subTest(words), stand_ins.world() as world:
                os.mkdir("out")
                with open("out/connections.json", "w", encoding="utf-8") as file:
                    file.write('{"default": "auto"}')
                with open("out/runs.csv", "w", encoding="utf-8", newline="") as file:
                    writer = csv.DictWriter(file, old["rows"][0])
                    writer.writeheader()
                    for row in old["rows"]:
                        writer.writerow({**row, "key": row["key"].replace("=build", "=earlier")})
                new = world.sweep([*with_last_platform(words), "--keep"], **old["variables"])
                self.assertRegex(world.messages, r" (\d+) cells, \1 done before")
                self.assertEqual(len(new["rows"]), len(old["rows"]))
