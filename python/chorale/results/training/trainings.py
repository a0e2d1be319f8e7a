"""Reads the folders of `chorale train --out`: metrics.jsonl and summary.json."""

from __future__ import annotations

import dataclasses
import json
import math
import os
from typing import Any, Iterator, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results import released

MOST_LINE_BYTES = 1 << 20
MOST_SUMMARY_CHARACTERS = 16 << 20
SETTINGS = ("model", "device", "batch", "optimizer", "lr", "wire", "seed")
# A label shows only the values of these settings, because they explain themselves.
UNNAMED_SETTINGS = ("model", "device", "optimizer")


def _number(value: object) -> float:
    """Return a JSON value as a number, or nan."""
    return float(value) if isinstance(value, (int, float)) else math.nan


@dataclasses.dataclass
class Series:
    xs: list[float] = dataclasses.field(default_factory=list)
    ys: list[float] = dataclasses.field(default_factory=list)

    def add(self, x: float, y: float) -> None:
        self.xs.append(x)
        self.ys.append(y)

    def averaged(self, window: int) -> Series:
        """Replace each `window` consecutive points by their mean."""
        means = Series()
        for first in range(0, len(self.xs), window):
            xs = self.xs[first : first + window]
            ys = self.ys[first : first + window]
            means.add(sum(xs) / len(xs), sum(ys) / len(ys))
        return means


@dataclasses.dataclass
class Training:
    """One run. An accuracy is the top-1 in percent, of the average model if the workers differ."""

    folder: str
    summary: dict[str, Any]  # empty while the run is unfinished
    loss: Series = dataclasses.field(default_factory=Series)  # against steps
    accuracy: Series = dataclasses.field(default_factory=Series)  # against steps
    # The same accuracies, against the simulated seconds of each platform.
    timed_accuracy: dict[str, Series] = dataclasses.field(default_factory=dict)

    def number(self, field: str) -> float:
        """Return a number of the summary, or nan."""
        return _number(self.summary.get(field))

    def setting(self, name: str) -> str:
        """Return a phrase such as "batch 32", or "" if the summary lacks this setting."""
        value = self.summary.get(name)
        if value is None:
            return ""
        return str(value) if name in UNNAMED_SETTINGS else f"{name} {value}"


class _Step(NamedTuple):
    """A line of metrics.jsonl."""

    completed: float  # the number of steps so far
    loss: float
    top1: float  # nan without an evaluation
    seconds: dict[str, Any]  # the simulated time on each platform


# ---- reading ----


def _summary_of(folder: str) -> dict[str, Any]:
    path = os.path.join(folder, "summary.json")
    try:
        with open(path, encoding="utf-8-sig") as file:
            summary = json.loads(file.read(MOST_SUMMARY_CHARACTERS))
    except FileNotFoundError:
        return {}
    except (ValueError, RecursionError):
        summary = None
    if not isinstance(summary, dict):
        raise Failure(f"{path}: not a run's summary: remove it to draw the curves alone")
    return summary


def _parse_step(line: bytes) -> _Step | None:
    try:
        fields = json.loads(line)
        completed = float(fields["step"]) + 1
        seconds = dict(fields.get("simulated_s", {}))
    except (ValueError, KeyError, TypeError, RecursionError):
        return None
    top1 = _number(fields.get("top1_average", fields.get("top1")))
    return _Step(completed, _number(fields.get("loss")), top1, seconds)


def _steps_in(path: str) -> Iterator[_Step]:
    with open(path, "rb") as file:
        line_number = 0
        while line := file.readline(MOST_LINE_BYTES):
            line_number += 1
            step = _parse_step(line)
            is_being_written = not line.endswith(b"\n") and len(line) < MOST_LINE_BYTES
            if step is not None:
                yield step
            elif line.strip() and not is_being_written:
                raise Failure(
                    f"{path}: line {line_number} is not a step's record: correct or remove it"
                )


def _add_final_accuracy(run: Training) -> None:
    """Take the only point of the accuracy from the summary, if that has one."""
    top1 = run.number("top1")
    top1_of_average = run.number("top1_average")
    if top1 >= 0:
        shown = top1_of_average if top1_of_average >= 0 else top1
        run.accuracy.add(run.loss.xs[-1], 100 * shown)


def load(folder: str) -> Training:
    """Read a run, which may be unfinished. Raises Failure and OSError."""
    run = Training(folder, _summary_of(folder))
    path = os.path.join(folder, "metrics.jsonl")
    for step in _steps_in(path):
        run.loss.add(step.completed, step.loss)
        if step.top1 >= 0:
            percent = 100 * step.top1
            run.accuracy.add(step.completed, percent)
            for platform, seconds in step.seconds.items():
                run.timed_accuracy.setdefault(platform, Series()).add(_number(seconds), percent)
    if not run.loss.xs:
        raise Failure(f"{path}: no steps yet: wait for the run, or train again")
    if not run.accuracy.xs:
        _add_final_accuracy(run)
    return run


# ---- labels ----


def _known_values(runs: Sequence[Training], name: str) -> set[str]:
    return {run.setting(name) for run in runs} - {""}


def common_settings(runs: Sequence[Training]) -> list[str]:
    """Return a phrase for each setting in which no two runs differ."""
    phrases: list[str] = []
    for name in SETTINGS:
        values = _known_values(runs, name)
        if len(values) == 1:
            phrases.extend(values)
    return phrases


def _label_of(run: Training, setting_names: list[str]) -> str:
    typed = str(run.summary.get("allreduce", f"{run.folder} (unfinished)"))
    resolved = run.summary.get("resolved_method")
    if resolved:
        parts = [typed, released.chosen_options(typed, str(resolved))]
    else:
        parts = [released.with_former_defaults(typed)]
    workers = run.number("workers")
    if workers >= 1:
        parts.append(plural(int(workers), "worker"))
    parts += [run.setting(name) for name in setting_names]
    return ", ".join(part for part in parts if part)


def labels_of(runs: Sequence[Training]) -> list[str]:
    """Name each run by its algorithm and the settings that differ, and if need be by its folder."""
    differing = [name for name in SETTINGS if len(_known_values(runs, name)) > 1]
    labels = [_label_of(run, differing) for run in runs]
    return [
        f"{label} ({run.folder})" if labels.count(label) > 1 else label
        for run, label in zip(runs, labels)
    ]
