"""A cell is one algorithm at one worker count in one mode. It becomes one row of runs.csv.

A Cell says where it stands in its sweep, and its Description says all that decides its result.
describe.py derives the second from the first.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, Tuple

from chorale._common.emulated import Link, link_name
from chorale.results.runs import stored_text

from ..command_line.modes import NO_LINK, Mode
from ..command_line.scopes import Scope

Row = Dict[str, str]  # a row of runs.csv, by column
OwnOptions = Tuple[Tuple[str, str], ...]  # the names and texts of an entry's settings, sorted
BASELINE_SPEC = "none"


@dataclass(frozen=True)
class Cell:
    """A new field must reach the key in describe.py, and `baseline` if it affects one worker.

    A cluster's jobs store cells as job.CellName, which job_plan.py converts field by field.
    """

    mode: Mode
    spec: str  # canonical
    workers: int
    link: Link = NO_LINK  # of the emulated hosts
    platform: int = 0  # if the mode is on a platform: an index of Settings.platforms
    own: OwnOptions = ()  # These replace the sweep's values.

    @property
    def name(self) -> str:
        return " ".join([self.spec, *(f"--{name}={text}" for name, text in self.own)])

    @property
    def link_name(self) -> str:
        return link_name(self.link) if self.link else ""

    @property
    def baseline(self) -> Cell:
        """The cell of one worker against which this one's efficiency is computed.

        One worker uses no network, so all platforms share it. plan.py puts it before its cells, and
        each row names its key in the column `baseline`.
        """
        return Cell(self.mode, BASELINE_SPEC, 1, self.link)


@dataclass
class Description:
    """The three dictionaries map names without dashes to texts."""

    cell: Cell
    identity: str  # the spec, with a checksum of the files that it names
    kind: str  # `schedule`, `method` or `external`
    scopes: set[Scope]
    parts: dict[str, str]  # of the key
    train: dict[str, str]  # options of `chorale train`
    sim: dict[str, str]  # options of `chorale sim train`, which also predicts real cells

    @property
    def key(self) -> str:
        """The text by which a later sweep finds the cell's row."""
        parts = [f"{name}={text}" for name, text in self.parts.items()]
        return stored_text(" ".join([self.identity, self.cell.mode.name, *parts]))
