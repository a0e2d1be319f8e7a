"""The README's counts of algorithms and methods, which come from the program."""

from __future__ import annotations

import pathlib

from . import catalogue


def counts(build: pathlib.Path) -> str:
    """Return the sentence that counts the algorithms and the methods."""
    counted = catalogue.counts(build)
    return (
        f"`--allreduce=` selects one of {counted.algorithms} "
        "[allreduce algorithms](docs/reference/algorithms.md) or\n"
        f"{counted.methods} [training methods](docs/reference/methods.md), such as DiLoCo:\n"
    )
