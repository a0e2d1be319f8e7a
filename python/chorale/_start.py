"""`python _start.py NAME ...` runs `python -m chorale.NAME ...` with this copy of the package.

The program starts its Python commands this way, because the interpreter may have no chorale or
another one. Unlike under -m, a file in the current folder cannot hide a module of Python.
"""

import importlib
import os
import runpy
import sys

if __name__ == "__main__":
    sys.path[0] = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
    importlib.import_module("chorale")
    del sys.path[0]  # The packages beside a wheel may be built for another interpreter.
    runpy.run_module(f"chorale.{sys.argv.pop(1)}", run_name="__main__", alter_sys=True)
