"""Simulates a cell again on a slower and on a faster network.

An error in a platform affects all algorithms alike. chorale/results/places.py therefore compares
rivals at each end of that error, instead of giving each an interval of its own.
"""

from __future__ import annotations

import dataclasses
import os
from typing import NamedTuple

from chorale._common import outputs
from chorale._common.errors import Failure

from ..command_line import values
from ..grid import commands
from ..grid.cells import BASELINE_SPEC, Cell
from ..grid.settings import Settings


class Ends(NamedTuple):
    error: float | None = None  # relative
    slower_ms: float | None = None  # the step time
    faster_ms: float | None = None
    failure: str = ""  # why the simulator gave no step times


def _error_of(settings: Settings, cell: Cell) -> float:
    return float(settings.forms.query(commands.sim_words(settings, cell))["trust"]["error"])


def _step_ms(settings: Settings, cell: Cell, factor: float) -> float:
    """The cell keeps the schedule that was chosen for the platform as it is."""
    original = settings.platform_files[cell.platform].path
    scaled = f"{original}.times-{factor:.6g}"
    if not os.path.exists(scaled):  # Two threads may both write it, because that is atomic.
        outputs.replace(scaled, settings.links[cell.platform].scaled_text(factor).encode())
    changes = {"platform": scaled}
    if settings.options["intra-rate"]:
        changes["intra-rate"] = values.in_gigabytes(settings.options["intra-rate"] / factor)
    return float(settings.forms.query(commands.sim_words(settings, cell, changes))["step_ms"])


def ends_of(settings: Settings, cell: Cell) -> Ends:
    """The error is that of chorale's schedules on the cell's nodes, unless its own is larger."""
    if not settings.needs_ends(cell):
        return Ends()
    error = _error_of(settings, cell)
    try:
        control = dataclasses.replace(cell, spec=BASELINE_SPEC, own=())
        error = max(error, _error_of(settings, control))
        slower_ms = _step_ms(settings, cell, 1 + error)
        faster_ms = _step_ms(settings, cell, 1 / (1 + error))
    except Failure as failure:  # The cell's own result is worth keeping without them.
        return Ends(error, failure=str(failure))
    return Ends(error, slower_ms, faster_ms)
