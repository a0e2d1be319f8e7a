"""The rows of a study's files runs.csv and curves.csv, and the text of study.json."""

from __future__ import annotations

import json
import os
import pathlib

from chorale.results import traces

from .. import verdicts
from ..grid import Cell
from ..subjects import Outcome, Sample
from ..tables import Row, Rows
from .keys import run_of
from .metrics import final_value, metric_of
from .training import Training

VERSION = 1  # of runs.csv and study.json


def scored_series(training: Training, outcome: Outcome) -> list[Sample]:
    """Return the series of a training's metric. It is empty after a refusal or a divergence."""
    cell = training.cell
    diverged = final_value(cell, outcome, training.tuning) is None
    if diverged or cell.refused:
        return []
    return outcome.series[metric_of(cell, training.tuning).name]


def _status(cell: Cell, series: list[Sample]) -> str:
    if cell.refused:
        return f"{verdicts.REFUSED}: {cell.refused}"
    return verdicts.OK if series else verdicts.DIVERGED


def _at_edge(training: Training) -> str:
    """Say whether the tuning of a reported run has ended at the edge of its grid."""
    search = training.cell.search
    if training.tuning or search.trials == 0:
        return ""
    return "yes" if search.beyond_edge() else "no"


def _tuned_by(cell: Cell) -> str:
    if cell.search.trials == 0:
        return ""
    name = metric_of(cell, tuning=True).name
    if name == "training_loss":
        return name
    return f"{name} on {cell.subject.tuned_on}"


def run_row(training: Training, outcome: Outcome, study_folder: pathlib.Path) -> Row:
    """Return a training's row of runs.csv."""
    cell = training.cell
    metric = metric_of(cell, training.tuning)
    series = scored_series(training, outcome)
    return {
        "method": cell.name,
        "platform": cell.platform,
        "budget_s": cell.budget_s or "",
        # verdicts.py takes this text apart again.
        "vary": "; ".join(f"{key}={text}" for key, text in cell.varied.items()),
        "panel": cell.panel,
        "workers": cell.workers,
        "purpose": "tuning" if training.tuning else "result",
        "seed": training.seed,
        "status": _status(cell, series),
        "score": metric.name,
        "better": "higher" if metric.higher_is_better else "lower",
        "value": series[-1].value if series else "",
        "steps": outcome.steps,
        "simulated_s": round(outcome.seconds, 6) if series else "",
        "bytes_per_worker": round(series[-1].bytes_sent) if series else "",
        "spec": run_of(cell, training.setting).spec,
        "bucket": cell.bucket,
        "wire": outcome.wire,
        "tuned": " ".join(f"{key}={value:g}" for key, value in training.setting),
        "trials": "" if training.tuning else cell.search.trials,
        "at_edge": _at_edge(training),
        "tuned_by": _tuned_by(cell),
        "subject": cell.subject.title,
        "folder": os.path.relpath(outcome.folder, study_folder),
        "table_version": VERSION,
    }


def curve_rows(run: Row, series: list[Sample]) -> Rows:
    """Return the rows of curves.csv for this row of runs.csv. A failed run keeps one empty row."""
    fields = {
        **run,
        "step": "",
        "quantity": run["score"],
        "status": run["status"].partition(":")[0],  # without the reason of a refusal
        "table_version": traces.VERSION,
    }
    empty = {column: fields[column] for column in traces.COLUMNS}
    if not series:
        return [empty]
    return [
        {
            **empty,
            "step": sample.step,
            "simulated_s": sample.seconds,
            "bytes_per_worker": sample.bytes_sent,
            "value": sample.value,
        }
        for sample in series
    ]


def as_json(runs: Rows) -> str:
    """Return the text of study.json for the rows of runs.csv."""
    summaries = []
    conclusions = {}
    for title, panel in verdicts.panels(runs).items():
        summaries += panel
        conclusions[title] = verdicts.conclusion(panel)
    study = {"version": VERSION, "rows": summaries, "conclusions": conclusions}
    return json.dumps(study, indent=2) + "\n"
