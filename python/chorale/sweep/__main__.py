"""Starts the sweep. `python3 experiments/sweep` runs this file outside its package."""

import importlib
import os
import signal
import sys

if not __package__:
    sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
main = importlib.import_module(f"{__package__ or 'sweep'}.main").main

if __name__ == "__main__":
    CODE = main()
    # A calling shell stops its loop only if this process dies of SIGINT.
    if CODE == 128 + signal.SIGINT:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    sys.exit(CODE)
