"""Shared parts of the comparisons with other systems. A run that fails becomes a row with a reason, and the others go on."""

from __future__ import annotations

import csv
import os
import subprocess
import time
from typing import Any, Iterable, Sequence

from chorale._places import EXPERIMENTS

from . import machine, stats
from .experiment import Experiment, Failure
from .options import Option
from .tables import Row, Rows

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
# Peers allocate large temporary buffers in every call. With these settings malloc does not fault them in each time.
KEEP_FREED_MEMORY = {
    "MALLOC_MMAP_MAX_": 0,
    "MALLOC_TRIM_THRESHOLD_": 60_000_000_000,
    "MALLOC_TOP_PAD_": 200_000_000,
}
PYTHON = Option("python", None, "Python with torch (default: the first on PATH that has it)")


def reason(row: Row, value: str) -> str:
    """Return why a printed row is unusable, or an empty text."""
    if row.get("refused"):
        return f"refused: {row['refused']}"
    try:
        if not float(row.get(value) or "nan") > 0:
            return "no time"
    except ValueError:
        return "no time"
    return (
        ""
        if value != "time_us" or row.get("wrong") == "0"
        else "wrong elements"
        if row.get("wrong")
        else "not checked"
    )


def failed(rows: Rows) -> int:
    """Count the unusable rows. A refusal is no failure."""
    return sum(bool(row["reason"]) and not row["reason"].startswith("refused") for row in rows)


def checked(printed: Iterable[str], code: int, keys: Row, sizes: Sequence[Any] = ()) -> Rows:
    """Return the rows of a run from its CSV lines and its exit code. A size that it did not print becomes a failed row."""
    kind, value = ("training", "images_per_s") if "image_size" in keys else ("allreduce", "time_us")
    rows = [
        {
            **keys,
            **{key: text for key, text in row.items() if text},
            "system": keys["system"],
            "reason": reason(row, value),
        }
        for row in csv.DictReader(printed, restval="")
    ]
    why = f"failed with exit code {code}" if code else "it printed no row"
    rows += [
        {**keys, "bytes": size, "reason": why}
        for size in sizes
        if str(size) not in {row.get("bytes") for row in rows}
    ]
    if not rows or (code != 0 and not failed(rows)):
        rows.append({**keys, "reason": why})
    return [{key: row.get(key, "") for key in COLUMNS[kind]} for row in rows]


def spread(values: Sequence[float]) -> str:
    return (
        "-" if not values else stats.number(values[0]) if len(values) == 1 else stats.spread(values)
    )


def framed(rows: Rows, tables: str) -> str:
    """Put the versions before a comparison's tables, and its unusable rows after them."""
    versions, rounds = (
        {row[key]: None for row in rows if row[key]} for key in ("version", "round")
    )
    units = {
        "network": "",
        "workers": " workers",
        "bytes": " bytes",
        "image_size": " px",
        "batch": " images",
    }
    missing = {
        f"- {row['system']}, {', '.join(f'{row[key]}{unit}' for key, unit in units.items() if row.get(key))}, "
        f"round {row['round']}: {row['reason']}\n": None
        for row in rows
        if row["reason"]
    }
    return (
        f"{'; '.join(versions)}. Medians of {len(rounds)} round{'s' * (len(rounds) != 1)} (smallest..largest); "
        f"systems alternate.\n\n{tables}"
        + ("\nMissing from the medians:\n\n" + "".join(missing) if missing else "")
    )


class Comparison(Experiment):
    folder = "peers"

    def __init__(self, arguments: Sequence[str]) -> None:
        super().__init__(arguments)
        self.started, self.machine = time.strftime("%Y-%m-%dT%H%M%S"), machine.describe()

    def default(self, **values: Any) -> None:
        """Set the options that have no value yet."""
        self.args.update((key, value) for key, value in values.items() if self.args[key] is None)

    def install(self, *packages: str, needed: bool = True) -> None:
        """Install the Debian packages that are missing. common.sh prints the cause of a failure, and its cure."""
        script = 'me=$1; source "$0"; log=$2; install_packages "${@:3}"'
        words = [
            "bash",
            "-c",
            script,
            str(EXPERIMENTS / "common.sh"),
            self.command.name,
            str(self.log),
            *packages,
        ]
        if packages and subprocess.run(words, check=False).returncode != 0 and needed:
            raise SystemExit(1)

    def rows_of(self, printed: str, code: int, sizes: Sequence[int] = (), **keys: Any) -> Rows:
        if code != 0:
            self.note(f"exit code {code}: see the end of {self.log}")
        keys.update(started=self.started, machine=self.machine, load=f"{os.getloadavg()[0]:.2f}")
        return checked(printed.splitlines(), code, keys, sizes)

    def finish(self, rows: Rows) -> None:
        if failed(rows):
            raise Failure(f"{failed(rows)} runs failed or had wrong results: see {self.log}")
