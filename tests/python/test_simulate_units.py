"""The spellings of --pass and --memory in chorale.simulate."""

import argparse
import itertools
import unittest

from chorale._simulate import _units

NUMBERS = {"15": 15, "015": 15, "1.5": 1.5, "15.": 15}
FLOATS = {".5": 0.5, "+2": 2, "1_000": 1000, "1e3": 1000, "25E-1": 2.5}

UNITS_PER_SECOND = {
    "": 1,
    "m": 1e3,
    "milli": 1e3,
    "u": 1e6,
    "\N{MICRO SIGN}": 1e6,
    "\N{GREEK SMALL LETTER MU}": 1e6,
    "micro": 1e6,
    "n": 1e9,
    "nano": 1e9,
}
SECONDS = ("s", "sec", "secs", "second", "seconds")
BYTES_PER_UNIT = {"k": 2**10, "m": 2**20, "g": 2**30, "t": 2**40}


def spellings(number, unit):
    """Yield the value with its ASCII letters in each case, with and without blanks."""
    for cased in (unit, unit.encode().upper().decode(), unit.encode().title().decode()):
        yield number + cased
        yield f" {number} {cased}\N{NO-BREAK SPACE}\n"


class Units(unittest.TestCase):
    def check(self, parse, number, unit, expected):
        for text in spellings(number, unit):
            self.assertEqual(parse(text), expected, repr(text))

    def test_times(self):
        for number, value in {**NUMBERS, **FLOATS}.items():
            self.check(_units.seconds, number, "", value)
            self.check(_units.seconds, number, "min", 60 * value)
            for prefix, word in itertools.product(UNITS_PER_SECOND, SECONDS):
                self.check(_units.seconds, number, prefix + word, value / UNITS_PER_SECOND[prefix])

    def test_sizes(self):
        for number, value in NUMBERS.items():
            for unit in ("", "b"):
                self.check(_units.size, number, unit, round(value))
            for prefix, ending in itertools.product(BYTES_PER_UNIT, ("", "b", "i", "ib")):
                self.check(_units.size, number, prefix + ending, value * BYTES_PER_UNIT[prefix])

    def test_sizes_are_rounded_to_even_and_have_no_limit(self):
        sizes = {"2.5": 2, "1.00048828125k": 1024, "0.0001k": 0, "99999999t": 99999999 << 40}
        self.assertEqual({text: _units.size(text) for text in sizes}, sizes)

    def test_other_texts_are_refused(self):
        for text in ("", "0", "0ms", "-1", "inf", "nan", "1e999", "ms", "8GiB", "\udcff"):
            self.assertRaisesRegex(argparse.ArgumentTypeError, "15ms", _units.seconds, text)
        for text in ("", "0", "0.0k", "-1k", "inf", "much", "15ms"):
            self.assertRaisesRegex(argparse.ArgumentTypeError, "8GiB", _units.size, text)
        self.assertRaisesRegex(argparse.ArgumentTypeError, "min or ms", _units.seconds, "5m")
