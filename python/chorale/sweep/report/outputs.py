"""Turns a sweep's runs.csv into its figures, its report, its full ranking and its summary."""

from __future__ import annotations

import contextlib
import functools
import os
import sys
from typing import Callable

from chorale._common import outputs
from chorale._common.errors import Failure, Interrupted
from chorale.plots import report, sweep_figures
from chorale.plots.sweep_figures import DETAILS, OVERVIEWS
from chorale.results import networks, pending, runs
from chorale.results.cells import Row
from chorale.results.text import ranking, summary

from ..running import log
from ..store import rows

TABLE = "runs.csv"
RANKING = "ranking.txt"
REPORT = "report.html"
FIGURES = (*(figure.file for figure in OVERVIEWS), DETAILS)
# A sweep writes these too. It only adds to the folder `inputs`, and never deletes from it.
JSON_FILES = ("provenance.json", "commands.json", "connections.json", "data.json")
OTHER_NAMES = (*JSON_FILES, "progress.log", "cells", "jobs")


def check_folder(folder: str) -> None:
    """Raise Failure if the folder is no sweep's, and has a name that a sweep needs."""
    table = os.path.join(folder, TABLE)
    data, _ = rows.read(table)
    is_of_sweep = bool(data.strip()) or "keys" in runs.provenance(table)
    if not is_of_sweep:
        outputs.check_folder(folder, (RANKING, *FIGURES, REPORT, *OTHER_NAMES), "a sweep")


class Outputs:
    """The files that follow from the present rows of a folder. Raises Failure if it has none."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._table = os.path.join(folder, TABLE)
        self._rows: list[Row] = networks.rows_of(self._table)
        self._found = networks.group(self._rows, folder)
        self._figures: dict[str, bytes] = {}  # by the file's name
        self.made: list[str] = []
        self.has_failed = False

    def _make(self, name: str, write: Callable[[str], None]) -> None:
        """No fault in a figure may stop a sweep, which may still have hours to run."""
        path = os.path.join(self._folder, name)
        try:
            write(path)
        except Interrupted:
            raise
        except Exception as error:
            self.has_failed = True
            log(f"{name} could not be made, but {self._table} is intact: {error}")
        else:
            self.made.append(name)

    def _write_figure(self, draw: Callable[[], bytes], path: str) -> None:
        png = draw()
        outputs.write(path, outputs.stamped(png))
        self._figures[os.path.basename(path)] = png

    def draw_figures(self) -> None:
        for name in FIGURES:  # One of an earlier sweep may not apply to this one.
            outputs.make_room(os.path.join(self._folder, name))
        drawers = {
            figure.file: functools.partial(sweep_figures.overview, figure, self._found)
            for figure in OVERVIEWS
            if figure.applies(self._found)
        }
        drawers[DETAILS] = functools.partial(sweep_figures.details, self._table, self._found)
        for name, draw in drawers.items():
            self._make(name, functools.partial(self._write_figure, draw))

    def _write_report(self, path: str) -> None:
        drawn = [figure for figure in OVERVIEWS if figure.file in self._figures]
        overviews = {figure.description: self._figures[figure.file] for figure in drawn}
        report.write(self._rows, self._table, self._figures.get(DETAILS), path, overviews)

    def rank(self) -> None:
        """Write the full ranking, and print the summary."""
        awaited = pending.of_table(self._table, self._rows)
        full_text = ranking.text(self._found, awaited).encode("utf-8", "replace")
        self._make(RANKING, lambda path: outputs.write(path, full_text))
        encoding = sys.stdout.encoding or "utf-8"
        text = ranking.encodable(summary.text(self._found, awaited), encoding)
        # A reader that has gone, such as head, does not fail the sweep.
        with contextlib.suppress(OSError), open(sys.stdout.fileno(), "wb", closefd=False) as stdout:
            stdout.write(text.encode(encoding))

    def write_all(self) -> None:
        self.draw_figures()
        self._make(REPORT, self._write_report)
        self.rank()


def draw_figures(folder: str) -> None:
    """Draw the rows so far, of which there must be some."""
    files = Outputs(folder)
    files.draw_figures()
    if files.made:
        log(f"the figures so far are in {os.path.relpath(folder)}: {', '.join(files.made)}")


def write_all(folder: str) -> bool:
    """Write all files, print the summary, and return True if nothing is missing."""
    try:
        files = Outputs(folder)
    except Failure as error:
        log(str(error))
        return False
    files.write_all()
    log(f"results in {os.path.relpath(folder)}: {', '.join([TABLE, *files.made])}")
    return not files.has_failed
