"""Draws parallel efficiency over the bandwidth, for networks that differ in nothing else.

With enough worker counts, a panel beside it shows their curves at one of the bandwidths."""

from __future__ import annotations

import functools
import math
from typing import Any, Mapping, Sequence

from chorale._common.errors import Failure
from chorale.plots import canvas, scaling
from chorale.plots.canvas import QUIET, Style
from chorale.plots.page import MARGIN, PAGE_INCHES, Page, Tile
from chorale.plots.wording import Wording
from chorale.results import bandwidths, layouts, networks
from chorale.results.bandwidths import Point, Series
from chorale.results.cells import Cell
from chorale.results.networks import Network

BITS_PER_GIGABIT = 1e9
X_LABEL = "bandwidth per node, Gbit/s"
ALIKE_COLOR = "#f1f3f5"
ALIKE_TEXT_HEIGHT = 0.05  # as a share of the axis


def _gigabits(series: Series) -> list[float]:
    return [point.bits_per_s / BITS_PER_GIGABIT for point in series.points]


def _points_with_curves(series: Series) -> list[Point]:
    return [point for point in series.points if point.network.has_curves]


def _limits(series: Series) -> tuple[float, float]:
    """Both panels have the same vertical axis."""
    with_curves = [point.network for point in _points_with_curves(series)]
    return scaling.limits_of([*series.cells, *networks.cells_of(with_curves)])


def _draw_curve(axes: Any, series: Series, spec: str, style: Style) -> None:
    """A cell without a result is a gap, and an uncertain one is hollow."""
    cells = [point.cells.get(spec) for point in series.points]
    xs = _gigabits(series)
    ys = [100 * cell.efficiency if cell else math.nan for cell in cells]
    axes.plot(xs, ys, label=spec, zorder=3, **style)
    for cell, x, y in zip(cells, xs, ys):
        if cell is None or math.isnan(y):
            continue
        if cell.mark:
            axes.plot(x, y, zorder=4, **{**style, "markerfacecolor": "white"})
        if cell.signs:
            axes.annotate(cell.signs, (x, y), xytext=(2.5, 2.5), textcoords="offset points")
        if cell.error > 0:
            axes.errorbar(x, y, yerr=100 * cell.error, color=style["color"], elinewidth=0.7)


def _shade_alike(axes: Any, series: Series) -> None:
    alike = bandwidths.alike_points(series)
    if len(alike) < 2:
        return
    first, last = alike[0].bits_per_s / BITS_PER_GIGABIT, alike[-1].bits_per_s / BITS_PER_GIGABIT
    axes.axvspan(first, last, color=ALIKE_COLOR, linewidth=0, zorder=0)
    text = f"from {alike[0].name},\nall within\n{100 * bandwidths.ALIKE:g} points"
    place = {"transform": axes.get_xaxis_transform(), "ha": "center"}
    axes.text(math.sqrt(first * last), ALIKE_TEXT_HEIGHT, text, color=QUIET, **place)


def _draw_title(
    page: Page, title: str, network: Network, left: float, top: float, width: float
) -> float:
    title = page.wording.of(", ".join(filter(None, [network.name, title])))
    top = page.paragraph(left, top, width, title, scaling.TEXT_POINTS, "bold")
    layout = layouts.phrase(network.cells, scaling.worker_noun(network))
    facts = ", ".join(filter(None, [network.mode, layout, network.assumptions]))
    return page.paragraph(left, top, width, facts, color=QUIET)


def _draw_series(
    page: Page, series: Series, styles: Mapping[str, Style], left: float, top: float, width: float
) -> float:
    title = f"By bandwidth, on {series.workers} {scaling.worker_noun(series.network)}s"
    top = _draw_title(page, title, series.network, left, top, width)
    y_label = "parallel efficiency" if page.wording.is_bare else ""  # Otherwise the title says it.
    axes, bottom = page.chart(left, top, width, "", X_LABEL, scaling.CHART_INCHES, y_label)
    for spec in styles:
        if spec in series.labels:
            _draw_curve(axes, series, spec, styles[spec])
    canvas.count_axis(axes, _gigabits(series), canvas.plain_number)
    axes.set_ylim(*_limits(series))
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g} %")
    _shade_alike(axes, series)
    return bottom


def _draw_counts(
    page: Page, series: Series, styles: Mapping[str, Style], left: float, top: float, width: float
) -> float:
    """Draw the curves over the worker count, at the bandwidth where the algorithms differ most."""
    point = max(_points_with_curves(series), key=bandwidths.spread)
    network = point.network
    title = f"By {scaling.worker_noun(network)} count, at {point.name} per node"
    top = _draw_title(page, title, network, left, top, width)
    return scaling.draw_chart(page, network, styles, _limits(series), left, top, width)


def _tiles_of(page: Page, series: Series, styles: Mapping[str, Style]) -> list[Tile]:
    drawers = [_draw_counts, _draw_series] if _points_with_curves(series) else [_draw_series]
    return [functools.partial(drawer, page, series, styles) for drawer in drawers]


def _in_legend_order(cells: Sequence[Cell]) -> list[Cell]:
    """The exact algorithms come first, and the usual ones lead each kind."""

    def position(cell: Cell) -> tuple[bool, int]:
        usual = networks.USUAL
        return cell.inexact, usual.index(cell.spec) if cell.spec in usual else len(usual)

    return sorted(cells, key=position)


def draw(
    pyplot: Any,
    sweeps: Sequence[Network],
    width: float = PAGE_INCHES,
    wording: Wording | None = None,
) -> Any:
    """Return a figure with one or two panels for each series. Raises Failure if there is none."""
    found = bandwidths.series_of(sweeps)
    if not found:
        cure = "sweep with several bandwidths in --platform or --link"
        raise Failure(f"no two networks differ only in their bandwidth: {cure}")
    shown = [point.network for series in found for point in series.points]
    cells = _in_legend_order([cell for series in found for cell in series.cells])
    shared = scaling.styles_of(sweeps)
    styles = {cell.spec: {**shared[cell.spec], **scaling.BOLD_LINES} for cell in cells}
    keys = {cell.spec: (styles[cell.spec], scaling.key_of(cell, shown)) for cell in cells}
    page = Page(pyplot, width, wording)
    title = scaling.heading_of(cells, "Parallel efficiency by bandwidth")
    top = page.heading(title, scaling.subtitle_of(shown, list(styles)))
    top = page.keys(MARGIN, top, page.inner, list(keys.values())) + MARGIN
    top = page.tiles(top, [tile for series in found for tile in _tiles_of(page, series, styles)])
    error_note = networks.STEP_ERROR if any(cell.simulated for cell in cells) else ""
    notes = [note for note in (error_note, scaling.marks_note(networks.cells_of(shown))) if note]
    return page.finish(page.footnotes(top, notes), [])
