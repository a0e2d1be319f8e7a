"""Recognises the kind of a stored result: a sweep, a study, a benchmark, a training or a timeline.

A folder is recognised by the names of its files, and a file by the names of its columns or fields.
"""

from __future__ import annotations

import os
from typing import NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._common.text import decode
from chorale.results import spreadsheet

CURE = (
    "pass a sweep, a study, the CSV of chorale.simulate, the JSON or CSV of chorale bench, "
    "or a folder of chorale train or of --trace"
)
HEAD_BYTES = 1 << 16  # Only so much of a file is searched for names.


class Input(NamedTuple):
    # "sweep", "study", "bench", "training" or "timeline". A CSV of chorale.simulate is a "study".
    kind: str
    path: str  # the folder of a training, or else the file to read


class Inputs(NamedTuple):
    """Results of one kind."""

    kind: str
    paths: list[str]


def _is_training(folder: str) -> bool:
    return os.path.isfile(os.path.join(folder, "metrics.jsonl"))


def _recognise_folder(folder: str) -> list[Input]:
    # A study has a runs.csv too, so it is tried first.
    for kind, name in ("study", "curves.csv"), ("sweep", "runs.csv"):
        table = os.path.join(folder, name)
        if os.path.isfile(table):
            return [Input(kind, table)]
    if _is_training(folder):
        return [Input("training", folder)]
    children = [os.path.join(folder, name) for name in sorted(os.listdir(folder))]
    trainings = [Input("training", child) for child in children if _is_training(child)]
    timeline = os.path.join(folder, "trace.0.json")
    if not trainings and os.path.isfile(timeline):
        return [Input("timeline", timeline)]
    if not trainings:
        raise Failure(f"{folder}: the folder has neither runs.csv nor metrics.jsonl: {CURE}")
    return trainings


def _head_of(path: str) -> str:
    """Return the start of a file, spelt like a column's name."""
    with open(path, "rb") as file:
        head = file.read(HEAD_BYTES)
    return spreadsheet.column_name(decode(head, errors="replace"))


def _recognise_file(path: str) -> Input:
    """The first match wins, so a new kind needs names that the kinds above it do not claim."""
    head = _head_of(path)
    folder, name = os.path.split(path)
    if name in ("metrics.jsonl", "summary.json"):
        return Input("training", folder or ".")
    if "budget_s" in head and "panel" in head:  # A study's table lies beside its curves.
        return Input("study", os.path.join(folder, "curves.csv"))
    if "simulated_s" in head and "bytes_per_worker" in head:
        return Input("study", path)
    if "time_us" in head and "allreduce" in head:
        return Input("bench", path)
    if "images_per_s" in head and "status" in head:
        return Input("sweep", path)
    if "process_name" in head and "thread_name" in head:
        return Input("timeline", path)
    if "algbw" in head:
        raise Failure(
            f"{path}: bench's text table lacks the settings: run chorale bench with --json"
        )
    raise Failure(f"{path}: unknown kind of file: {CURE}")


def _recognise_path(path: str) -> list[Input]:
    """Return the results that `path` names. A folder may hold the folders of several trainings."""
    if os.path.isdir(path):
        return _recognise_folder(path)
    if os.path.exists(path) and not os.path.isfile(path):
        raise Failure(f"{path}: not a regular file: save the result to a file first")
    return [_recognise_file(path)]


def recognise(paths: Sequence[str]) -> Inputs:
    """Return each result once. Raises Failure unless all are of one known kind, and OSError."""
    found = []
    for path in paths:
        found += _recognise_path(os.path.normpath(path))
    first = found[0]
    for other in found:
        if other.kind != first.kind:
            raise Failure(
                f"{first.path} is a {first.kind} result, and {other.path} a {other.kind} result: "
                "draw them separately"
            )
    return Inputs(first.kind, list(dict.fromkeys(each.path for each in found)))
