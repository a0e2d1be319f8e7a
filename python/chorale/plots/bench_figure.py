"""Draws the results of `chorale bench`: time and bus bandwidth against the vector's size.

Each worker count gets a panel. With one size and several counts, a single panel has the workers
on its x axis.
"""

from __future__ import annotations

import functools
import math
from typing import Any, Callable, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.plots import canvas
from chorale.plots.canvas import Style
from chorale.plots.fonts import SMALL
from chorale.plots.page import MARGIN, ROW_GAP, Key, Page
from chorale.plots.wording import Wording
from chorale.results import bench
from chorale.results.bench import Point

# These change a curve's style into that of its prediction.
PREDICTION = {
    "linewidth": 0.5,
    "markerfacecolor": "white",
    "markeredgewidth": 0.6,
    "zorder": 1.8,
    "label": "predicted",
}
MOST_MARKERS = 16  # on one curve
SIZE_UNITS = ("", "K", "M", "G", "T")
LEAST_TIME_RANGE = 3  # The time axis spans at least this factor, so that it has labels.
FINE_TIME_RANGE = 100  # Below this factor, it has labels at 2 and 5 too.
LEAST_TIME_SHARE = 1e-6  # An interval ends at this share of its time, because 0 has no logarithm.
PANEL_TITLE_POINTS = SMALL + 2
PANEL_TITLE_GAP = 0.03  # inches


def size_text(size: float) -> str:
    """Format bytes as bench's options do: 64K is 65,536."""
    power = int(math.log2(size)) // 10 if size >= 1 else 0
    power = min(power, len(SIZE_UNITS) - 1)
    return f"{size / 1024**power:.4g}{SIZE_UNITS[power]}"


def time_text(microseconds: float, _position: object = None) -> str:
    """Format a tick of a time axis."""
    if microseconds >= 1e6:
        return f"{microseconds / 1e6:g} s"
    if microseconds >= 1e3:
        return f"{microseconds / 1e3:g} ms"
    return f"{microseconds:g} µs"


class XAxis(NamedTuple):
    label: str
    position: Callable[[Point], float]
    tick_text: Callable[[float], str]


class YAxis(NamedTuple):
    title: str
    value: Callable[[Point, float], float]  # of a point, if its call took this time
    set_scale: Callable[[Any], None]  # It must call set_ylim(), which ends the autoscaling.


class Curve(NamedTuple):
    style: Style
    points: list[Point]


class Panel(NamedTuple):
    title: str
    worker_counts: list[float]
    x_axis: XAxis


def _set_time_scale(axes: Any) -> None:
    from matplotlib.ticker import LogLocator

    axes.set_yscale("log")
    low, high = axes.get_ylim()
    axes.set_ylim(min(low, high / LEAST_TIME_RANGE), high)
    multiples = (1, 2, 5) if high < FINE_TIME_RANGE * low else (1,)
    axes.yaxis.set_major_locator(LogLocator(subs=multiples, numticks=12))
    axes.yaxis.set_major_formatter(time_text)


def _set_bandwidth_scale(axes: Any) -> None:
    _, high = axes.get_ylim()
    axes.set_ylim(0, high)


SIZE = XAxis("vector, bytes", lambda point: point.bytes, size_text)
WORKERS = XAxis("workers", lambda point: point.workers, lambda count: f"{count:g}")
TIME = YAxis("time per call", lambda _point, time: time, _set_time_scale)
BANDWIDTH = YAxis("bus bandwidth, GB/s", Point.bandwidth, _set_bandwidth_scale)

# ---- tiles ----


def _draw_curve(axes: Any, curve: Curve, xs: list[float], y_axis: YAxis) -> None:
    marker_distance = 1 + len(curve.points) // MOST_MARKERS
    measured = [y_axis.value(point, point.time) for point in curve.points]
    axes.plot(xs, measured, markevery=marker_distance, label="measured", **curve.style)
    if any(point.predicted > 0 for point in curve.points):
        predicted = [y_axis.value(point, point.predicted) for point in curve.points]
        style = {**curve.style, **PREDICTION}
        axes.plot(xs, predicted, markevery=marker_distance, **style)


def _draw_intervals(axes: Any, curve: Curve, xs: list[float], y_axis: YAxis) -> None:
    positions = []
    slow_ends = []
    fast_ends = []
    for x, point in zip(xs, curve.points):
        if point.error > 0:
            shortest = max(point.time - point.error, LEAST_TIME_SHARE * point.time)
            positions.append(x)
            slow_ends.append(y_axis.value(point, point.time + point.error))
            fast_ends.append(y_axis.value(point, shortest))
    if positions:
        color = curve.style["color"]
        axes.vlines(positions, slow_ends, fast_ends, color=color, linewidth=0.7, label="interval")


def _draw_tile(
    page: Page,
    curves: list[Curve],
    x_axis: XAxis,
    y_axis: YAxis,
    left: float,
    top: float,
    width: float,
) -> float:
    axes, bottom = page.chart(left, top, width, y_axis.title, x_axis.label)
    positions = [x_axis.position(point) for curve in curves for point in curve.points]
    shifted_xs = []
    for index, curve in enumerate(curves):
        shift = canvas.aside(index, len(curves), positions)
        xs = [x_axis.position(point) * shift for point in curve.points]
        _draw_curve(axes, curve, xs, y_axis)
        shifted_xs.append(xs)
    y_axis.set_scale(axes)  # This comes first, because wide intervals must not set the scale.
    for curve, xs in zip(curves, shifted_xs):
        _draw_intervals(axes, curve, xs, y_axis)
    canvas.count_axis(axes, positions, x_axis.tick_text)
    return bottom


# ---- the page ----


def _panels_of(points: Sequence[Point]) -> list[Panel]:
    counts = sorted({point.workers for point in points})
    sizes = {point.bytes for point in points}
    if len(sizes) == 1 and len(counts) > 1:
        return [Panel(f"Vectors of {size_text(points[0].bytes)} bytes", counts, WORKERS)]
    return [Panel(plural(int(count), "worker"), [count], SIZE) for count in counts]


def _draw_panel(page: Page, panel: Panel, curves: Sequence[Curve], top: float) -> float:
    shown = []
    for curve in curves:
        points = [point for point in curve.points if point.workers in panel.worker_counts]
        shown.append(Curve(curve.style, sorted(points, key=panel.x_axis.position)))
    y_axes = [TIME]
    if max(panel.worker_counts) > 1:  # One worker has no bus bandwidth.
        y_axes.append(BANDWIDTH)
    tiles = [functools.partial(_draw_tile, page, shown, panel.x_axis, y_axis) for y_axis in y_axes]
    top = page.rule(top)
    top = page.paragraph(
        MARGIN, top, page.inner, page.wording.of(panel.title), PANEL_TITLE_POINTS, "bold"
    )
    # The rule below the panel brings its own gap.
    return page.tiles(top + PANEL_TITLE_GAP, tiles) - ROW_GAP


def _name_of(point: Point) -> str:
    return f"{point.spec} on {plural(int(point.workers), 'worker')}"


def _notes(points: Sequence[Point]) -> list[str]:
    timed = [point for point in points if point.time > 0]
    lines = ["Bus bandwidth: bytes / time × 2 (n − 1) / n, as in nccl-tests."]
    repeats = {int(point.repeats) for point in timed if point.error >= 0 and point.repeats > 1}
    if repeats:
        counts = " or ".join(map(str, sorted(repeats)))
        lines.append(f"Vertical bars: 95 % intervals of {counts} repeats within one job.")
    if any(math.isnan(point.error) and point.settings["mode"] != "simulated" for point in timed):
        lines.append("Points without a bar have no interval: use chorale bench --repeats=5.")
    if any(point.bytes == 0 for point in timed):
        lines.append("Vectors of 0 bytes are not drawn.")
    lines += [f"Wrong results: {_name_of(point)}." for point in points if point.wrong > 0]
    lines += [f"Refused: {_name_of(point)}: {point.refused}" for point in points if point.refused]
    return list(dict.fromkeys(lines))


def _drawable(points: Sequence[Point]) -> list[Point]:
    """Return the points that fit logarithmic axes, by size. Raises Failure if there are none."""
    drawable = [point for point in points if point.time > 0 and point.bytes > 0]
    if not drawable:
        refusals = [point.refused for point in points if point.refused]
        reason = f" ({refusals[0]})" if refusals else ""
        raise Failure(f"no row has a time and a size above 0{reason}: run chorale bench again")
    return sorted(drawable, key=lambda point: point.bytes)


def figure(
    pyplot: Any, points: Sequence[Point], width: float, wording: Wording | None = None
) -> Any:
    drawable = _drawable(points)
    curves = []
    keys: list[Key] = []
    points_by_label = bench.curves_of(drawable)
    for label, style in canvas.curve_styles(points_by_label).items():
        curves.append(Curve(style, points_by_label[label]))
        keys.append((style, label))
    if any(point.predicted > 0 for point in drawable):
        style = {**canvas.curve_style(0), **PREDICTION, "color": canvas.INK}
        keys.append((style, "hollow: simulator's prediction"))

    page = Page(pyplot, width, wording)
    top = page.heading("Time per call by algorithm", ", ".join(bench.common_settings(drawable)))
    top = page.keys(MARGIN, top, page.inner, keys)
    for panel in _panels_of(drawable):
        top = _draw_panel(page, panel, curves, top)
    return page.finish(top, _notes(points))
