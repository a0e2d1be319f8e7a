"""Reads the folders of `chorale train --out`, and draws loss, accuracy and the split of a step."""

from __future__ import annotations

import functools
import json
import math
import os
from typing import Any, NamedTuple

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.plots import canvas, step_bars
from chorale.plots.canvas import MARGIN, Page, Tile
from chorale.plots.step_bars import Bar

MOST_POINTS = 300  # A longer loss curve is averaged over windows of steps.
MOST_LINE_BYTES = 1 << 20
SETTINGS = ("model", "device", "batch", "optimizer", "lr", "wire", "seed")


class Curve(NamedTuple):
    xs: list[float]
    ys: list[float]


class Training(NamedTuple):
    folder: str
    summary: dict[str, Any]  # empty while the run is unfinished
    loss: Curve  # against steps
    accuracy: dict[
        str, Curve
    ]  # top-1 in percent against steps (key ""), and against each platform's simulated time


def real(value: object) -> float:
    return float(value) if isinstance(value, (int, float)) else math.nan


def summary_of(folder: str) -> dict[str, Any]:
    path = os.path.join(folder, "summary.json")
    try:
        with open(path, encoding="utf-8-sig") as file:
            summary = json.loads(file.read(16 * MOST_LINE_BYTES))
    except FileNotFoundError:
        return {}
    except (ValueError, RecursionError):
        summary = None
    if not isinstance(summary, dict):
        raise Failure(f"{path}: not a run's summary: remove it to draw the curves alone")
    return summary


def load(folder: str) -> Training:
    """Read a run, which may be unfinished. Its last line may be incomplete."""
    run, path = (
        Training(folder, summary_of(folder), Curve([], []), {}),
        os.path.join(folder, "metrics.jsonl"),
    )
    with open(path, "rb") as file:
        for number, text in enumerate(iter(lambda: file.readline(MOST_LINE_BYTES), b""), 1):
            try:
                line = json.loads(text)
                steps, times = float(line["step"]) + 1, dict(line.get("simulated_s", {}))
            except (ValueError, KeyError, TypeError, RecursionError):
                if not text.strip() or (not text.endswith(b"\n") and len(text) < MOST_LINE_BYTES):
                    continue
                raise Failure(
                    f"{path}: line {number} is not a step's record: correct or remove it"
                ) from None
            run.loss.xs.append(steps)
            run.loss.ys.append(real(line.get("loss")))
            top1 = real(line.get("top1_average", line.get("top1")))
            for key, x in {"": steps, **times}.items() if top1 >= 0 else ():
                curve = run.accuracy.setdefault(key, Curve([], []))
                curve.xs.append(real(x))
                curve.ys.append(100 * top1)
    if not run.loss.xs:
        raise Failure(f"{path}: no steps yet: wait for the run, or train again")
    if not run.accuracy and real(run.summary.get("top1")) >= 0:
        top1 = real(run.summary.get("top1_average"))
        run.accuracy[""] = Curve(
            [run.loss.xs[-1]], [100 * (top1 if top1 >= 0 else run.summary["top1"])]
        )
    return run


def averaged(curve: Curve, window: int) -> Curve:
    def means(values: list[float]) -> list[float]:
        parts = (values[start : start + window] for start in range(0, len(values), window))
        return [sum(part) / len(part) for part in parts]

    return Curve(means(curve.xs), means(curve.ys))


def setting(run: Training, name: str) -> str:
    value = run.summary.get(name)
    return (
        ""
        if value is None
        else str(value)
        if name in ("model", "device", "optimizer")
        else f"{name} {value}"
    )


def labels_of(trainings: list[Training], varying: list[str]) -> list[str]:
    """Name each run by its algorithm and the settings that differ, and by its folder if that is not enough."""
    labels = []
    for run in trainings:
        workers = real(run.summary.get("workers"))
        parts = [str(run.summary.get("allreduce", f"{run.folder} (unfinished)"))]
        parts += [
            plural(int(workers), "worker") if workers >= 1 else "",
            *(setting(run, name) for name in varying),
        ]
        labels.append(", ".join(filter(None, parts)))
    return [
        f"{label} ({run.folder})" if labels.count(label) > 1 else label
        for run, label in zip(trainings, labels)
    ]


def draw_tile(
    page: Page,
    curves: dict[int, Curve],
    title: str,
    x_label: str,
    left: float,
    top: float,
    width: float,
) -> float:
    axes, bottom = page.chart(left, top, width, title, x_label)
    for index, curve in curves.items():
        axes.plot(*curve, markevery=max(1, len(curve.xs) // 8), **canvas.curve_style(index))
    axes.set_xlim(left=0)
    axes.locator_params(axis="x", nbins=5, integer=x_label == "steps")
    canvas.plain_numbers(axes)
    return bottom


def bar_of(run: Training, label: str) -> Bar:
    mode = run.summary.get("mode", "measured")
    times = (real(run.summary.get(name)) for name in ("step_ms", "compute_ms", "exposed_ms"))
    return Bar(label + f" ({mode})" * (mode != "measured"), next(times), next(times), next(times))


def figure(pyplot: Any, trainings: list[Training], width: float) -> Any:
    values = {name: {setting(run, name) for run in trainings} - {""} for name in SETTINGS}
    labels = labels_of(trainings, [name for name in SETTINGS if len(values[name]) > 1])
    page = Page(pyplot, width)
    top = page.heading(
        "Training by algorithm",
        ", ".join(min(found) for found in values.values() if len(found) == 1),
    )
    # A replayed run computes nothing, so it has only times.
    learning = {
        index: run for index, run in enumerate(trainings) if run.summary.get("mode") != "replayed"
    }
    top = page.keys(
        MARGIN, top, page.inner, [(canvas.curve_style(index), labels[index]) for index in learning]
    )
    tiles: list[Tile] = []
    notes = []
    if learning:
        window = math.ceil(max(len(run.loss.xs) for run in learning.values()) / MOST_POINTS)
        losses = {index: averaged(run.loss, window) for index, run in learning.items()}
        title = "training loss" + f", mean of {window} steps" * (window > 1)
        tiles.append(functools.partial(draw_tile, page, losses, title, "steps"))
    for key in dict.fromkeys(key for run in learning.values() for key in run.accuracy):
        curves = {
            index: run.accuracy[key] for index, run in learning.items() if key in run.accuracy
        }
        title = "test accuracy, top-1 in %" + f", on {key}" * bool(key)
        tiles.append(
            functools.partial(
                draw_tile, page, curves, title, "simulated seconds" if key else "steps"
            )
        )
    for run in (run for run in learning.values() if len(run.accuracy) > 1):
        if isinstance(timed := run.summary.get("timed"), dict):
            notes.append(
                f"Simulated seconds are those of {timed.get('model')} on {timed.get('device')}."
            )
        if isinstance(limits := run.summary.get("limits"), list):
            notes += map(str, limits)
    if any(real(run.summary.get("top1_average")) >= 0 for run in learning.values()):
        notes.append("Where the workers' models differ, the accuracy is that of their average.")
    top = page.tiles(page.rule(top), tiles)
    bars = [
        bar_of(run, label)
        for run, label in zip(trainings, labels)
        if "simulated_s" not in run.summary
    ]
    if bars := [bar for bar in bars if bar.step > 0]:
        top = step_bars.draw(
            page, bars, "mean step", "", step_bars.limit_of(bars), MARGIN, top, page.inner
        )
        top = page.keys(MARGIN, top + 0.02, page.inner, step_bars.keys(bars))
    return page.finish(top, list(dict.fromkeys(notes)))
