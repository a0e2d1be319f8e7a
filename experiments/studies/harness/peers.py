"""Shared parts of the comparisons with other systems.

A run that fails becomes a row with a reason, and the other runs go on. The column `reason` is
empty in a usable row. It begins with the keyword `refused` if a system does not support a case.
"""

from __future__ import annotations

import csv
import os
import shlex
import shutil
import time
from typing import Any, Iterable, Sequence

from chorale._common import machine, program
from chorale._common.errors import Failure
from chorale.lab import stats
from chorale.lab.options import Option
from chorale.lab.tables import Row, Rows

from .recordable import Recordable

# The columns of each kind of comparison. checked() drops a printed column that is not listed.
COLUMNS = {
    "allreduce": [
        "started",
        "round",
        "system",
        "network",
        "workers",
        "cores",
        "bytes",
        "in_place",
        "calls",
        "time_us",
        "wrong",
        "reason",
        "version",
        "load",
        "machine",
        "operation",
    ],
    "training": [
        "started",
        "round",
        "system",
        "image_size",
        "batch",
        "threads",
        "workers",
        "steps",
        "precision",
        "images_per_s",
        "reason",
        "version",
        "load",
        "machine",
        "bytes_moved_per_step",
    ],
}
REFUSED = "refused"
# The columns that identify an unusable row in a report, and the unit after each value.
CASE_UNITS = {
    "network": "",
    "workers": " workers",
    "bytes": " bytes",
    "image_size": " px",
    "batch": " images",
}
# Peers allocate large temporary buffers in every call. With these settings, malloc does not fault
# them in each time.
KEEP_FREED_MEMORY = {
    "MALLOC_MMAP_MAX_": 0,
    "MALLOC_TRIM_THRESHOLD_": 60_000_000_000,
    "MALLOC_TOP_PAD_": 200_000_000,
}
PYTHON = Option("python", None, "Python with torch (default: the first on PATH that has it)")


def _is_positive(text: str | None) -> bool:
    try:
        return float(text or "") > 0
    except ValueError:
        return False


def _reason(printed: Row, kind: str) -> str:
    """Return why a printed row of this kind of comparison is unusable, or an empty text."""
    if printed.get("refused"):
        return f"{REFUSED}: {printed['refused']}"
    if kind == "training":
        return "" if _is_positive(printed.get("images_per_s")) else "no time"
    if not _is_positive(printed.get("time_us")):
        return "no time"
    if not printed.get("wrong"):
        return "not checked"
    if printed["wrong"] != "0":
        return "wrong elements"
    return ""


def failed(rows: Rows) -> int:
    """Count the unusable rows. A refusal is no failure."""
    reasons = [row["reason"] for row in rows if row["reason"]]
    return len([reason for reason in reasons if reason.partition(":")[0] != REFUSED])


def checked(printed: Iterable[str], code: int, keys: Row, sizes: Sequence[Any] = ()) -> Rows:
    """Return the rows of a run from its CSV lines and its exit code.

    `keys` are the columns that the caller knows. If `image_size` is among them, the run is a
    training, and else an allreduce. A size that was not printed becomes a failed row.
    """
    kind = "training" if "image_size" in keys else "allreduce"
    rows = []
    for line in csv.DictReader(printed, restval=""):
        fields = {key: text for key, text in line.items() if text}
        rows.append({**keys, **fields, "system": keys["system"], "reason": _reason(line, kind)})

    reason = f"failed with exit code {code}" if code != 0 else "it printed no row"
    printed_sizes = {row.get("bytes") for row in rows}
    for size in sizes:
        if str(size) not in printed_sizes:
            rows.append({**keys, "bytes": size, "reason": reason})
    hides_failure = code != 0 and not failed(rows)
    if not rows or hides_failure:
        rows.append({**keys, "reason": reason})
    return [{key: row.get(key, "") for key in COLUMNS[kind]} for row in rows]


def median_cell(values: Sequence[float]) -> str:
    """Format a table's cell like stats.spread(). Failed runs may have left one value, or none."""
    if not values:
        return "-"
    if len(values) == 1:
        return stats.number(values[0])
    return stats.spread(values)


def _describe_unusable(row: Row) -> str:
    case = ", ".join(f"{row[key]}{unit}" for key, unit in CASE_UNITS.items() if row.get(key))
    return f"- {row['system']}, {case}, round {row['round']}: {row['reason']}\n"


def framed(rows: Rows, tables: str) -> str:
    """Put the versions before a comparison's tables, and its unusable rows after them."""
    versions = dict.fromkeys(row["version"] for row in rows if row["version"])
    rounds = {row["round"] for row in rows if row["round"]}
    text = (
        f"The compared versions are {'; '.join(versions)}. {stats.spread_legend(len(rounds))} "
        f"The systems take turns.\n\n{tables}"
    )
    unusable = dict.fromkeys(_describe_unusable(row) for row in rows if row["reason"])
    if unusable:
        text += "\nMissing from the medians:\n\n" + "".join(unusable)
    return text


class Comparison(Recordable):
    """An experiment whose runs print CSV. It fails at its end if any of them has failed."""

    folder = "peers"

    def __init__(self, arguments: Sequence[str]) -> None:
        super().__init__(arguments)
        self.started = time.strftime("%Y-%m-%dT%H%M%S")
        self.machine = machine.describe()

    def default(self, **values: Any) -> None:
        """Set the options that have no value yet."""
        for key, value in values.items():
            if self.args[key] is None:
                self.args[key] = value

    def install(self, *packages: str, needed: bool = True) -> None:
        """Install the Debian packages that are missing. Fails if `needed` ones cannot be had."""
        missing = [name for name in packages if not self._is_installed(name)]
        if not missing:
            return
        self.note(f"installing {' '.join(missing)}")
        as_root = [] if os.geteuid() == 0 else ["sudo"]
        command = ["apt-get", "install", "--yes", "--no-install-recommends", *missing]
        # sudo may ask for a password.
        script = f"apt-get update; {shlex.join(command)}"
        can_start = all(map(shutil.which, [*as_root, "apt-get"]))
        is_done = can_start and program.run_on_terminal([*as_root, "sh", "-c", script]) == 0
        if needed and not is_done:
            raise Failure(f"packages are missing: as root on Debian, run {shlex.join(command)}")

    def _is_installed(self, package: str) -> bool:
        done = self.attempt("dpkg-query", "--show", "--showformat=${db:Status-Status}", package)
        return done.stdout.startswith("installed")

    def rows_of(self, printed: str, code: int, sizes: Sequence[int] = (), **keys: Any) -> Rows:
        """Return the rows of a run from its output and its exit code. See checked()."""
        if code != 0:
            self.note(f"exit code {code}: see the end of {self.log}")
        load = os.getloadavg()[0]
        keys.update(started=self.started, machine=self.machine, load=f"{load:.2f}")
        return checked(printed.splitlines(), code, keys, sizes)

    def finish(self, rows: Rows) -> None:
        if failed(rows):
            raise Failure(f"{failed(rows)} runs failed or had wrong results: see {self.log}")
