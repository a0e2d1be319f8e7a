"""Splits a command with lists of batches, profiles or latencies into one command for each workload.

These commands share their folder, in which each workload gets its own verdict.
"""

from __future__ import annotations

import itertools
import math
import re
from typing import Callable, Sequence

from chorale._common.errors import Failure
from chorale.lab.options import Values, plain

from . import values
from .options import COMMAND, usage_error, with_options

MOST = 256


def _batches(text: str) -> list[str]:
    if re.search(r",\s*0", text):
        raise ValueError("a comma separates batch sizes: write 1024 without one")
    return plain("counts", text) if "," in text or ".." in text else [text]


def _times(text: str) -> list[str]:
    items = [item.strip() for item in text.split(",")]
    if len(items) > 1 and not all(item[-1:].isalpha() for item in items):
        raise ValueError(
            "a comma separates times: give each its unit, and write 0.5ms with a point"
        )
    return items


SPLITTERS: dict[str, Callable[[str], list[str]]] = {
    "profile": values.listed_files,
    "batch": _batches,
    "latency": _times,
    "round-trip": _times,
}


def split(argv: Sequence[str]) -> list[list[str]]:
    """Return the arguments of each workload. Exits after wrong usage."""
    typed = dict(COMMAND.split(argv)[0])
    lists = []
    for name in filter(typed.get, SPLITTERS):
        try:
            items = list(dict.fromkeys(SPLITTERS[name](typed[name])))
        except ValueError as error:
            usage_error(f"--{name}={typed[name]}: {error}")
        except Failure:  # The program is not built yet, so the options are only being checked.
            items = ["1"]
        if items != [typed[name]]:
            lists.append([f"--{name}={item}" for item in items])
    count = math.prod(map(len, lists))
    if count > MOST:
        usage_error(f"the lists give {count} workloads, but the limit is {MOST}: shorten them")
    return [with_options(argv, chosen) for chosen in itertools.product(*lists)]


def title(options: Values, all_workloads: Sequence[Values]) -> str:
    """Return the options in which one parsed workload differs from the others."""
    typed = [each["typed"] for each in all_workloads]
    names = [name for name in SPLITTERS if len({each.get(name) for each in typed}) > 1]
    return " ".join(f"--{name}={options['typed'][name]}" for name in names)
