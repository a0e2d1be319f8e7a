"""Draws the curves that compare training methods, against simulated time, steps or bytes.

figure() shows stored traces: each method's mean, with a band for its seeds. simulation_figure()
shows the runs that chorale.simulate has just made. Both describe their tiles as a Chart.
"""

from __future__ import annotations

import functools
import itertools
import math
from typing import Any, Callable, NamedTuple, Sequence, Tuple, Union

from chorale.plots import canvas
from chorale.plots.canvas import Style
from chorale.plots.page import MARGIN, PAGE_INCHES, Page, Tile
from chorale.plots.wording import Wording
from chorale.results.training._curves import LIMITS, Curve, about_models, logged_names, quantity
from chorale.results.training.traces import (
    Panel,
    Point,
    SeedsByLabel,
    Trace,
    common_model,
    merged,
    with_models_in_legends,
)


class Axis(NamedTuple):
    label: str
    position: Callable[[Point], float]


AXES = {
    "time": Axis("simulated seconds", lambda point: point.seconds),
    "steps": Axis("steps", lambda point: point.step),
    "bytes": Axis("MB sent per worker", lambda point: point.bytes / 1e6),
}
PERCENTAGES = ("top1", "top5")  # These quantities are stored as fractions.
MARKER_INTERVALS = 4  # on one line
CONTROL_DASHES = (":", "--")
BAND_OPACITY = 0.16
Y_PADDING = 0.06  # This share of a linear y axis' range stays free at both ends.
# A logarithmic axis that spans less than this factor has too few major ticks, and labels all.
NARROW_LOG_RANGE = 12
MEDIUM_LOG_RANGE = 100  # Below this factor, it labels those that begin with 2 or 5.
ALL, LATE = "all", "late"  # Besides its two ends, these select the range of a linear y axis.
YRange = Union[str, Tuple[float, float]]
# The comparison is at the end of a training, so its steep start can stay outside the y range.
TRACE_START_PARTS = 3  # LATE leaves out the first third of a stored trace.
SIMULATION_START_PARTS = 20  # A simulation's figure leaves out the first twentieth of a run.
WIDE_X_RANGE = 10  # A simulation whose runs end further apart than this gets a logarithmic x axis.


class Line(NamedTuple):
    label: str
    style: Style
    xs: list[float]
    values: list[list[float]]  # At each x, there is one value for each seed.


class Chart(NamedTuple):
    title: str
    x_label: str
    lines: list[Line]
    y_range: list[float]  # A linear y axis covers these values.
    log_x: bool = False
    log_y: bool = False
    y_label: str = ""
    y_limits: tuple[float, float] | None = None  # The user's, which win over `y_range`.


# ---- one chart ----


def _draw_line(axes: Any, line: Line) -> None:
    count = len(line.xs)
    marker_distance = max(1, count // MARKER_INTERVALS)
    marked = list(range(count - 1, -1, -marker_distance))  # The last point always has a marker.
    means = [sum(seeds) / len(seeds) for seeds in line.values]
    axes.plot(line.xs, means, markevery=marked or None, label=line.label, **line.style)
    lows = [min(seeds) for seeds in line.values]
    highs = [max(seeds) for seeds in line.values]
    color = line.style["color"]
    axes.fill_between(line.xs, lows, highs, color=color, alpha=BAND_OPACITY, linewidth=0)


def _twos_and_fives(value: float, _position: object = None) -> str:
    return canvas.plain_number(value) if f"{value:.0e}"[0] in "25" else ""


def _label_minor_ticks(axis: Any, is_log: bool) -> None:
    from matplotlib.ticker import NullFormatter

    low, high = sorted(axis.get_view_interval())
    if is_log and high < NARROW_LOG_RANGE * low:
        axis.set_minor_formatter(canvas.plain_number)
    elif is_log and high < MEDIUM_LOG_RANGE * low:
        axis.set_minor_formatter(_twos_and_fives)
    else:
        axis.set_minor_formatter(NullFormatter())


def _set_scales(axes: Any, chart: Chart) -> None:
    if chart.log_x:
        axes.set_xscale("log", nonpositive="mask")
    else:
        axes.set_xlim(left=0)
        axes.locator_params(axis="x", nbins=4)
    if chart.log_y:
        axes.set_yscale("log", nonpositive="mask")
    elif len(set(chart.y_range)) > 1:
        low = min(chart.y_range)
        high = max(chart.y_range)
        padding = Y_PADDING * (high - low)
        axes.set_ylim(low - padding, high + padding)
    if chart.y_limits:
        axes.set_ylim(*chart.y_limits)
    canvas.plain_numbers(axes)
    _label_minor_ticks(axes.xaxis, chart.log_x)
    _label_minor_ticks(axes.yaxis, chart.log_y)


def _draw_chart(page: Page, chart: Chart, left: float, top: float, width: float) -> float:
    axes, bottom = page.chart(left, top, width, chart.title, chart.x_label, y_label=chart.y_label)
    for line in chart.lines:
        _draw_line(axes, line)
    _set_scales(axes, chart)
    return bottom


def _tiles(page: Page, charts: Sequence[Chart]) -> list[Tile]:
    return [functools.partial(_draw_chart, page, chart) for chart in charts]


# ---- stored traces ----


def _line_of_seeds(label: str, style: Style, seeds: Sequence[Trace], axis: Axis) -> Line:
    """Interpolate all seeds at the x values of the first."""
    import numpy

    scale = 100 if seeds[0].quantity in PERCENTAGES else 1
    xs = [axis.position(point) for point in seeds[0].points]
    values_by_seed = []
    for trace in seeds:
        own_xs = [axis.position(point) for point in trace.points]
        own_values = [scale * point.value for point in trace.points]
        # The seeds end at slightly different times. The last point shows their final values.
        values_by_seed.append([*numpy.interp(xs[:-1], own_xs, own_values), own_values[-1]])
    return Line(label, style, xs, [list(values) for values in zip(*values_by_seed)])


def _styles_of_panels(panels: dict[Panel, SeedsByLabel]) -> dict[str, Style]:
    """Give the methods colours, and the controls broken grey lines."""
    methods = []
    controls = []
    for seeds_by_label in panels.values():
        for label, seeds in seeds_by_label.items():
            if seeds[0].is_control:
                controls.append(label)
            else:
                methods.append(label)
    styles = canvas.curve_styles(methods)
    for (label, style), dashes in zip(
        canvas.curve_styles(controls).items(), itertools.cycle(CONTROL_DASHES)
    ):
        styles[label] = {**style, "color": canvas.QUIET, "linestyle": dashes}
    return styles


def _lines_of_panel(panel: SeedsByLabel, styles: dict[str, Style], axis: Axis) -> list[Line]:
    lines = []
    for label, seeds in panel.items():
        sound = [trace for trace in seeds if trace.status == "ok" and trace.points]
        if sound:
            lines.append(_line_of_seeds(label, styles[label], sound, axis))
    return lines


def _covered_values(lines: Sequence[Line], y_range: YRange) -> list[float]:
    covered = []
    for line in lines:
        start = len(line.values) // TRACE_START_PARTS if y_range == LATE else 0
        for seeds in line.values[start:]:
            covered += seeds
    return covered


def _shared_variations(panels: Sequence[Panel]) -> list[str]:
    """Return each KEY=VALUE that all panels' names have, and that so belongs to no one panel."""
    first, *others = (panel.name.split(", ") for panel in panels)
    return [part for part in first[1:] if "=" in part and all(part in other for other in others)]


def _with_unit(name: str) -> str:
    return f"{name} in %" if name in PERCENTAGES else name


def _y_label(name: str, traces: Sequence[Trace]) -> str:
    model = common_model([trace for trace in traces if trace.quantity == name])
    return f"{_with_unit(name)} ({model})" if model else _with_unit(name)


def _shared_settings(traces: Sequence[Trace]) -> str:
    """Write the settings of all traces as sentences. A script stays together with its options."""
    text = ""
    for setting in traces[0].settings:
        if all(setting in trace.settings for trace in traces):
            is_of_command = setting.startswith("-") or setting.endswith(".py")
            text += setting + (" " if is_of_command else ". ")
    return text.strip()


def _failure_note(panel: Panel, label: str, seeds: Sequence[Trace]) -> str | None:
    failures = [trace.status for trace in seeds if trace.status != "ok"]
    if not failures:
        return None
    note = f"Not drawn: {label} on {panel.name}, {failures[0]}"
    if len(failures) < len(seeds):
        note += f" in {len(failures)} of {len(seeds)} seeds"
    return note + "."


def _notes(panels: dict[Panel, SeedsByLabel]) -> list[str]:
    seed_counts = set()
    failure_notes = []
    for panel, seeds_by_label in panels.items():
        for label, seeds in seeds_by_label.items():
            seed_counts.add(len(seeds))
            note = _failure_note(panel, label, seeds)
            if note:
                failure_notes.append(note)
    meaning = "one seed"
    most_seeds = max(seed_counts, default=0)
    if most_seeds > 1:
        count = f"up to {most_seeds}" if len(seed_counts) > 1 else most_seeds
        meaning = f"the mean of {count} seeds, and its band is their range"
    first = f"The training is real, and its time is simulated. Each line is {meaning}."
    return [first, *failure_notes]


def figure(
    traces: Sequence[Trace],
    x: str = "time",
    log: str = "",
    width: float = PAGE_INCHES,
    y_range: YRange = ALL,
    wording: Wording | None = None,
) -> Any:
    """Draw one chart per panel. `x` is a key of AXES, and `log` is "", "x", "y" or "xy"."""
    pyplot = canvas.import_pyplot()  # Its message also covers numpy, which the lines need.
    panels = merged(with_models_in_legends(traces))
    styles = _styles_of_panels(panels)
    quantities = dict.fromkeys(_with_unit(panel.quantity) for panel in panels)
    lines = {panel: _lines_of_panel(seeds, styles, AXES[x]) for panel, seeds in panels.items()}
    # The charts of one quantity share their y axis, so that equal gaps look alike.
    y_ranges: dict[str, list[float]] = {panel.quantity: [] for panel in panels}
    for panel in panels:
        y_ranges[panel.quantity] += _covered_values(lines[panel], y_range)
    shared = _shared_variations(list(panels))
    charts = []
    for panel in panels:
        chart = Chart(
            title=", ".join(part for part in panel.name.split(", ") if part not in shared),
            x_label=AXES[x].label,
            lines=lines[panel],
            y_range=y_ranges[panel.quantity],
            log_x="x" in log,
            log_y="y" in log,
            y_label=_y_label(panel.quantity, traces),
            y_limits=None if isinstance(y_range, str) else y_range,
        )
        charts.append(chart)

    subtitle = _shared_settings(traces)
    if shared:
        subtitle += f" Unless a curve's name says otherwise, {', '.join(shared)}."
    page = Page(pyplot, width, wording)
    top = page.heading(f"Training by method: {', '.join(quantities)}", subtitle)
    top = page.keys(MARGIN, top, page.inner, [(style, label) for label, style in styles.items()])
    columns = 3 if len(charts) % 3 == 0 else 2
    top = page.tiles(page.rule(top), _tiles(page, charts), columns)
    return page.finish(top, _notes(panels))


# ---- the runs of chorale.simulate ----
# `logged` is a name of chorale.log(), or None for the evaluations or else the losses.


def label_of(curve: Curve) -> str:
    return curve.method if curve.status == "ok" else f"{curve.method} ({curve.status})"


def _point_at(curve: Curve, step: int, value: float = math.nan) -> Point:
    return Point(step, curve.seconds[step], curve.bytes[step], value)


def drawn_values(curve: Curve, logged: str | None) -> dict[int, float]:
    """Omit the untrained model, whose loss would squeeze the rest of the axis."""
    values = curve.values(logged)
    return {step: value for step, value in values.items() if step > 0 and math.isfinite(value)}


def _points_of(curve: Curve, logged: str | None) -> list[Point]:
    return [_point_at(curve, step, value) for step, value in drawn_values(curve, logged).items()]


def _line_of_run(curve: Curve, style: Style, logged: str | None, axis: Axis) -> Line:
    points = _points_of(curve, logged)
    xs = [axis.position(point) for point in points]
    return Line(label_of(curve), style, xs, [[point.value] for point in points])


def _settled_values(curves: Sequence[Curve], logged: str | None) -> list[float]:
    """Return the values after the start, of the runs that did not diverge or fail."""
    settled = []
    for curve in curves:
        if curve.status == "ok":
            start = len(curve.seconds) / SIMULATION_START_PARTS
            settled += [point.value for point in _points_of(curve, logged) if point.step >= start]
    return settled


def _end_far_apart(curves: Sequence[Curve], axis: Axis) -> bool:
    finished = [curve for curve in curves if curve.status == "ok"]
    ends = [axis.position(_point_at(curve, len(curve.seconds) - 1)) for curve in finished]
    return bool(ends) and 0 < WIDE_X_RANGE * min(ends) < max(ends)


def _charts_of_quantity(
    curves: Sequence[Curve], styles: dict[str, Style], logged: str | None
) -> list[Chart]:
    """Return a chart of time for each platform, and one of the first platform's bytes."""
    platforms = list(dict.fromkeys(curve.platform for curve in curves))
    views = [(platform, AXES["time"]) for platform in platforms]
    views.append((platforms[0], AXES["bytes"]))
    name = quantity(curves) if logged is None else logged
    y_range = _settled_values(curves, logged)
    charts = []
    for platform, axis in views:
        own = [curve for curve in curves if curve.platform == platform]
        lines = [_line_of_run(curve, styles[curve.method], logged, axis) for curve in own]
        log_x = _end_far_apart(own, axis)
        charts.append(Chart(f"{name}, on {platform}", axis.label, lines, y_range, log_x))
    return charts


def simulation_figure(curves: Sequence[Curve], subtitle: str) -> Any:
    """Draw the charts of the loss or the evaluation, and then those of each logged name."""
    styles = canvas.curve_styles([curve.method for curve in curves])
    styles_by_label = {label_of(curve): styles[curve.method] for curve in curves}
    keys = [(style, label) for label, style in styles_by_label.items()]
    shown: list[str | None] = []
    if any(curve.values() for curve in curves):
        shown.append(None)
    shown.extend(logged_names(curves))

    page = Page(canvas.import_pyplot(), PAGE_INCHES)
    top = page.heading("Training by method", subtitle)
    top = page.keys(MARGIN, top, page.inner, keys)
    for logged in shown:
        charts = _charts_of_quantity(curves, styles, logged)
        top = page.tiles(page.rule(top), _tiles(page, charts))
    return page.finish(top, [*about_models(curves), LIMITS])
