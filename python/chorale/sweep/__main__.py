"""`python -m chorale.sweep`, which is the command `chorale sweep`."""

import gc
import signal
import sys

from .main import main

if __name__ == "__main__":
    CODE = main()
    gc.freeze()  # Otherwise the exit collects all of matplotlib's objects, which takes 0.2 s.
    # A calling shell stops its loop only if this process dies of SIGINT.
    if CODE == 128 + signal.SIGINT:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    sys.exit(CODE)
