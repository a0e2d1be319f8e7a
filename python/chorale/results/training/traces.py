"""Reads the training curves of studies and of chorale.simulate, and groups their seeds.

A study's curves.csv has one quantity, in the column `value`. A file of chorale.simulate has a
column for each quantity: `evaluation`, `training_loss`, and log_NAME for chorale.log(NAME=...).
"""

from __future__ import annotations

import math
import os
import re
import shlex
from typing import Dict, List, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._common.text import PLACEHOLDER
from chorale.results import released, spreadsheet
from chorale.results.training import scored_models

POSITION_COLUMNS = ("step", "simulated_s", "bytes_per_worker")
REQUIRED = ("method", "platform", *POSITION_COLUMNS)  # Both kinds of file have these columns.
# A study's curves.csv has these columns.
COLUMNS = (
    *REQUIRED,
    "value",
    "quantity",
    "seed",
    "panel",
    "status",
    "subject",
    "workers",
    "table_version",
    # Version 2 added these.
    "scored_model",
    "legend",
    "resolved_method",  # Version 3 added it.
)
VERSION = 3
CONTROLS_FILE = "control-curves.csv"  # It has the same columns, and lies beside a curves.csv.
NUMERIC_COLUMNS = (*POSITION_COLUMNS, "value", "training_loss", "evaluation", "pass_s")
LOGGED = "log_"  # starts the column of a name of chorale.log()
MODEL_OF = "model_of_"  # starts the column that says to which model such a value belongs
# The tables of version 2 have only a method's typed name, which may be one of these.
FORMER_NAMES = {
    "db": "double-buffered",
    "tracking": "gradient-tracking",
    "async-diloco": "diloco:inner=newest",
}
MOST_POINTS = 50  # A longer curve is averaged over windows of steps.
SEED_OPTION = re.compile(r"(--?[\w-]*seed)[= ]\S+")  # on a script's command line
# An option of a study's script whose value is a placeholder, as in --lr={lr} or --lr {lr}.
UNFILLED_OPTION = re.compile(rf"\s+(--?[\w-]+\s+(?=\{{))?[^\s,]*{PLACEHOLDER.pattern}[^\s,]*")

Row = Dict[str, str]


class Point(NamedTuple):
    step: float
    seconds: float  # simulated
    bytes: float  # sent per worker
    value: float


class Trace(NamedTuple):
    """One training on one platform."""

    source: str  # the file
    panel: str
    quantity: str
    method: str
    settings: tuple[str, ...]  # Traces that differ in these are no seeds of one method.
    seed: str
    status: str
    points: tuple[Point, ...]
    is_control: bool = False
    legend: str = ""  # the method with what a study has tuned; empty if that is unknown
    model: str = ""  # whose model the values describe, in words; empty if the file does not say


class Panel(NamedTuple):
    """One chart of a figure. Only the traces of one panel are compared."""

    name: str  # the column `panel` of a study, or else the platform
    quantity: str


SeedsByLabel = Dict[str, List[Trace]]

# ---- rows ----


def _with_plain_fields(row: Row, line: int, numeric: list[str], mark: str) -> Row:
    """Undo a spreadsheet's spelling of numbers and texts."""
    plain = {}
    for name, text in row.items():
        if text == "NA":  # R writes this into every empty field.
            plain[name] = ""
        elif name not in numeric or text in ("", "nan", "inf", "-inf"):
            plain[name] = spreadsheet.unprotect(text)
        else:
            try:
                plain[name] = spreadsheet.real(text, mark)
            except ValueError as error:
                raise Failure(f"line {line}: {name} is {text[:40]!r}: {error}") from None
    return plain


def _row_of(record: spreadsheet.Record, names: list[str]) -> Row:
    """Name a record's fields. It may end after its position, as spreadsheets drop empty fields."""
    fields = record.fields
    # Both kinds of file have the POSITION_COLUMNS side by side, with `step` first.
    fewest_fields = names.index("step") + len(POSITION_COLUMNS)
    if fields is None or len(fields) < fewest_fields or any(fields[len(names) :]):
        raise Failure(f"line {record.line} does not fit the header: correct or remove it")
    row = dict.fromkeys(names, "")
    row.update(zip(names, fields))
    return row


def _rows_by_line(path: str) -> dict[int, Row]:
    sheet = spreadsheet.parse(spreadsheet.read(path), COLUMNS)
    names = [spreadsheet.column_name(name) for name in sheet.header]
    for name in REQUIRED:
        if name not in names:
            raise Failure(
                f"the column {name} is missing: "
                "pass a study's folder, or the CSV file of chorale.simulate"
            )
    rows = {record.line: _row_of(record, names) for record in sheet.records}
    numeric = [name for name in names if name in NUMERIC_COLUMNS or name.startswith(LOGGED)]
    numbers = (row[name] for row in rows.values() for name in numeric)
    mark = spreadsheet.decimal_mark(numbers, sheet.separator)
    return {line: _with_plain_fields(row, line, numeric, mark) for line, row in rows.items()}


# ---- the quantity ----


def _quantity_of(column: str) -> str:
    return column[len(LOGGED) :] if column.startswith(LOGGED) else column


def _column_of_simulation(rows: Sequence[Row], wanted: str | None) -> str:
    logged = [name for name in rows[0] if name.startswith(LOGGED)]
    candidates = ["evaluation", "training_loss", *logged]
    filled = [name for name in candidates if any(row.get(name) for row in rows)]
    for name in filled:
        if not wanted or spreadsheet.column_name(wanted) in (name, _quantity_of(name)):
            return name
    available = ", ".join(map(_quantity_of, filled)) or "none"
    raise Failure(f"no values of {wanted or 'a loss'}: it has {available}")


def _value_column(rows: Sequence[Row], wanted: str | None) -> str:
    is_study = "value" in rows[0]
    if not is_study:
        return _column_of_simulation(rows, wanted)
    quantity = rows[0].get("quantity")
    if wanted and wanted != quantity:
        raise Failure(f"the study has only {quantity}: run it again with --score={wanted}")
    return "value"


# ---- traces ----


def _script_words(script: str) -> list[str]:
    """Split a script's command line, and hide the values of its seeds."""
    without_seeds = SEED_OPTION.sub(r"\1=...", script)
    if "'" in without_seeds:  # Hiding a seed may have removed one quote of a pair.
        return [without_seeds]
    return shlex.split(without_seeds)


def _settings_of(row: Row) -> tuple[str, ...]:
    """Return what defines a training, apart from its method, its panel and its seed.

    A new column that changes the training belongs here. Otherwise its values are mixed up as one.
    """
    settings = [UNFILLED_OPTION.sub("", row.get("subject", ""))]
    if row.get("workers"):
        settings.append(f"{row['workers']} workers")
    settings += _script_words(row.get("script", ""))
    settings += [f"{name}={row[name]}" for name in ("wire", "inject", "pass_s") if row.get(name)]
    settings.append(_chosen_options(row))
    return tuple(setting for setting in settings if setting)


def _chosen_options(row: Row) -> str:
    """Return the options that the method's name leaves open, and whose defaults have changed."""
    typed, _, _ = row["method"].partition(" --")
    reported = row.get("resolved_method") or row.get("spec") or FORMER_NAMES.get(typed, typed)
    if "resolved_method" in row and not row["resolved_method"]:  # The run has failed.
        return ""
    return released.chosen_options(typed, released.with_former_defaults(reported))


def _empty_trace(row: Row, column: str, path: str) -> Trace:
    """Return the row's trace without points. All rows of one trace give an equal result."""
    return Trace(
        source=path,
        panel=row.get("panel") or row["platform"],
        quantity=row.get("quantity") or _quantity_of(column),
        method=row["method"],
        settings=_settings_of(row),
        # A script's own seed is somewhere on its command line.
        seed=row.get("seed", "") + " " + row.get("script", ""),
        status=row.get("status") or "ok",
        points=(),
        legend=row.get("legend", ""),
    )


def _point_of(row: Row, column: str, line: int) -> Point | None:
    """Return None if the row has no finite value, or is that of the untrained model."""
    if not row[column]:
        return None
    if not all(row[name] for name in POSITION_COLUMNS):
        raise Failure(f"line {line} lacks its step, time or bytes: correct or remove it")
    point = Point(
        step=float(row["step"]),
        seconds=float(row["simulated_s"]),
        bytes=float(row["bytes_per_worker"]),
        value=float(row[column]),
    )
    return point if math.isfinite(point.value) and point.step > 0 else None


def model_of(row: Row, column: str) -> str:
    """Return the model of a row's value, as in scored_models.py."""
    if column.startswith(LOGGED):
        return row.get(MODEL_OF + _quantity_of(column), "")
    fixed = {"evaluation": scored_models.AVERAGE, "training_loss": scored_models.OWN}
    return fixed.get(column) or row.get("scored_model", "")


def _averaged(points: list[Point]) -> tuple[Point, ...]:
    """Reduce a curve to MOST_POINTS windows. Each gives its mean value at its last position."""
    points = sorted(points, key=lambda point: point.step)
    width = max(1, math.ceil(len(points) / MOST_POINTS))
    averaged = []
    for first in range(0, len(points), width):
        window = points[first : first + width]
        mean = sum(point.value for point in window) / len(window)
        averaged.append(window[-1]._replace(value=mean))
    return tuple(averaged)


def _read(path: str, wanted: str | None) -> list[Trace]:
    rows_by_line = _rows_by_line(path)
    rows = list(rows_by_line.values())
    if not rows:
        raise Failure("no rows: run the command again")
    known_versions = ("", *map(str, range(1, VERSION + 1)))
    if any(row.get("table_version", "") not in known_versions for row in rows):
        raise Failure("a newer chorale wrote this file: use that version")
    column = _value_column(rows, wanted)
    points_by_trace: dict[Trace, list[Point]] = {}
    models_by_trace: dict[Trace, dict[float, str]] = {}  # by step
    for line, row in rows_by_line.items():
        trace = _empty_trace(row, column, path)
        points = points_by_trace.setdefault(trace, [])
        models = models_by_trace.setdefault(trace, {})
        point = _point_of(row, column, line)
        if point is not None:
            points.append(point)
            models[point.step] = model_of(row, column)
    found = []
    for trace, points in points_by_trace.items():
        in_order = [model for _, model in sorted(models_by_trace[trace].items())]
        model_words = scored_models.words_for_curve(in_order)
        found.append(trace._replace(points=_averaged(points), model=model_words))
    return found


def _load_file(path: str, wanted: str | None) -> list[Trace]:
    try:
        return _read(path, wanted)
    except (Failure, ValueError) as error:
        raise Failure(f"{path}: {error}") from None


def load(path: str, wanted: str | None = None) -> list[Trace]:
    """Read the quantity `wanted`, or else the file's first. Raises Failure and OSError.

    A study's controls follow its methods. They take the settings of their panel's first method, so
    that a figure describes the methods.
    """
    found = _load_file(path, wanted)
    folder, name = os.path.split(path)
    if name != "curves.csv":
        return found
    controls = os.path.join(folder, CONTROLS_FILE)
    settings = {trace.panel: trace.settings for trace in reversed(found)}
    for trace in _load_file(controls, wanted) if os.path.isfile(controls) else []:
        if trace.panel in settings:
            found.append(
                trace._replace(source=path, settings=settings[trace.panel], is_control=True)
            )
    return found


# ---- seeds ----


def _panel_of(trace: Trace) -> Panel:
    return Panel(trace.panel, trace.quantity)


def _label_of(trace: Trace, traces: Sequence[Trace]) -> str:
    """Name the method, and those of its settings that another file lacks in the same panel."""
    panel = _panel_of(trace)
    peers = [peer for peer in traces if peer.source != trace.source and _panel_of(peer) == panel]
    parts = [trace.legend or trace.method]
    for setting in trace.settings:
        is_default = setting == "wire=f32"
        if not is_default and any(setting not in peer.settings for peer in peers):
            parts.append(setting)
    return ", ".join(parts)


def common_model(traces: Sequence[Trace]) -> str:
    """Return the words for the model that all drawn traces describe, or "" if there is none."""
    models = {trace.model for trace in traces if trace.points}
    return models.pop() if len(models) == 1 else ""


def with_models_in_legends(traces: Sequence[Trace]) -> list[Trace]:
    """Add each method's model to its name, unless the traces of its quantity have a common one."""
    named = []
    for trace in traces:
        alike = [other for other in traces if other.quantity == trace.quantity]
        own = [other for other in alike if other.source == trace.source]
        seeds = [other for other in own if other.method == trace.method]
        # Seeds that differ must still form one line.
        models = dict.fromkeys(other.model for other in seeds if other.model)
        if models and not common_model(alike):
            trace = trace._replace(legend=f"{trace.legend or trace.method} ({' or '.join(models)})")
        named.append(trace)
    return named


def merged(traces: Sequence[Trace]) -> dict[Panel, SeedsByLabel]:
    """Group the traces that differ only in their seed.

    A run that two files share counts once. If its points differ, the second is named by its file.
    """
    panels: dict[Panel, SeedsByLabel] = {}
    for trace in traces:
        seeds_by_label = panels.setdefault(_panel_of(trace), {})
        label = _label_of(trace, traces)
        same_seed = [other for other in seeds_by_label.get(label, ()) if other.seed == trace.seed]
        if same_seed:
            if same_seed[0].points == trace.points:
                continue
            label += f" ({trace.source})"
        seeds_by_label.setdefault(label, []).append(trace)
    return panels
