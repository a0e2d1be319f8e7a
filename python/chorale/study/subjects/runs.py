"""The description of one training, and of its result."""

from __future__ import annotations

import math
import pathlib
import statistics
from typing import Any, Dict, List, Mapping, NamedTuple, Sequence

from chorale.results.training.smoothing import trailing_means

from ..grid import Cell

KeyValues = Dict[str, Any]  # by the key of an option or a placeholder

SMOOTHED_PARTS = 20  # A smoothed series has a sample at the end of each such part of the run.
PARTS_PER_WINDOW = 2

# chorale.simulate's column `wire` has this name if the script's own hook or FSDP2 chose the format.
SCRIPTS_WIRE = "script"


class Run(NamedTuple):
    """One training."""

    cell: Cell
    spec: str  # with the varied and tuned options of the method
    values: KeyValues  # the other varied and tuned keys, and the own options of the cell
    # Planner.run_of() sets these two, and `script_allreduce`.
    bucket: str = ""  # empty if the study has not chosen one
    extra_s: float = 0  # the time per step that `chorale sim train` does not know
    steps: int = 0  # Planner.train() sets them before it passes the run to a subject.
    seed: int = 1
    tuning: bool = False
    threads: int = 1
    script_allreduce: str = ""  # for a script's own calls; empty for the method's algorithm


class Sample(NamedTuple):
    """One point of a curve."""

    step: int  # the number of completed steps
    seconds: float  # simulated
    bytes_sent: float  # per worker
    value: float
    model: str = ""  # the one that has this value, as in results/scored_models.py


Series = List[Sample]


class Outcome(NamedTuple):
    """The result of one training."""

    folder: pathlib.Path
    series: dict[str, Series]  # by name; empty if the training has diverged or has not run
    steps: int = 0
    seconds: float = math.nan  # simulated
    wire: str = ""
    summary: Mapping[str, Any] = {}  # of chorale train
    warnings: Sequence[str] = ()
    resolved_method: str = ""  # as the run has reported it; empty if it has not


def smoothed(series: Series) -> Series:
    """Return means over a tenth of the run each, in place of the values of single batches."""
    if not series:
        return []
    width = math.ceil(len(series) * PARTS_PER_WINDOW / SMOOTHED_PARTS)
    parts = range(PARTS_PER_WINDOW, SMOOTHED_PARTS + 1)
    ends = [math.ceil(len(series) * part / SMOOTHED_PARTS) for part in parts]
    values = [sample.value for sample in series]
    # statistics.mean() rounds only once. Another mean would change the last digits in runs.csv.
    means = trailing_means(values, dict.fromkeys(ends, width), statistics.mean)
    return [series[end - 1]._replace(value=mean) for end, mean in means.items()]
