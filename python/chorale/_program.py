"""The command `chorale` of a wheel. It replaces this process with the program in the package."""

import os
import signal
import sys

from ._places import PACKAGE


def main() -> None:
    program = PACKAGE / "lib/chorale/chorale"
    # The program runs its Python commands with this interpreter, which has their dependencies.
    os.environ["CHORALE_WHEEL_PYTHON"] = sys.executable
    # Python ignores these signals, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(program, ["chorale", *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"chorale: {program}: {error.strerror}: install the package again")
