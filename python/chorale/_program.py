"""The command `chorale` of a wheel: replaces this process with the program that the package holds."""

import os
import signal
import sys

from ._places import PACKAGE


def main() -> None:
    program = PACKAGE / "lib/chorale/chorale"
    if sys.argv[1:2] in (["sweep"], ["plot"]):
        os.environ.setdefault(
            "PYTHON", sys.executable
        )  # This interpreter has the wheel's dependencies.
    for number in (
        signal.SIGPIPE,
        signal.SIGXFSZ,
    ):  # Python ignores these, and exec would pass that on.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(program, ["chorale", *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"chorale: {program}: {error.strerror}: install the package again")
