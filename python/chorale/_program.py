"""The command `chorale` of a wheel. It replaces this process with the program in the package."""

from __future__ import annotations

import os
import signal
import sys

from ._places import PACKAGE, cuda_folders


def environment() -> dict[str, str]:
    """Return the environment variables for the program."""
    # The program runs its Python commands with this interpreter, which has their dependencies.
    variables = {**os.environ, "CHORALE_WHEEL_PYTHON": sys.executable}
    # The CUDA module finds by itself the libraries that lie beside the package.
    elsewhere = [
        str(folder)
        for name, folder in cuda_folders().items()
        if folder != (PACKAGE.parent / name).resolve()
    ]
    if elsewhere:
        given = variables.get("LD_LIBRARY_PATH")
        variables["LD_LIBRARY_PATH"] = os.pathsep.join([given, *elsewhere] if given else elsewhere)
    return variables


def main() -> None:
    program = PACKAGE / "lib/chorale/chorale"
    # Python ignores these signals, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execve(program, ["chorale", *sys.argv[1:]], environment())
    except OSError as error:
        sys.exit(f"chorale: {program}: {error.strerror}: install the package again")
