"""Writes provenance.json, which describes the latest sweep of a folder for the report."""

from __future__ import annotations

import os
import platform
import shlex
from typing import Sequence

from chorale.results import runs
from chorale.results.pending import entry_of

from .. import json_files
from ..command_line.options import whole_command
from ..grid import plan
from ..grid.cells import Cell
from . import cell_rows
from .work import Work


def _system() -> str:
    """Like platform.platform(), which starts a program."""
    library = "".join(platform.libc_ver())
    return f"{platform.system()}-{platform.release()}-{platform.machine()}-with-{library}"


def write(work: Work, planned: Sequence[Cell], argv: Sequence[str]) -> None:
    settings = work.settings
    found = {cell: work.row(cell) for cell in planned}
    remote = [row for cell, row in found.items() if row and settings.on_cluster(cell)]
    pending = [cell for cell, row in found.items() if not row and cell.workers > 1]
    earlier = runs.provenance(os.path.join(settings.folder, "runs.csv")).get("only_in_report", ())
    only_in_report = {*earlier, *plan.only_in_report(settings.options)} - set(settings.specs)
    document = {
        "command": shlex.join(whole_command(argv)),
        "commit": settings.program.commit,
        "program": settings.program.hash,
        "host": settings.host,
        "launcher": settings.cluster.name if settings.cluster else "local",
        "processor": " + ".join(sorted({row["processor"] for row in remote})) or settings.processor,
        "cores": settings.cores or None,
        "system": _system(),
        "threads": int(remote[0]["threads"]) if remote else settings.threads,
        "platform": settings.platform_files[0].fingerprint,
        "profile": settings.profile.fingerprint,
        "table_version": runs.VERSION,  # It says what the specs of the next fields mean.
        "keys": [row["key"] for row in found.values() if row],
        "only_in_report": sorted(only_in_report),
        "written": cell_rows.now(),
        "pending": [entry_of(cell_rows.planned_row(settings, cell)) for cell in pending],
    }
    json_files.store(os.path.join(settings.folder, "provenance.json"), document)
