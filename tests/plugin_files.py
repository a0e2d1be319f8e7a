"""The tutorial's two plug-ins, and a test case with its own folder and cache."""

import csv
import json
import os
import pathlib
import re
import tempfile
import unittest
from unittest import mock

from tests.running import ROOT, run_chorale

_BLOCKS = re.findall(
    r"```c\n(/\* (\w+\.c) \*/\n.*?)```", (ROOT / "docs/tutorial.md").read_text(), re.S
)
TUTORIAL = {name: text for text, name in _BLOCKS}
RING = (ROOT / "algos/algorithms/ring.c").read_text()
# Loading this plug-in leaves the file `ran` in the working folder.
TELLTALE = (
    RING
    + """#include <stdio.h>
[[gnu::constructor]] static void tell(void) { fclose(fopen("ran", "w")); }
"""
)


def edited(text, old, new):
    assert text.count(old) == 1, old
    return text.replace(old, new)


# It forgets the last worker if there is more than one node.
FORGETFUL = edited(
    TUTORIAL["mine.c"],
    "(uint32_t)(shape->workers - 1);",
    "(uint32_t)(shape->workers - 1) - (layout->nodes > 1);",
)


class PluginCase(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)
        patch = mock.patch.dict(os.environ, XDG_CACHE_HOME=str(self.folder / "cache"))
        patch.start()
        self.addCleanup(patch.stop)
        for name, text in TUTORIAL.items():
            self.write(name, text)

    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def copy(self, bundled, name):
        return self.write(name, (ROOT / "algos" / bundled).read_text())

    def chorale(self, line, *words, code=0, **variables):
        environment = {**os.environ, **variables}
        return run_chorale([*line.split(), *words], code=code, cwd=self.folder, env=environment)

    def query(self, line, *words):
        return json.loads(self.chorale(f"{line} --json", *words).stdout)

    def name_of(self, path):
        return json.loads(self.chorale("parse plugins", path).stdout)["text"]

    def refusal(self, line, *words, code=2, **variables):
        """Return the one line that the command prints."""
        (message,) = self.chorale(line, *words, code=code, **variables).stderr.splitlines()
        return message

    def rows(self, out):
        with open(self.folder / out / "runs.csv", encoding="utf-8", newline="") as file:
            return [row for row in csv.DictReader(file) if row["workers"] != "1"]
