"""Turns a sweep's runs.csv into its summary, its figure, its report and its verdicts."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from typing import Callable

from chorale._common import outputs
from chorale._common.errors import Failure, Interrupted
from chorale._common.text import plural
from chorale.plots import panels, report
from chorale.results import networks, peers, pending, runs, verdict
from chorale.results.text import ranking, summary

from ..running import log
from ..store import rows

TABLE = "runs.csv"
RANKING = "ranking.txt"
REPORT = "report.html"
FIGURE = "efficiency.png"
VERDICT = "verdict.json"
# A sweep writes these too. It only adds to the folder `inputs`, and never deletes from it.
JSON_FILES = ("provenance.json", "commands.json", "connections.json", "data.json")
OTHER_NAMES = (*JSON_FILES, "progress.log", "cells", "jobs")


def check_folder(folder: str) -> None:
    """Raise Failure if the folder is no sweep's, and has a name that a sweep needs."""
    table = os.path.join(folder, TABLE)
    data, _ = rows.read(table)
    is_of_sweep = bool(data.strip()) or "keys" in runs.provenance(table)
    if not is_of_sweep:
        outputs.check_folder(folder, (RANKING, FIGURE, REPORT, VERDICT, *OTHER_NAMES), "a sweep")


def _print(text: str) -> None:
    encoding = sys.stdout.encoding or "utf-8"
    # A reader that has gone, such as head, does not fail the sweep.
    with contextlib.suppress(OSError), open(sys.stdout.fileno(), "wb", closefd=False) as stdout:
        stdout.write(ranking.encodable(text, encoding).encode(encoding))


class Outputs:
    """The files that follow from the present rows of a folder. Raises Failure if it has none."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._table = os.path.join(folder, TABLE)
        self._rows = networks.rows_of(self._table)
        self._notes = runs.provenance(self._table)
        self._found = networks.group(self._rows, latest_keys=self._notes.get("keys", ()))
        self._pending = pending.of_table(self._table, self._rows)
        self._featured = networks.featured(self._found, self._notes)
        self._featured_pending = networks.featured(self._pending, self._notes)
        self._figure: bytes | None = None
        self.made: list[str] = []
        self.has_failed = False

    def _make(self, name: str, content: Callable[[], bytes]) -> None:
        """No fault in a figure may stop a sweep, which may still have hours to run."""
        try:
            path = outputs.make_room(os.path.join(self._folder, name))
            outputs.write(path, content())
        except Interrupted:
            raise
        except Exception as error:
            self.has_failed = True
            log(f"{name} could not be made, but {self._table} is intact: {error}")
        else:
            self.made.append(name)

    def _draw(self) -> bytes:
        self._figure = panels.png(panels.Choice(self._featured), [self._notes])
        return outputs.stamped(self._figure)

    def _report(self) -> bytes:
        steps = panels.Choice(self._found, kind=panels.STEPS)
        steps_png = panels.png(steps, [self._notes]) if self._figure else None
        return report.file_of(self._rows, self._table, self._figure, steps_png)

    def _ranking(self) -> bytes:
        return ranking.text(self._found, self._pending).encode("utf-8", "replace")

    def _verdict(self) -> bytes:
        return (json.dumps(verdict.document(self._found, self._pending), indent=2) + "\n").encode()

    def _is_default_sweep(self) -> bool:
        has_peers = any(network.mode == peers.MODE for network in self._featured)
        return has_peers and bool(self._notes.get("only_in_report"))

    def print_results(self, are_simulated: bool, first: int = 0, end: int | None = None) -> int:
        """Print this range of the tables and their verdicts. Return the next part's index."""
        shown = [each for each in self._featured if (each.mode == "simulated") == are_simulated]
        if self._is_default_sweep() and not are_simulated:  # The report has these tables.
            for network in sorted(shown, key=lambda each: each.mode != peers.MODE):
                _print(summary.briefly(network, self._found, self._pending))
            return 0
        further = len(self._notes.get("only_in_report", ()))
        about_report = f" ({REPORT} has {plural(further, 'more algorithm')})" if further else ""
        remark = about_report if are_simulated else " (±: 95 % CI)"
        parts = summary.results(shown, self._found, self._pending, remark)[:end]
        _print("".join(parts[first:]))
        return len(parts)

    def print_notes(self) -> None:
        _print(summary.notes(self._featured, self._featured_pending))

    def write_figure(self) -> None:
        self._make(FIGURE, self._draw)

    def write_files(self) -> None:
        self.write_figure()
        self._make(REPORT, self._report)
        self._make(RANKING, self._ranking)
        self._make(VERDICT, self._verdict)


class Reporter:
    """Shows one sweep's results. The simulated ones need not wait for the real runs."""

    def __init__(self, folder: str, is_silent: bool = False) -> None:
        self._folder = folder
        self.is_silent = is_silent  # Another workload follows, and reports on this one too.
        self._printed = 0  # parts of the simulated results

    def show_simulations(self, only_table: bool) -> None:
        """Print and draw the rows so far, of which there must be some."""
        if self.is_silent:
            return
        files = Outputs(self._folder)
        end = 1 if only_table else None
        self._printed = files.print_results(are_simulated=True, first=self._printed, end=end)
        if not only_table:
            files.write_figure()

    def finish(self) -> bool:
        """Print the rest, write all files, and return True if nothing is missing."""
        if self.is_silent:
            return True
        try:
            files = Outputs(self._folder)
        except Failure as error:
            log(str(error))
            return False
        files.print_results(are_simulated=True, first=self._printed)
        files.print_results(are_simulated=False)
        files.print_notes()
        files.write_files()
        log(f"results in {os.path.relpath(self._folder)}: {', '.join([TABLE, *files.made])}")
        return not files.has_failed
