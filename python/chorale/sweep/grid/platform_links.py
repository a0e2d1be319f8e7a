"""A platform in the plain form that `chorale parse network` prints."""

from __future__ import annotations

import os
import re

from chorale._common import inputs, program
from chorale._common.errors import Failure
from chorale._places import PROGRAM

# A library's times, and the errors of a fit, hold only for the latency at which they were measured.
MEASURED = re.compile(r"^(library|times|fit|derived) .*\n", re.MULTILINE)
LATENCY = re.compile(r"^(link inter\b.*? latency=)\S+", re.MULTILINE)


class Links:
    """Asks the program once about a platform, which is a path or a bandwidth.

    Raises Failure if the platform is invalid.
    """

    def __init__(self, platform: str) -> None:
        command = [PROGRAM, "parse", "network", platform]
        self._answer, paths = inputs.logged(
            lambda variables: program.run(command, environment={**os.environ, **variables})
        )
        if self._answer.returncode != 0:
            raise Failure(program.cause(self._answer))
        self.names_table = len(paths) > 1
        # The comments say how the program has read a table, and what it assumes.
        self.has_comments = self._answer.stdout.startswith("#")

    def text(self, latency_s: float | None = None) -> str:
        """Return a platform file that needs no other file, with this latency between nodes."""
        lines = self._answer.stdout.splitlines()
        text = "".join(f"{line}\n" for line in lines if not line.startswith("#"))
        if latency_s is None:
            return text
        return LATENCY.sub(rf"\g<1>{1e6 * latency_s:.12g}us", MEASURED.sub("", text))
