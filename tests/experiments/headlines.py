#!/usr/bin/env python3
"""Checks what the experiments claim about their rows, in the README's table and in their own."""

import sys
import unittest

from chorale.lab import recorded


def headline(name, rows):
    return recorded.experiment(name).headline(rows)


class Claims(unittest.TestCase):
    def test_no_headline_is_bold(self):
        self.assertNotIn("**", recorded.bodies()["headlines"])

    def test_ddp_shows_its_best_and_its_worst_link(self):
        times = {"1gbit": 9, "10gbit": 12, "host": 7, "5gbit": 10}
        rows = [{"link": link, "gloo_ms": 10, "chorale_ms": ms} for link, ms in times.items()]
        ((_, result, limits),) = headline("ddp", rows)
        self.assertEqual(result, "0.70 of Gloo's time on one host")
        self.assertEqual(limits, "at worst 1.20, on two emulated hosts, 10gbit")


if __name__ == "__main__":
    result = unittest.main(argv=sys.argv[:1], exit=False).result
    print(result.testsRun, "checks")
    sys.exit(not result.wasSuccessful())
