"""The rows of a study's files runs.csv and curves.csv, those of its controls, and study.json."""

from __future__ import annotations

import json
import os
import pathlib

from chorale.lab.tables import Row, Rows
from chorale.results.training import traces

from .. import report, verdicts
from ..grid import Cell
from ..subjects import Outcome, Run, Sample
from ..tuning import Setting
from .folder import VERSION
from .metrics import final_value, metric_of
from .training import Training

# Versions 2 to 4 added these columns. They come last, also after those of a published study.
LAST_COLUMNS = ("model", "batch", "judged_by", "warnings", "scored_model", "resolved_method")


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


def _purpose(training: Training) -> str:
    if training.cell.control:
        return verdicts.CONTROL_TUNING if training.tuning else verdicts.CONTROL
    return verdicts.TUNING if training.tuning else verdicts.RESULT


def _judged_by(cell: Cell) -> str:
    return verdicts.BASELINE if cell.is_baseline else verdicts.PAIRED


def _setting_text(setting: Setting) -> str:
    return " ".join(
        f"{key}={value}" if isinstance(value, str) else f"{key}={value:g}" for key, value in setting
    )


def run_row(training: Training, run: Run, outcome: Outcome, study_folder: pathlib.Path) -> Row:
    """Return a training's row of runs.csv or controls.csv."""
    cell = training.cell
    metric = metric_of(cell, training.tuning)
    series = scored_series(training, outcome)
    return {
        "method": cell.name,
        "platform": cell.platform,
        "budget_s": cell.budget_s or "",
        "vary": verdicts.vary_text(cell.varied),
        "panel": cell.panel,
        "workers": cell.training_workers,
        "purpose": _purpose(training),
        "seed": training.seed,
        "status": _status(cell, series),
        "score": metric.name,
        "better": "higher" if metric.higher_is_better else "lower",
        "value": series[-1].value if series else "",
        "steps": outcome.steps,
        "simulated_s": round(outcome.seconds, 6) if series else "",
        "bytes_per_worker": round(series[-1].bytes_sent) if series else "",
        "spec": run.spec,
        "bucket": run.bucket,
        "wire": outcome.wire,
        "tuned": _setting_text(training.setting),
        "trials": "" if training.tuning else cell.search.trials,
        "at_edge": _at_edge(training),
        "tuned_by": _tuned_by(cell),
        "subject": cell.subject.title,
        "folder": os.path.relpath(outcome.folder, study_folder),
        "table_version": VERSION,
        "model": cell.subject.model,
        "batch": outcome.summary.get("batch", ""),
        "judged_by": _judged_by(cell),
        "warnings": "\n".join(outcome.warnings),
        "scored_model": series[-1].model if series else "",
        "resolved_method": outcome.resolved_method,
    }


def is_of_control(row: Row) -> bool:
    return row["purpose"] in (verdicts.CONTROL, verdicts.CONTROL_TUNING)


def in_column_order(rows: Rows) -> Rows:
    """Return rows that all have the same columns, with the LAST_COLUMNS at the end."""
    names = dict.fromkeys(name for row in rows for name in row if name not in LAST_COLUMNS)
    return [{name: row.get(name, "") for name in [*names, *LAST_COLUMNS]} for row in rows]


def curve_rows(run: Row, series: list[Sample]) -> Rows:
    """Return the rows of curves.csv for this row of runs.csv. A failed run keeps one empty row."""
    fields = {
        **run,
        "step": "",
        "quantity": run["score"],
        "status": run["status"].partition(":")[0],  # without the reason of a refusal
        "table_version": traces.VERSION,
        "legend": "",  # It depends on the other runs.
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
            "scored_model": sample.model,
        }
        for sample in series
    ]


def as_json(runs: Rows) -> str:
    """Return the text of study.json for the rows of runs.csv and controls.csv."""
    panels = verdicts.panels(runs)
    study = {
        "version": VERSION,
        "rows": [method for panel in panels.values() for method in panel.methods],
        "controls": [control for panel in panels.values() for control in panel.controls],
        "conclusions": {title: report.conclusion(panel) for title, panel in panels.items()},
        "limits": report.limits(runs),
    }
    return json.dumps(study, indent=2) + "\n"
