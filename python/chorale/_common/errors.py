"""The exceptions and exit codes of the Python tools: sweep, study, plots and experiments.

The library's own errors are chorale.Error and its subclasses.
"""

from __future__ import annotations

FAILED = 1
WRONG_USAGE = 2  # chorale also exits with this code if an algorithm does not support the settings.
SKIPPED = 77  # This machine lacks a means, such as a package or root.


class Failure(Exception):
    """Something that the user must mend. The message is one line with the cause and the cure.

    A command that ends because of it exits with `code`.
    """

    def __init__(self, message: str = "", code: int = FAILED) -> None:
        super().__init__(message)
        self.code = code


class Refused(Failure):
    """chorale does not accept these settings. A comparison notes that, and runs its other cells."""

    def __init__(self, message: str, code: int = WRONG_USAGE) -> None:
        super().__init__(message, code)


class Interrupted(Exception):
    """The signal `number` asks the tool to stop."""

    def __init__(self, number: int) -> None:
        super().__init__(f"signal {number}")
        self.number = number
