"""The files in a study's folder, and the version that has written them."""

from __future__ import annotations

import json
import pathlib

from chorale._common import outputs
from chorale._common.errors import WRONG_USAGE, Failure
from chorale.results import spreadsheet
from chorale.results.runs import RELEASE, json_object
from chorale.results.training import traces

from ..subjects.store import PLANS, PROBES, RUNS

VERSION = 4  # of runs.csv, controls.csv, study.json and the finished runs

# A study writes these files beside those of every experiment.
COMMANDS_FILE = "commands.txt"
CONTROLS_FILE = "controls.csv"
CURVES_FILE = "curves.csv"
FIGURE_FILE = "study.png"
JSON_FILE = "study.json"
VERSION_FILE = "version.json"  # Unlike the tables, it exists from the start.

# The newest version of each file that this code may replace.
_NEWEST = {
    VERSION_FILE: VERSION,
    JSON_FILE: VERSION,
    "runs.csv": VERSION,
    CONTROLS_FILE: VERSION,
    CURVES_FILE: traces.VERSION,
    traces.CONTROLS_FILE: traces.VERSION,
}


def _versions_in_table(path: pathlib.Path) -> list[float]:
    """A spreadsheet may have saved the table."""
    sheet = spreadsheet.parse(spreadsheet.read(str(path)), traces.COLUMNS)
    at = [spreadsheet.column_name(name) for name in sheet.header].index("table_version")
    lines = [record.fields or [] for record in sheet.records]
    cells = {fields[at] for fields in lines if len(fields) > at}
    return [float(cell) for cell in cells if cell.isdecimal()]


def _version_of(path: pathlib.Path) -> float:
    """Return 0 for a file that is missing or damaged, because the study can write it again."""
    try:
        if path.suffix == ".json":
            return float(json.loads(path.read_bytes())["version"])
        return max(_versions_in_table(path), default=0)
    except (FileNotFoundError, Failure, ValueError, KeyError, TypeError):
        return 0


def refuse_newer(folder: pathlib.Path) -> None:
    """Raise Failure if a later release has written into the folder."""
    for name, newest in _NEWEST.items():
        if _version_of(folder / name) > newest:
            raise Failure(
                f"{folder / name}: a newer chorale wrote this file: "
                "use that version, or another --out",
                WRONG_USAGE,
            )


def holds_study(folder: pathlib.Path) -> bool:
    """Every release has listed its command first, and then marked the folder or run a probe."""
    has_begun = any((folder / name).exists() for name in (VERSION_FILE, PROBES))
    return has_begun and (folder / COMMANDS_FILE).exists()


def refuse_foreign(folder: pathlib.Path) -> None:
    """Raise Failure if the folder is no study's, and has a name that a study needs."""
    if not holds_study(folder):
        names = (*_NEWEST, "table.md", FIGURE_FILE, COMMANDS_FILE, RUNS, PROBES, PLANS)
        outputs.check_folder(folder, names, "a study")


def mark(folder: pathlib.Path) -> None:
    """Note this version and release, so that a study without tables has them too."""
    text = json.dumps({"version": VERSION, "release": RELEASE})
    outputs.write(folder / VERSION_FILE, text + "\n")


def is_of_earlier_release(folder: pathlib.Path) -> bool:
    """True until mark() has noted today's release in the folder of such a study."""
    noted = json_object(folder / VERSION_FILE)
    return holds_study(folder) and noted.get("release") != RELEASE


def keep_tables(folder: pathlib.Path) -> None:
    """Have the present tables renamed instead of replaced, because no run of today gives them."""
    (folder / outputs.LEDGER).unlink(missing_ok=True)
