"""Compares the algorithms of a sweep, with one panel for each mode and link.

The figure is one paper column wide for one algorithm, and page-wide for several.
"""

from __future__ import annotations

import functools
import math
import sys
from typing import Any, NamedTuple

from chorale._common.errors import Failure
from chorale.plots import canvas, scaling, step_bars
from chorale.results import networks, published, runs
from chorale.plots.canvas import INK, QUIET
from chorale.plots.fonts import SMALL
from chorale.plots.page import COLUMN_INCHES, MARGIN, PAGE_INCHES, Page, Tile
from chorale.results.cells import Cell
from chorale.results.networks import Network
from chorale.plots.step_bars import Bar
from chorale.plots.wording import Wording

CONTROL = {"color": "#9aa1aa", "linewidth": 0.9, "linestyle": "-", "marker": ""}
PUBLISHED = {"color": INK, "marker": "*", "markersize": 7, "markeredgewidth": 0, "linestyle": "none", "zorder": 6, "label": "published"}
PREDICTED = {"color": "#bfc3c8", "linewidth": 2.8, "solid_capstyle": "butt", "zorder": 1.8, "label": "predicted"}


class Reference(NamedTuple):
    """A curve that is not from the sweep."""

    style: dict[str, Any]
    name: str
    points: dict[int, float]  # efficiency by worker count


def style_of(spec: str, specs: dict[str, canvas.Style]) -> dict[str, Any]:
    return dict(CONTROL) if spec == networks.CONTROL else specs[spec]


def bar_of(cell: Cell, label: str) -> Bar:
    figure = f"{cell.mark} {cell.percent(0)} %".strip() if cell.efficiency > 0 else cell.mark
    return Bar(label, cell.step, cell.number("compute_ms"), cell.number("exposed_ms"), cell.step_error, cell.predicted,
               figure, bool(cell.mark), cell.row["status"])  # fmt: skip


def bars_by_run(network: Network, count: int) -> list[Bar]:
    """Return the bars in the order of the ranking. Algorithms that share a run share a bar."""
    groups: dict[object, list[Cell]] = {}
    for place in network.rankings[count]:
        groups.setdefault(place.cell.run if place.cell.ok else place.cell, []).append(place.cell)
    return [bar_of(cells[0], " = ".join(cell.label for cell in cells)) for cells in groups.values()]


def bars_by_spec(network: Network, count: int) -> dict[str, Bar]:
    """Return a bar for each of the network's algorithms, in the order of its largest worker count."""
    cells = {place.cell.spec: place.cell for place in network.rankings[count]}
    return {spec: bar_of(cells[spec], label) if spec in cells else Bar(label, math.nan, math.nan, math.nan, remark="no row")
            for spec, label in network.labels.items()}  # fmt: skip


def draw_curve(axes: Any, cells: list[Cell], style: dict[str, Any], aside: float) -> None:
    """Draw one algorithm. A cell without a result is a gap, and an uncertain one is hollow."""
    xs, ys = [cell.workers * aside for cell in cells], [100 * cell.efficiency for cell in cells]
    axes.plot(xs, ys, label=cells[0].spec, zorder=2 if cells[0].control else 3, **style)
    if any(cell.error > 0 for cell in cells):
        errors = [100 * cell.error if cell.error > 0 else 0 for cell in cells]
        axes.errorbar(xs, ys, yerr=errors, fmt="none", color=style["color"], elinewidth=0.7, zorder=2)
    for x, y, cell in zip(xs, ys, cells):
        if cell.mark and y > 0:
            axes.plot(x, y, zorder=4, **{**style, "marker": style["marker"] or "o", "markerfacecolor": "white"})
            axes.annotate(cell.mark, (x, y), xytext=(2.5, -7), textcoords="offset points", fontweight="bold")


def references_of() -> list[Reference]:
    """Return ChainerMN's points and the prediction for them."""
    found = [Reference(PUBLISHED, "ChainerMN, blog post of 2017 (read from its chart)", published.points())]
    try:
        found.append(Reference(PREDICTED, "simulated with its settings, fitted on 8 GPUs", published.simulate()))
    except Failure as error:
        print(f"plot: the prediction for ChainerMN is left out: {error}", file=sys.stderr)
    return found


def draw_curves(page: Page, shown: list[Cell], specs: dict[str, canvas.Style], references: list[Reference], left: float, top: float,
                width: float) -> float:  # fmt: skip
    axes, bottom = page.chart(left, top, width, "efficiency", "workers", 1.55 if shown else 0.7)
    curves: dict[str, list[Cell]] = {}
    for cell in sorted(shown, key=lambda cell: cell.workers):
        curves.setdefault(cell.spec, []).append(cell)
    counts = [cell.workers for cell in shown]
    for style, _, points in references:
        axes.plot(list(points), [100 * value for value in points.values()], **style)
        counts += points
    for index, (spec, cells) in enumerate(curves.items()):
        draw_curve(axes, cells, style_of(spec, specs), canvas.aside(index, len(curves), counts))
    canvas.count_axis(axes, counts)
    axes.set_ylim(0, 106 * max([1, *(cell.efficiency for cell in shown if cell.efficiency > 0)]))
    axes.locator_params(axis="y", nbins=5 if shown else 3, steps=[1, 2.5, 5, 10])
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g} %")
    return bottom


def tiles_of(page: Page, network: Network, specs: dict[str, canvas.Style]) -> tuple[list[Tile], list[Bar]]:
    """Return a network's tiles, and their bars. Curves come with the bars of the largest worker count."""
    counts = list(network.rankings)
    references = references_of() if published.shares_assumptions(network) else []
    curves = network.has_curves or bool(references)
    if len(counts) == 2 and not curves and page.wide:
        pair = [(list(bars_by_spec(network, count).values()), network.team(count)) for count in counts]
        limit = max(step_bars.limit_of(some) for some, _ in pair)
        return [functools.partial(step_bars.draw_pair, page, pair, "efficiency", limit)], pair[0][0] + pair[1][0]
    if curves:  # Predictions are shown in the bars, so cells that have one always get a bar.
        counts = [counts[-1], *(n for n in counts[:-1] if any(p.cell.predicted > 0 for p in network.rankings[n]))]
    bars = {count: bars_by_run(network, count) for count in counts}
    if curves:  # The first bars are also the legend of the curves.
        bars[counts[0]] = [bar._replace(curve=style_of(spec, specs)) for spec, bar in bars_by_spec(network, counts[0]).items()]
    limit = max(map(step_bars.limit_of, bars.values()))

    def draw_bars(count: int, left: float, top: float, width: float) -> float:
        bottom = step_bars.draw(page, bars[count], network.team(count), "efficiency", limit, left, top, width)
        keys = [(one.style, one.name) for one in references if count == counts[0]]
        return page.keys(left, bottom + 0.1, width, keys) if keys else bottom

    tiles: list[Tile] = [functools.partial(draw_curves, page, network.cells, specs, references)] if curves else []
    tiles += [functools.partial(draw_bars, count) for count in counts]
    return tiles, [bar for count in counts for bar in bars[count]]


def draw_title(page: Page, network: Network, top: float) -> float:
    title = network.title if network.name else network.title[0].upper() + network.title[1:]
    in_title = page.wide and network.layout  # A column has room for the layout only in the smaller type.
    title = page.wording.with_suffix(title, f", {network.layout}" if in_title else "")
    top = page.paragraph(MARGIN, page.rule(top), page.inner, title, SMALL + 2, "bold")
    settings = "; ".join(filter(None, ["" if in_title else network.layout, network.full_setup]))
    return page.paragraph(MARGIN, top, page.inner, settings, color=QUIET) + 0.03


def draw_chainermn(page: Page, top: float) -> float:
    """Draw ChainerMN's points in a panel of their own, because the sweep's curves have other assumptions."""
    references = references_of()

    def legend(left: float, top: float, width: float) -> float:
        top = page.keys(left, top + 0.14, width, [(one.style, one.name) for one in references])
        return page.paragraph(left, top + 0.05, width, "An older GPU, no overlap of exchange and backward pass, and the "
                              "framework's own costs: do not compare these points with the sweep's.", color=QUIET)  # fmt: skip

    top = page.paragraph(MARGIN, page.rule(top) if top > MARGIN else top, page.inner, "The simulator versus ChainerMN's measurements", SMALL + 2, "bold")
    return page.tiles(top + 0.03, [functools.partial(draw_curves, page, [], {}, references), legend]) - 0.04


def notes(found: list[Network], bars: list[Bar], origins: list[dict[str, Any]]) -> list[str]:
    """Return the caption: marks, machine and commit."""
    lines = [f"{mark} {meaning}." for mark, meaning in networks.marks_of(found).items()]
    lines += filter(None, [networks.error_note(found, "Real steps are usually slower.")])
    if any(" = " in bar.label for bar in bars):
        lines.append("= identical schedules at this worker count, timed in one run.")
    cells = [cell for network in found for cell in network.cells]
    commits = sorted({cell.row["commit"] for cell in cells} - {""})
    facts = [f"commit {commits[0]}" if len(commits) == 1 else f"{len(commits)} versions of the program"] * bool(commits)
    real = [cell.row for cell in cells if not cell.simulated]
    if any(row["launcher"] in runs.CLUSTER_LAUNCHERS and row["mode"] == "measured" for row in real):
        facts[:0] = sorted({row["processor"] for row in real} - {""})  # provenance.json describes the login node.
    elif real:
        hosts = (f"{one['processor']}, {one.get('cores', '?')} cores" for one in origins if "processor" in one)
        facts[:0] = dict.fromkeys(hosts)
    return lines + [f"Run with: {'; '.join(facts)}."] * bool(facts)


def draw(pyplot: Any, found: list[Network], origins: list[dict[str, Any]], width: float | None = None, chainermn: bool = True,
         wording: Wording | None = None, styles: dict[str, canvas.Style] | None = None) -> Any:
    """Return the figure of these networks. `origins` holds the provenance of their sweeps. `chainermn` allows its panel.
    A figure of only some of a sweep's networks needs the `styles` of them all."""
    names = dict.fromkeys(cell.spec for network in found for cell in network.cells)
    specs = styles or scaling.styles_of(found)
    page = Page(pyplot, width or (PAGE_INCHES if len(names) > 1 else COLUMN_INCHES), wording)
    panels = [tiles_of(page, network, specs) for network in found]
    bars = [bar for _, some in panels for bar in some]
    top = page.heading("Step time and efficiency by algorithm", "Efficiency: throughput on n workers / (n × throughput on "
                       "one worker of the same mode).")  # fmt: skip
    top = page.keys(MARGIN, top, page.inner, step_bars.keys(bars))
    for network, (tiles, _) in zip(found, panels):
        top = page.tiles(draw_title(page, network, top), tiles) - 0.04
        for sentence in network.forms:
            top = page.paragraph(MARGIN, top, page.inner, sentence)
    if chainermn and any(map(published.applies, found)) and not any(map(published.shares_assumptions, found)):
        top = draw_chainermn(page, top)
    return page.finish(top, notes(found, bars, origins))
