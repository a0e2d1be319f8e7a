"""Draws the runs of `chorale train`: their loss, their accuracy and the split of a step."""

from __future__ import annotations

import functools
import math
from typing import Any, NamedTuple, Sequence

from chorale.plots import canvas, step_bars
from chorale.plots.canvas import Style
from chorale.plots.page import MARGIN, Page
from chorale.plots.step_bars import Bar
from chorale.plots.wording import Wording
from chorale.results.training import trainings
from chorale.results.training.trainings import Series, Training

MOST_POINTS = 300  # A longer loss curve is averaged over windows of steps.
MARKER_INTERVALS = 8  # on one line
BAR_LEGEND_GAP = 0.02  # inches
ACCURACY_TITLE = "test accuracy, top-1 in %"


class Run(NamedTuple):
    """A training as the legend shows it."""

    training: Training
    label: str
    style: Style


class Line(NamedTuple):
    style: Style
    series: Series


class Chart(NamedTuple):
    title: str
    lines: list[Line]
    by_time: bool = False  # The x axis has simulated seconds in place of steps.


# ---- charts ----


def _draw_chart(page: Page, chart: Chart, left: float, top: float, width: float) -> float:
    x_label = "simulated seconds" if chart.by_time else "steps"
    axes, bottom = page.chart(left, top, width, chart.title, x_label)
    for style, series in chart.lines:
        marker_distance = max(1, len(series.xs) // MARKER_INTERVALS)
        axes.plot(series.xs, series.ys, markevery=marker_distance, **style)
    axes.set_xlim(left=0)
    axes.locator_params(axis="x", nbins=5, integer=not chart.by_time)
    canvas.plain_numbers(axes)
    return bottom


def _draw_legend_and_charts(
    page: Page, top: float, runs: Sequence[Run], charts: Sequence[Chart], columns: int
) -> float:
    styles = {run.label: run.style for run in runs}
    top = page.keys(MARGIN, top, page.inner, [(style, label) for label, style in styles.items()])
    tiles = [functools.partial(_draw_chart, page, chart) for chart in charts]
    return page.tiles(page.rule(top), tiles, columns)


def _lines_by_platform(runs: Sequence[Run]) -> dict[str, list[Line]]:
    """Return the accuracies against each platform's simulated time."""
    lines: dict[str, list[Line]] = {}
    for run in runs:
        for platform, series in run.training.timed_accuracy.items():
            lines.setdefault(platform, []).append(Line(run.style, series))
    return lines


# ---- loss, accuracy and step ----


def _loss_chart(runs: Sequence[Run]) -> Chart:
    most_steps = max(len(run.training.loss.xs) for run in runs)
    window = math.ceil(most_steps / MOST_POINTS)
    title = f"training loss, mean of {window} steps" if window > 1 else "training loss"
    return Chart(title, [Line(run.style, run.training.loss.averaged(window)) for run in runs])


def _learning_charts(runs: Sequence[Run]) -> list[Chart]:
    if not runs:
        return []
    charts = [_loss_chart(runs)]
    evaluated = [run for run in runs if run.training.accuracy.xs]
    if evaluated:
        lines = [Line(run.style, run.training.accuracy) for run in evaluated]
        charts.append(Chart(ACCURACY_TITLE, lines))
    for platform, lines in _lines_by_platform(runs).items():
        charts.append(Chart(f"{ACCURACY_TITLE}, on {platform}", lines, by_time=True))
    return charts


def _notes_on_simulation(training: Training) -> list[str]:
    notes = []
    timed = training.summary.get("timed")
    if isinstance(timed, dict):
        model = f"{timed.get('model')} on {timed.get('device')}"
        notes.append(f"Simulated seconds are those of {model}.")
    limits = training.summary.get("limits")
    if isinstance(limits, list):
        notes += [str(limit) for limit in limits]
    return notes


def _notes(runs: Sequence[Run]) -> list[str]:
    notes = []
    for run in runs:
        if run.training.timed_accuracy:
            notes += _notes_on_simulation(run.training)
    if any(run.training.number("top1_average") >= 0 for run in runs):
        notes.append("Where the workers' models differ, the accuracy is that of their average.")
    return list(dict.fromkeys(notes))


def _bar_of(run: Run) -> Bar:
    training = run.training
    mode = training.summary.get("mode", "measured")
    return Bar(
        label=run.label if mode == "measured" else f"{run.label} ({mode})",
        step=training.number("step_ms"),
        compute=training.number("compute_ms"),
        exposed=training.number("exposed_ms"),
    )


def _draw_steps(page: Page, top: float, runs: Sequence[Run]) -> float:
    """Draw the split of a step. The real step time of a simulated run would only mislead."""
    bars = [_bar_of(run) for run in runs if "simulated_s" not in run.training.summary]
    bars = [bar for bar in bars if bar.has_time]
    if not bars:
        return top
    limit = step_bars.limit_of(bars)
    top = step_bars.draw(page, bars, "mean step", "", limit, MARGIN, top, page.inner)
    return page.keys(MARGIN, top + BAR_LEGEND_GAP, page.inner, step_bars.keys(bars))


def figure(
    pyplot: Any, found: Sequence[Training], width: float, wording: Wording | None = None
) -> Any:
    labels = trainings.labels_of(found)
    styles = canvas.curve_styles(labels)
    runs = [Run(training, label, styles[label]) for training, label in zip(found, labels)]
    # A replayed run computes nothing, so it has only times.
    learning = [run for run in runs if run.training.summary.get("mode") != "replayed"]
    page = Page(pyplot, width, wording)
    top = page.heading("Training by algorithm", ", ".join(trainings.common_settings(found)))
    top = _draw_legend_and_charts(page, top, learning, _learning_charts(learning), columns=2)
    top = _draw_steps(page, top, runs)
    return page.finish(top, _notes(learning))
