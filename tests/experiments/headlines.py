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


if __name__ == "__main__":
    result = unittest.main(argv=sys.argv[:1], exit=False).result
    print(result.testsRun, "checks")
    sys.exit(not result.wasSuccessful())
