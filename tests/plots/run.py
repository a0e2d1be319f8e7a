#!/usr/bin/env python3
"""Runs the tests of plots/.

usage: run.py [PROGRAM [PATTERN]]     (default: build/release/chorale, test_*.py)

PYTHONPATH must name python/ and the checkout, as it does under ctest.
"""

import importlib.util
import os
import sys
import unittest

HERE = os.path.dirname(os.path.abspath(__file__))

if __name__ == "__main__":
    if importlib.util.find_spec("matplotlib") is None:
        print("plots: skipped: matplotlib is not installed")
        sys.exit(77)
    program = (
        sys.argv[1]
        if len(sys.argv) > 1
        else os.path.join(HERE, "..", "..", "build", "release", "chorale")
    )
    os.environ["CHORALE_PROGRAM"] = os.path.abspath(program)
    result = unittest.TextTestRunner().run(
        unittest.defaultTestLoader.discover(HERE, *sys.argv[2:3])
    )
    skipped = "".join(
        f"; skipped: {reason}" for reason in sorted({reason for _, reason in result.skipped})
    )
    print(f"{result.testsRun} checks{skipped}")
    sys.exit(0 if result.wasSuccessful() and result.testsRun > 0 else 1)
