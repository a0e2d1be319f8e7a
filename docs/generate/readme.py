"""The README's sections that come from the program: a command's output, and the counts."""

from __future__ import annotations

import pathlib
import textwrap

from chorale._common import program

from . import catalogue

README_COMMAND = (  # Each string is one line in the README.
    "sim train --allreduce=ring,gossip,diloco -n 16 --wire=f16",
    "--platform=ethernet-1g --profile=p100-fp32",
)
PAGE_COLUMNS = 100


def narrow_comment(line: str) -> str:
    """Turn a line of the program's table into a shell comment with narrower columns."""
    name, *cells = line.lstrip("# ").split()
    return f"# {name:<9}" + "".join(f"{cell:>11}" for cell in cells)


def answer(build: pathlib.Path) -> str:
    """Return the README's simulation with its table and the program's caveat."""
    words = " ".join(README_COMMAND).split()
    printed = program.check(program.run([build / "chorale", *words]))
    # The command prints a title, the table, and comments. The first comment is the caveat.
    _title, heading, *rest = printed.splitlines()
    table = [heading, *(line for line in rest if not line.startswith("#"))]
    caveat = next(line for line in rest if line.startswith("#"))
    lines = ["```sh", "build/release/chorale " + " \\\n    ".join(README_COMMAND)]
    lines += [narrow_comment(line) for line in table]
    lines += textwrap.wrap(caveat, PAGE_COLUMNS, subsequent_indent="# ")
    lines.append("```")
    return "\n".join(lines) + "\n"


def counts(build: pathlib.Path) -> str:
    """Return the sentence that counts the algorithms and the methods."""
    counted = catalogue.counts(build)
    return (
        f"There are {counted.algorithms} [allreduce algorithms](docs/reference/algorithms.md), "
        "such as `ring`, `rhd` (recursive\n"
        f"halving-doubling) and `hierarchical`, and {counted.methods} "
        "[training methods](docs/reference/methods.md), such as\n"
        "`double-buffered`, `gossip` and `diloco`. `chorale list` prints them all.\n"
    )
