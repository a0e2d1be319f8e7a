"""Tests what a key of a study means, and which of its values counts (docs/study.md)."""

from __future__ import annotations

import shlex
import unittest

from chorale.lab.options import Command
from chorale.study import grid
from chorale.study.run.keys import Keys, Meaning

SUBJECT_OPTIONS = {"lr", "momentum", "batch", "wire"}
CONTROL = "control: synchronous"

WORDS = Meaning.WORDS_PLACEHOLDER
SPEC = Meaning.SPEC_PLACEHOLDER
METHOD = Meaning.METHOD_OPTION
SUBJECT = Meaning.SUBJECT_OPTION
NOTHING = Meaning.NOTHING

# A command line, a key, its meaning in --tune or --vary, and its meaning as an own option.
MEANINGS = [
    ("--method=diloco:rate={momentum} -- --lr={momentum}", "momentum", WORDS, WORDS),
    ("--method=diloco -- --lr={momentum}", "momentum", WORDS, WORDS),
    ("--method=diloco:rate={momentum}", "momentum", SPEC, SPEC),
    ("--method=diloco", "momentum", METHOD, SUBJECT),
    ("--method=diloco", "period", METHOD, NOTHING),
    ("--method=diloco:momentum=0.5", "momentum", SUBJECT, SUBJECT),
    ("--method=local-sgd", "momentum", SUBJECT, SUBJECT),
    ("--method=diloco:period=5", "period", NOTHING, NOTHING),
    ("--method=gossip", "period", NOTHING, NOTHING),
]

# A command line, and then the spec and the subject's values of a run whose tuned values are all 7.
RUNS = [
    ("--method=diloco", "diloco", {"lr": 7}),
    ("--method=diloco --vary=lr=1", "diloco", {"lr": "1"}),
    ("--entry='diloco --lr=2'", "diloco", {"lr": "2"}),
    ("--entry='diloco --lr=2' --vary=lr=1", "diloco", {"lr": "2"}),
    ("--method=diloco --tune=momentum", "diloco:momentum=7", {}),
    ("--entry='diloco --momentum=0' --tune=momentum", "diloco:momentum=7", {"momentum": "0"}),
    ("--method=diloco --vary=period=3 --tune=none", "diloco:period=3", {}),
    ("--method=gossip --vary=period=3 --tune=none", "gossip", {}),
    ("--method=diloco:period={batch} --tune=batch", "diloco:period=7", {}),
    ("--method=diloco:period={h} --tune=h -- --batch={h}", "diloco:period=7", {"h": 7}),
    ("--entry='diloco:period={h} --h=2' --tune=h", "diloco:period=2", {}),
    ("--entry='diloco:period={h} --h=2' --vary=h=1 --tune=none", "diloco:period=2", {}),
    ("--method=diloco -- train.py", "diloco", {}),
    ("--method=diloco -- train.py --rate={lr}", "diloco", {"lr": 7}),
]

# A command line, and the values with which the subject runs its probes.
PROBES = [
    ("--method=diloco --vary=batch=8 --vary=period=3", {"batch": "8"}),
    ("--entry='diloco --batch=4' --vary=batch=8", {"batch": "4"}),
    ("--entry='diloco --wire=f16'", {}),
    ("--entry='diloco --wire=f16' -- train.py --format={wire}", {"wire": "f16"}),
    ("--entry='diloco:period={h} --h=2'", {}),
]


def keys_of(line: str, name: str | None = None) -> Keys:
    """Return the keys of the first cell of a command line, or of the cell with this name."""
    parser = Command("chorale study", "", grid.OPTIONS, words=True)
    cells = grid.cells_of(parser.parse(["--budget=1s", *shlex.split(line)]))
    cell = next(cell for cell in cells if name in (None, cell.name))
    return Keys(cell, lambda key: key in SUBJECT_OPTIONS)


class Precedence(unittest.TestCase):
    def test_a_key_has_the_first_meaning_that_exists(self) -> None:
        for line, key, meaning, own_meaning in MEANINGS:
            with self.subTest(line=line, key=key):
                keys = keys_of(line)
                self.assertIs(keys.meaning(key), meaning)
                self.assertIs(keys.meaning(key, own=True), own_meaning)

    def test_a_run_gets_each_value_where_its_key_belongs(self) -> None:
        for line, spec, values in RUNS:
            with self.subTest(line=line):
                keys = keys_of(line)
                run = keys.run(tuple((key, 7) for key in keys.tuned()), keys.cell.spec)
                self.assertEqual((run.spec, run.values), (spec, values))

    def test_an_own_option_ends_the_tuning_of_its_key(self) -> None:
        keys = keys_of("--entry='diloco --lr=2 --momentum=0' --tune=lr,momentum,batch")
        self.assertEqual(list(keys.tuned()), ["momentum", "batch"])

    def test_a_tuned_value_of_a_control_wins_over_the_varied_one(self) -> None:
        keys = keys_of("--method=diloco --vary=wire=f16", CONTROL)
        self.assertEqual(keys.run((("wire", "int8"),), "ring").values, {"wire": "int8"})

    def test_the_probes_get_only_values_of_the_subject(self) -> None:
        for line, values in PROBES:
            with self.subTest(line=line):
                self.assertEqual(keys_of(line).probed_values(), values)
