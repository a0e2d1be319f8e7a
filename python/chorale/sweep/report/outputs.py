"""Turns a sweep's runs.csv into its figures, its report, its full ranking and its summary.

`settings` is always a Settings.
"""

from __future__ import annotations

import contextlib
import os
import sys
from typing import Any, Callable

from chorale._common import outputs
from chorale._common.errors import Failure
from chorale.plots import bandwidth_figure, efficiency, report, scaling
from chorale.results import bandwidths, networks, pending, runs
from chorale.results.text import ranking, summary

from ..running import log
from ..store import rows

TABLE = "runs.csv"
RANKING = "ranking.txt"
SCALING = "scaling.png"
BANDWIDTH = "by-bandwidth.png"
EFFICIENCY = "efficiency.png"
REPORT = "report.html"
# A sweep writes these too. It only adds to the folder `inputs`, and never deletes from it.
JSON_FILES = ("provenance.json", "commands.json", "connections.json", "data.json")
OTHER_NAMES = (*JSON_FILES, "progress.log", "cells", "jobs")


def check_folder(folder: str) -> None:
    """Raise Failure if the folder is no sweep's, and has a name that a sweep needs."""
    table = os.path.join(folder, TABLE)
    data, _ = rows.read(table)
    is_of_sweep = bool(data.strip()) or "keys" in runs.provenance(table)
    if not is_of_sweep:
        names = (RANKING, SCALING, BANDWIDTH, EFFICIENCY, REPORT, *OTHER_NAMES)
        outputs.check_folder(folder, names, "a sweep")


def _make(settings: Any, name: str, write_file: Callable[[str, str], None]) -> bool:
    """Make one file of the folder from the table. Report a failure, and return False for it."""
    path = os.path.join(settings.folder, name)
    try:
        outputs.make_room(path)
        write_file(os.path.join(settings.folder, TABLE), path)
    except (Failure, OSError) as error:
        log(f"{name}: {error}")
        return False
    return True


def _networks(folder: str) -> list[networks.Network]:
    try:
        return networks.group(networks.rows_of(os.path.join(folder, TABLE)))
    except Failure:  # efficiency.py reports a table that it cannot read.
        return []


def draw_figures(settings: Any) -> dict[str, bool]:
    """Return for each figure's file whether it was made."""
    found = _networks(settings.folder)
    figures = {}
    if any(network.has_curves for network in found):
        figures[SCALING] = scaling.write_file
    if bandwidths.series_of(found):
        figures[BANDWIDTH] = bandwidth_figure.write_file
    figures[EFFICIENCY] = efficiency.write_file
    for outdated in {SCALING, BANDWIDTH} - figures.keys():
        outputs.make_room(os.path.join(settings.folder, outdated))  # of an earlier sweep
    return {name: _make(settings, name, write_file) for name, write_file in figures.items()}


def _rank(folder: str) -> bool:
    """Print the summary, and write the full ranking. Return False if the table is unusable."""
    table = os.path.join(folder, TABLE)
    try:
        stored = networks.rows_of(table)
    except Failure as error:
        log(str(error))
        return False
    found = networks.group(stored)
    awaited = pending.of_table(table, stored)
    full_text = ranking.text(found, awaited)
    outputs.write(os.path.join(folder, RANKING), full_text.encode("utf-8", "replace"))
    encoding = sys.stdout.encoding or "utf-8"
    text = ranking.encodable(summary.text(found, awaited), encoding)
    # A reader that has gone, such as head, does not fail the sweep.
    with contextlib.suppress(OSError), open(sys.stdout.fileno(), "wb", closefd=False) as stdout:
        stdout.write(text.encode(encoding))
    return True


def write_all(settings: Any) -> bool:
    """Write all files, print the summary, and return True if nothing is missing."""
    made = draw_figures(settings)
    made[REPORT] = _make(settings, REPORT, report.write_file)  # It embeds the figures.
    made[RANKING] = _rank(settings.folder)
    for name, exists in made.items():
        if not exists:
            log(f"{name} could not be made; {os.path.join(settings.folder, TABLE)} is intact")
    names = [TABLE, *(name for name, exists in made.items() if exists)]
    log(f"results in {os.path.relpath(settings.folder)}: {', '.join(names)}")
    return all(made.values())
