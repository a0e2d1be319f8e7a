"""The README's first figure: the efficiencies of ranking.py, and the accuracies of five_ways.py."""

from __future__ import annotations

import functools
from statistics import fmean
from typing import Any, NamedTuple

import ranking

from chorale.lab.tables import Rows, column, where
from chorale.plots import canvas
from chorale.plots.canvas import Style
from chorale.plots.page import MARGIN, PAGE_INCHES, Page
from chorale.plots.scaling import CHART_INCHES, TITLE_POINTS
from chorale.results.networks import STEP_ERROR
from reports import five_ways_bits


class Method(NamedTuple):
    name: str
    simulated_as: str
    trained_as: str


BUFFERING = "double-buffered:predict=none"
METHODS = (
    Method("ring", "ring", "ring"),
    Method("halving-doubling", "recursive-halving-doubling", "ring"),
    Method("hierarchical", "hierarchical", "ring"),
    Method("forward overlap", ranking.FORWARD, "ring"),
    Method("double buffering", BUFFERING, BUFFERING),
    Method("gossip", "gossip", "gossip"),
    Method("4-bit gradients", ranking.FEW_BITS, five_ways_bits.METHODS[0]),
)
PREDICTING = Method("with prediction", BUFFERING, "double-buffered:predict=local")
MOST_GBIT_PER_S = 15  # All curves are flat beyond this.
GROUP_WIDTH = 0.5  # The points of one bandwidth take this share of the way to the next.
NAMES_INCHES = 0.55  # The names at the accuracies' axis need this much more room than numbers.
NOTES = (
    "Left: Tesla P100 GPUs at batch 32, with 4 GPUs per node. The points of each bandwidth stand "
    "side by side, so that no curve hides another. Forward overlap uses hierarchical. The 4-bit "
    "gradients also use forward overlap.",
    STEP_ERROR,
    "Right: real trainings of 6 epochs on Fashion-MNIST with 16 workers, one point for each seed. "
    "The first four are exact, and share their trainings. Double buffering is shown with "
    "ChainerMN's rule, and with weight prediction.",
)


def _draw_efficiencies(
    page: Page, rows: Rows, styles: list[Style], left: float, top: float, width: float
) -> float:
    title = f"Simulated parallel efficiency on {ranking.WORKERS} GPUs"
    top = page.paragraph(left, top, width, title, TITLE_POINTS, "bold")
    axes, bottom = page.chart(left, top, width, "", "Gbit/s per node", CHART_INCHES)
    rates = [rate for rate in ranking.figure_rates(rows) if rate <= MOST_GBIT_PER_S]
    for index, (method, style) in enumerate(zip(METHODS, styles)):
        shift = GROUP_WIDTH * (0.5 - index / (len(METHODS) - 1))  # Faster curves stay above.
        percents = [100 * ranking.efficiency(rows, method.simulated_as, rate) for rate in rates]
        axes.plot(
            [place + shift for place in range(len(rates))], percents, label=method.name, **style
        )
    axes.set_xticks(range(len(rates)), [f"{rate:g}" for rate in rates])
    axes.set_ylim(0, 103)
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g} %")
    return bottom


def _draw_accuracies(
    page: Page, rows: Rows, styles: list[Style], left: float, top: float, width: float
) -> float:
    top = page.paragraph(left, top, width, "Test accuracy", TITLE_POINTS, "bold")
    axes, bottom = page.chart(
        left + NAMES_INCHES, top, width - NAMES_INCHES, "", "top-1 accuracy, %", CHART_INCHES
    )
    runs = [*where(rows, purpose="final", trainer="chorale"), *where(rows, purpose="bits")]
    lines = list(zip(METHODS, styles))
    place = [method.trained_as for method in METHODS].index(BUFFERING)
    lines.insert(place + 1, (PREDICTING, styles[place]))
    for index, (method, style) in enumerate(lines):
        percents = [100 * top1 for top1 in column(runs, "top1", allreduce=method.trained_as)]
        points = {**style, "linestyle": "none", "label": method.name}
        axes.plot(percents, [index] * len(percents), **points)
        mean = fmean(percents)
        above = {"xytext": (0, 5), "textcoords": "offset points", "ha": "center"}
        axes.annotate(f"{mean:.1f}", (mean, index), **above)
    axes.set_yticks(range(len(lines)), [method.name for method, _ in lines])
    axes.set_ylim(len(lines) - 0.5, -0.8)
    axes.margins(x=0.12)
    return bottom


def figure(simulations: Rows, trainings: Rows) -> Any:
    page = Page(canvas.import_pyplot(), PAGE_INCHES)
    styles = list(canvas.curve_styles(method.simulated_as for method in METHODS).values())
    top = page.heading("Speed and accuracy of ResNet-50", "")
    keys = [(style, method.name) for method, style in zip(METHODS, styles)]
    top = page.keys(MARGIN, top, page.inner, keys) + MARGIN
    tiles = [
        functools.partial(_draw_efficiencies, page, simulations, styles),
        functools.partial(_draw_accuracies, page, trainings, styles),
    ]
    return page.finish(page.footnotes(page.tiles(top, tiles), NOTES), [])
