"""The command `chorale` of a wheel. It replaces this process with the program in the package."""

import os
import signal
import sys

from ._places import PACKAGE

# The program runs these with the interpreter in $PYTHON.
_PYTHON_COMMANDS = ("sweep", "study", "plot")


def main() -> None:
    program = PACKAGE / "lib/chorale/chorale"
    arguments = sys.argv[1:]
    if arguments and arguments[0] in _PYTHON_COMMANDS:
        # This interpreter has the wheel's dependencies.
        os.environ.setdefault("PYTHON", sys.executable)
    # Python ignores these signals, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(program, ["chorale", *arguments])
    except OSError as error:
        sys.exit(f"chorale: {program}: {error.strerror}: install the package again")
