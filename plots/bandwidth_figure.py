"""Draws parallel efficiency over the bandwidth, for networks that differ in nothing else.

usage: bandwidth_figure.py RUNS.csv bandwidth.png     (or .pdf, .svg)
"""

from __future__ import annotations

import functools
import math
import sys
from typing import Any, Mapping, Sequence

from chorale._common.errors import Failure
from chorale.plots import canvas, scaling
from chorale.plots.canvas import QUIET, Style
from chorale.plots.page import MARGIN, PAGE_INCHES, Page
from chorale.plots.wording import Wording
from chorale.results import bandwidths, networks, runs
from chorale.results.bandwidths import Series
from chorale.results.networks import Network

BITS_PER_GIGABIT = 1e9


def _gigabits(series: Series) -> list[float]:
    return [point.bits_per_s / BITS_PER_GIGABIT for point in series.points]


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


def _draw_series(
    page: Page, series: Series, styles: Mapping[str, Style], left: float, top: float, width: float
) -> float:
    title = page.wording.of(series.heading)
    top = page.paragraph(left, top, width, title, scaling.TEXT_POINTS, "bold")
    top = page.paragraph(left, top, width, series.network.full_setup, color=QUIET)
    x_label, y_label = "bandwidth per node, Gbit/s", "parallel efficiency"
    axes, bottom = page.chart(left, top, width, "", x_label, scaling.CHART_INCHES, y_label)
    for spec in series.labels:
        _draw_curve(axes, series, spec, styles[spec])
    canvas.count_axis(axes, _gigabits(series), canvas.plain_number)
    axes.set_ylim(*scaling.limits_of(series.cells))
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g} %")
    conclusion = " ".join(bandwidths.sentences(series))
    if page.wording.is_bare:
        page.wording.omitted.append(conclusion)
        return bottom
    return page.paragraph(left, bottom, width, conclusion)


def draw(
    pyplot: Any,
    sweeps: Sequence[Network],
    width: float = PAGE_INCHES,
    wording: Wording | None = None,
) -> Any:
    """Return a figure with a panel for each series. Raises Failure if there is none."""
    found = bandwidths.series_of(sweeps)
    if not found:
        cure = "sweep with several bandwidths in --platform or --link"
        raise Failure(f"no two networks differ only in their bandwidth: {cure}")
    shown = [point.network for series in found for point in series.points]
    cells = [cell for series in found for cell in series.cells]
    styles = scaling.styles_of(sweeps)
    keys = {cell.spec: (styles[cell.spec], scaling.key_of(cell, shown)) for cell in cells}
    page = Page(pyplot, width, wording)
    top = page.heading("Parallel efficiency by bandwidth", "")
    top = page.keys(MARGIN, top, page.inner, list(keys.values())) + MARGIN
    top = page.tiles(top, [functools.partial(_draw_series, page, each, styles) for each in found])
    return page.finish(page.footnotes(top, scaling.notes_of(shown, cells)), [])


def main(table: str, picture: str) -> None:
    found = networks.group(networks.rows_of(table))
    canvas.check_format(picture)
    canvas.save(draw(canvas.import_pyplot(), found), picture)


if __name__ == "__main__":
    sys.exit(runs.run("bandwidth_figure.py", main))
