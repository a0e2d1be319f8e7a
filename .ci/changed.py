#!/usr/bin/env python3
"""Prints the tests that a change can affect, one per line. affected.txt has the rules.

usage: .ci/changed.py BUILD FILE...
"""

from __future__ import annotations

import fnmatch
import json
import subprocess
import sys
from pathlib import Path
from typing import Iterable, NamedTuple

ROOT = Path(__file__).resolve().parent.parent
ONLY_BY_NAME = {"rare", "expensive"}


class Test(NamedTuple):
    name: str
    labels: set[str]
    seconds: float


def registered(build: str) -> list[Test]:
    listing = subprocess.check_output(["ctest", "--test-dir", build, "--show-only=json-v1"])
    tests = []
    for test in json.loads(listing)["tests"]:
        properties = {each["name"]: each["value"] for each in test["properties"]}
        tests.append(Test(test["name"], set(properties["LABELS"]), properties["COST"]))
    return tests


def rules() -> dict[str, list[str]]:
    """Return the patterns by the beginning of a path."""
    lines = (ROOT / ".ci/affected.txt").read_text(encoding="utf-8").splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return {beginning: patterns for beginning, *patterns in rows}


def _patterns_of_test_file(path: Path) -> list[str]:
    """A file that defines no test supports those of its folder."""
    folder = ".".join(path.parent.parts[1:])
    prefix = f"{folder}." if folder else ""
    if path.name.startswith(("test_", "plain_")):
        stem = path.stem.removeprefix("test_") if path.suffix == ".py" else path.stem
        return [prefix + stem, f"{prefix}{stem}.*"]
    return [path.stem, f"*.{path.stem}", *([f"{prefix}*"] if folder else [])]


def _matches(test: Test, pattern: str) -> bool:
    if test.labels & ONLY_BY_NAME:
        return test.name == pattern
    return fnmatch.fnmatchcase(test.name, pattern)


def affected(tests: list[Test], files: Iterable[str]) -> list[Test]:
    by_beginning = rules()
    names: set[str] = set()
    for file in files:
        patterns = [
            each for key, own in by_beginning.items() if file.startswith(key) for each in own
        ]
        if file.startswith("tests/"):
            patterns += _patterns_of_test_file(Path(file))
        found = [test for test in tests if any(_matches(test, each) for each in patterns)]
        names.update(test.name for test in found or tests if found or "quick" in test.labels)
    return [test for test in tests if test.name in names]


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    for selected in affected(registered(sys.argv[1]), sys.argv[2:]):
        print(selected.name)
