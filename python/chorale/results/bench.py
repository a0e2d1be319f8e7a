"""Reads the JSON or CSV of `chorale bench`, and the JSON of `chorale sim allreduce`."""

from __future__ import annotations

import collections
import json
import math
from typing import Dict, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale.results import spreadsheet

Record = Dict[str, str]

REQUIRED = ("allreduce", "workers", "bytes", "time_us")
NUMBERS = ("workers", "bytes", "time_us", "ci95_us", "predicted_us", "repeats", "wrong")
# Points that differ in one of these get curves of their own. If a field that changes the time is
# missing here, its values are told apart only as files or as "run 2".
SETTINGS = (
    "mode",
    "platform",
    "transport",
    "device",
    "dtype",
    "op",
    "wire",
    "inject",
    "memory",
    "input",
    "calls",  # derived from the field in_place
)
# A label shows only the values of these settings, because they explain themselves.
UNNAMED_SETTINGS = ("mode", "file", "calls", "dtype", "op", "device")
IN_PLACE = "in place"
OUT_OF_PLACE = "out of place"
HEAD_CHARACTERS = 1 << 16  # Only so much of a file is searched for JSON that follows other text.


class Point(NamedTuple):
    """One measurement. Times are in microseconds, and unknown numbers are nan."""

    spec: str
    settings: dict[str, str]  # SETTINGS, and `file`
    refused: str  # the reason, if the algorithm did not run
    workers: float
    bytes: float
    time: float
    error: float  # half-width of the time's 95 % interval
    predicted: float
    repeats: float
    wrong: float  # the count of wrong elements

    def bandwidth(self, time: float) -> float:
        """Return the bus bandwidth of nccl-tests in GB/s, if the call took `time`."""
        if time > 0:
            return self.bytes / time / 1e3 * 2 * (self.workers - 1) / self.workers
        return math.nan


# ---- reading ----


def _json_records(text: str) -> list[Record]:
    document = json.loads(text)
    rows = document.get("rows", [document])  # A single result is a row itself.
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise ValueError("it has no list of rows")
    records = []
    for row in rows:
        records.append({name: "" if value is None else str(value) for name, value in row.items()})
    return records


def _csv_records(data: bytes) -> list[Record]:
    sheet = spreadsheet.parse(data, (*REQUIRED, *SETTINGS))
    names = [spreadsheet.column_name(name) for name in sheet.header]
    records = []
    for row in sheet.records:
        if row.fields is None or len(row.fields) != len(names):
            raise ValueError(f"line {row.line} does not have the header's {len(names)} fields")
        records.append(dict(zip(names, map(spreadsheet.unprotect, row.fields))))
    times = (record.get("time_us", "") for record in records)
    mark = spreadsheet.decimal_mark(times, sheet.separator)
    for record in records:
        for name in NUMBERS:
            if record.get(name):
                record[name] = spreadsheet.real(record[name], mark)
    return records


def _records(data: bytes) -> list[Record]:
    """Return the rows of a JSON or CSV file as text. Raises ValueError or Failure."""
    text = spreadsheet.text_of(data).lstrip()
    if text.startswith("{"):
        return _json_records(text)
    if any(line.rstrip() == "{" for line in text[:HEAD_CHARACTERS].splitlines()):
        raise ValueError("line 1 is not part of the JSON below it")
    return _csv_records(data)


def _numbers_of(record: Record) -> dict[str, float]:
    numbers = {name: float(record.get(name) or "nan") for name in NUMBERS}
    has_workers_and_size = numbers["workers"] >= 1 and numbers["bytes"] >= 0
    has_impossible_number = any(math.isinf(value) or value < 0 for value in numbers.values())
    if has_impossible_number or not has_workers_and_size:
        spec = record["allreduce"][:40]
        raise ValueError(f"a row of {spec!r} has a negative, infinite or missing number")
    return numbers


def _settings_of(record: Record, path: str) -> dict[str, str]:
    settings = {name: record.get(name, "") for name in SETTINGS}
    in_place = record.get("in_place", "").lower()
    settings["calls"] = {"true": IN_PLACE, "false": OUT_OF_PLACE}.get(in_place, "")
    settings["mode"] = record.get("mode", "measured")  # Only a simulation names its mode.
    settings["file"] = path
    return settings


def _point_of(record: Record, path: str) -> Point:
    for name in REQUIRED:
        if name not in record:
            raise ValueError(f"a row has no {name}")
    numbers = _numbers_of(record)
    return Point(
        spec=record["allreduce"],
        settings=_settings_of(record, path),
        refused=record.get("refused", ""),
        workers=numbers["workers"],
        bytes=numbers["bytes"],
        time=numbers["time_us"],
        error=numbers["ci95_us"],
        predicted=numbers["predicted_us"],
        repeats=numbers["repeats"],
        wrong=numbers["wrong"],
    )


def _preferring_out_of_place(points: list[Point]) -> list[Point]:
    """Where both kinds of call were timed, keep those out of place, as bench's own summary does."""
    timed_out_of_place = {
        (point.spec, point.workers)
        for point in points
        if point.settings["calls"] == OUT_OF_PLACE and point.time > 0
    }

    def is_superseded(point: Point) -> bool:
        is_in_place = point.settings["calls"] == IN_PLACE
        return is_in_place and (point.spec, point.workers) in timed_out_of_place

    return [point for point in points if not is_superseded(point)]


def load(path: str) -> list[Point]:
    """Read a result. Raises Failure and OSError."""
    try:
        points = [_point_of(record, path) for record in _records(spreadsheet.read(path))]
    except (ValueError, RecursionError, Failure) as error:
        raise Failure(
            f"{path}: {error}: pass the output of chorale bench --json or --format=csv"
        ) from None
    return _preferring_out_of_place(points)


# ---- labels ----


def _described(point: Point, names: Sequence[str]) -> list[str]:
    """Return a phrase such as "transport tcp" for each of these settings that has a value."""
    phrases = []
    for name in names:
        value = point.settings[name]
        if value:
            phrases.append(value if name in UNNAMED_SETTINGS else f"{name} {value}")
    return phrases


def _values_of(points: Sequence[Point], name: str) -> set[str]:
    return {point.settings[name] for point in points}


def common_settings(points: Sequence[Point]) -> list[str]:
    """Return a phrase for each setting in which all points agree."""
    names = [name for name in SETTINGS if len(_values_of(points, name)) == 1]
    return _described(points[0], names)


def _distinguishing_settings(points: Sequence[Point]) -> list[str]:
    """Return the settings that differ, and `file` if they do not tell the files apart."""
    # An empty setting is unknown, and no difference. But an empty `inject` means no injection.
    names = [name for name in SETTINGS if len(_values_of(points, name) - {""}) > 1]
    if "inject" not in names and len(_values_of(points, "inject")) > 1:
        names.append("inject")
    files_by_measurement: dict[tuple[object, ...], set[str]] = {}
    for point in points:
        measurement = (point.spec, point.workers, point.bytes, *_described(point, names))
        files_by_measurement.setdefault(measurement, set()).add(point.settings["file"])
    if any(len(files) > 1 for files in files_by_measurement.values()):
        names.append("file")
    return names


def curves_of(points: Sequence[Point]) -> dict[str, list[Point]]:
    """Split points into labelled curves. A measurement that a file repeats starts a "run 2"."""
    names = _distinguishing_settings(points)
    curves: dict[str, list[Point]] = {}
    occurrences: collections.Counter[tuple[str, float, float]] = collections.Counter()
    for point in points:
        label = ", ".join([point.spec, *_described(point, names)])
        measurement = (label, point.workers, point.bytes)
        occurrences[measurement] += 1
        if occurrences[measurement] > 1:
            label += f", run {occurrences[measurement]}"
        curves.setdefault(label, []).append(point)
    return curves
