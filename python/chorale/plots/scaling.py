"""Draws a sweep's one picture: parallel efficiency over the worker count, for each network."""

from __future__ import annotations

import functools
import math
from typing import Any, Mapping, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.plots import canvas
from chorale.plots.canvas import QUIET, Style
from chorale.plots.fonts import SMALL
from chorale.plots.page import MARGIN, PAGE_INCHES, Page
from chorale.plots.wording import Wording
from chorale.results import layouts, networks, published, released
from chorale.results.cells import MARKS, MEETINGS, Cell, exchange_settings
from chorale.results.networks import USUAL, Network
from chorale.results.text import conclusion

MOST_CURVES = len(canvas.COLORS)
SHORT_NAMES = {"recursive-halving-doubling": "halving-doubling"}
PLATFORM_TITLES = {
    published.PLATFORM: "ChainerMN's FDR InfiniBand",
    "ethernet-10g": "Ethernet at 10 Gbit/s",
}
FURTHER_COSTS = ("inject", "host-overhead", "staging")  # Settings that end so are not the network.
BOLD_LINES: Style = {"linewidth": 1.4, "markersize": 4}

CHART_INCHES = 1.9  # the height of the axes
VALUES_INCHES = 0.3  # beside the axes, for each curve's last value
VALUE_DISTANCE = 0.062  # between two such values, as a share of the axis
AXIS_STEP = 10  # The axis begins at a multiple of this many percent,
HIGHEST_AXIS_START = 50  # and at most here, so that small differences look small.
AXIS_HEADROOM = 3  # percent
TEXT_POINTS = SMALL + 1


class Curve(NamedTuple):
    spec: str
    cells: list[Cell]  # by rising worker count


class Title(NamedTuple):
    name: str
    layout: str  # with its comma, or empty


def all_specs(found: Sequence[Network]) -> list[str]:
    """Return the algorithms, with the fastest of the first network in front."""
    every = [spec for network in found for spec in network.labels if spec != networks.CONTROL]
    return list(dict.fromkeys(every))


def specs_of(found: Sequence[Network]) -> list[str]:
    """Choose all algorithms if they are few. Else take the winners, and the usual or fastest."""
    every = all_specs(found)
    usual = [spec for spec in USUAL if spec in every]
    winners = [spec for network in found for spec in conclusion.leaders(network)]
    needed = list(dict.fromkeys([*usual, *winners]))
    if len(every) > MOST_CURVES and len(usual) > 1:
        return needed
    others = [spec for spec in every if spec not in needed]
    return [*needed, *others][: max(MOST_CURVES, len(needed))]


def styles_of(sweeps: Sequence[Network]) -> dict[str, Style]:
    """Return each algorithm's style for all figures. Those of this picture differ in colour."""
    pictured = specs_of([network for network in sweeps if network.has_curves])
    return canvas.curve_styles([*sorted(pictured), *sorted(all_specs(sweeps))])


def curves_of(network: Network, specs: Sequence[str]) -> list[Curve]:
    cells = sorted(network.cells, key=lambda cell: cell.workers)
    curves = [Curve(spec, [cell for cell in cells if cell.spec == spec]) for spec in specs]
    return [curve for curve in curves if curve.cells]


def label_of(cell: Cell) -> str:
    algorithm = cell.row["allreduce"]
    return cell.label.replace(algorithm, SHORT_NAMES.get(algorithm, algorithm))


def gossip_level(spec: str, found: Sequence[Network]) -> str:
    """Return between what a method gossips on each network's most workers, such as "nodes".

    Return "" for a method without a fixed graph.
    """
    curves = [curve for network in found for curve in curves_of(network, [spec])]
    levels = dict.fromkeys(curve.cells[-1].row["gossip_over"] for curve in curves)
    return " or ".join(level for level in levels if level and level != MEETINGS)


def key_of(cell: Cell, found: Sequence[Network]) -> str:
    """Return a curve's label with the level of its gossip."""
    level = gossip_level(cell.spec, found)
    if not level:
        return label_of(cell)
    return label_of(cell).replace(cell.spec_with_period, f"{cell.spec_with_period} between {level}")


def counts_gpus(network: Network) -> bool:
    """False for real training on the CPU. Profiles stand for a GPU unless the user wrote them."""
    return network.field("device") != "cpu"


def worker_noun(network: Network) -> str:
    return "GPU" if counts_gpus(network) else "worker"


def title_of(network: Network) -> Title:
    platform = network.field("platform")
    is_described = network.mode == "simulated" and platform in PLATFORM_TITLES and not network.name
    layout = layouts.phrase(network.cells, worker_noun(network))
    if not is_described:
        return Title(network.title, f", {layout}" if layout else "")
    size = max(layouts.of_cell(cell).size for cell in network.cells)
    if published.has_its_nodes(network):  # Rows up to 0.6.0 do not record them.
        size = published.GPUS_PER_NODE
    return Title(PLATFORM_TITLES[platform], f", {plural(size, 'GPU')} per node" if size else "")


def limits_of(cells: Sequence[Cell]) -> tuple[float, float]:
    """Return the ends of the axis that all networks share, in percent."""
    values = [100 * cell.efficiency for cell in cells if cell.efficiency > 0]
    lowest = AXIS_STEP * math.floor((min(values, default=0) - AXIS_HEADROOM) / AXIS_STEP)
    return max(0, min(lowest, HIGHEST_AXIS_START)), max([100, *values]) + AXIS_HEADROOM


def spread(values: Sequence[float], distance: float, highest: float) -> list[float]:
    """Move falling values down until they are `distance` apart."""
    placed: list[float] = []
    for value in values:
        placed.append(min(value, placed[-1] - distance if placed else highest))
    return placed


def draw_curve(axes: Any, curve: Curve, style: Style) -> None:
    """One worker has an efficiency of 100 % by definition. An uncertain point is hollow."""
    xs = [1, *(cell.workers for cell in curve.cells)]
    ys = [100, *(100 * cell.efficiency for cell in curve.cells)]
    axes.plot(xs, ys, label=curve.spec, zorder=3, **style)
    for cell, x, y in zip(curve.cells, xs[1:], ys[1:]):
        if cell.mark:
            axes.plot(x, y, zorder=4, **{**style, "markerfacecolor": "white"})
        if cell.notes and cell is not curve.cells[-1]:  # The last value shows its own notes.
            axes.annotate(cell.notes, (x, y), xytext=(2.5, 2.5), textcoords="offset points")
        if cell.error > 0:
            axes.errorbar(x, y, yerr=100 * cell.error, color=style["color"], elinewidth=0.7)


def write_last_values(axes: Any, curves: Sequence[Curve], styles: Mapping[str, Style]) -> None:
    most = max(curve.cells[-1].workers for curve in curves)
    last = [curve.cells[-1] for curve in curves]
    last = [cell for cell in last if cell.workers == most and cell.efficiency > 0]
    last.sort(key=lambda cell: -cell.efficiency)
    low, high = axes.get_ylim()
    distance = VALUE_DISTANCE * (high - low)
    heights = spread([100 * cell.efficiency for cell in last], distance, high)
    lift = max(0.0, low - min(heights, default=low))
    for cell, height in zip(last, heights):
        axes.text(
            1.01,
            height + lift,
            f"{100 * cell.efficiency:.0f} %{cell.signs}",
            transform=axes.get_yaxis_transform(),
            va="center",
            weight="bold",
            color=styles[cell.spec]["color"],
        )


def draw_network(
    page: Page,
    network: Network,
    styles: Mapping[str, Style],
    limits: tuple[float, float],
    left: float,
    top: float,
    width: float,
) -> float:
    top = page.paragraph(
        left, top, width, page.wording.with_suffix(*title_of(network)), TEXT_POINTS, "bold"
    )
    top = page.paragraph(left, top, width, network.assumptions, color=QUIET)
    return draw_chart(page, network, styles, limits, left, top, width)


def draw_chart(
    page: Page,
    network: Network,
    styles: Mapping[str, Style],
    limits: tuple[float, float],
    left: float,
    top: float,
    width: float,
) -> float:
    unit = f"{worker_noun(network)}s"
    y_label = "parallel efficiency" if page.wording.is_bare else ""  # Otherwise the title says it.
    axes, bottom = page.chart(left, top, width - VALUES_INCHES, "", unit, CHART_INCHES, y_label)
    curves = curves_of(network, list(styles))
    counts = [1, *network.rankings]
    for curve in curves:
        draw_curve(axes, curve, styles[curve.spec])
    canvas.count_axis(axes, counts)
    axes.set_ylim(*limits)
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g} %")
    if curves:
        write_last_values(axes, curves, styles)
    return bottom


def settings_of(network: Network, specs: Sequence[str]) -> str:
    pictured = [cell for curve in curves_of(network, specs) for cell in curve.cells]
    exchange = exchange_settings(pictured)
    return f"{network.mode}: {network.workload}" + (f"; {exchange}" if exchange else "")


def heading_of(cells: Sequence[Cell], plain_title: str) -> str:
    """The title of modelled curves says so, because a figure travels without its text."""
    modes = dict.fromkeys(cell.row["mode"] for cell in cells)
    if "measured" in modes:
        return plain_title
    title = f"{' and '.join(modes)} parallel efficiency".capitalize()
    settings = [name for cell in cells for name in released.settings_of(cell.row["key"])]
    has_further_costs = any(name.endswith(FURTHER_COSTS) for name in settings)
    return title if has_further_costs else f"{title}, counting only the network"


def subtitle_of(found: Sequence[Network], specs: Sequence[str]) -> str:
    text = "; ".join(dict.fromkeys(settings_of(network, specs) for network in found))
    return f"{text[0].upper()}{text[1:]}."


def marks_note(cells: Sequence[Cell]) -> str:
    used = {sign for cell in cells for sign in cell.signs} | {"*" for cell in cells if cell.inexact}
    return " ".join(f"{mark} {meaning}." for mark, meaning in MARKS.items() if mark in used)


def notes_of(found: Sequence[Network], cells: Sequence[Cell]) -> list[str]:
    """Return at most two notes: how to read the curves, and the marks."""
    notes = ["100 % means that n workers train n times as fast as one."]
    modelled = dict.fromkeys(network.mode for network in found if network.mode != "measured")
    if modelled:
        limit = (
            f"The {' and '.join(modelled)} curves count only the network: "
            "real trainings also lose time to data loading and to stragglers."
        )
        notes.append(networks.error_note(found, limit) or limit)
    if any(cell.row["gossip_over"] == "nodes" for cell in cells):
        notes.append("Gossip between nodes follows an exact mean within each node.")
    return [note for note in (" ".join(notes), marks_note(cells)) if note]


def draw(
    pyplot: Any,
    sweeps: Sequence[Network],
    width: float = PAGE_INCHES,
    wording: Wording | None = None,
) -> Any:
    """Return the figure of those networks that have curves. Raises Failure if none has."""
    found = [network for network in sweeps if network.has_curves]
    if not found:
        least = networks.CURVES_FROM
        raise Failure(f"no network has {least} worker counts for a curve: sweep with more --gpus")
    specs = specs_of(found)
    cells = [cell for cell in networks.cells_of(found) if cell.spec in specs]
    labels = {cell.spec: key_of(cell, found) for cell in cells}
    page = Page(pyplot, width, wording)
    title = heading_of(cells, "Parallel efficiency by algorithm")
    top = page.heading(title, subtitle_of(found, specs))
    shared = styles_of(sweeps)
    styles = {spec: {**shared[spec], **BOLD_LINES} for spec in specs}
    keys = [(styles[spec], labels[spec]) for spec in specs]
    top = page.keys(MARGIN, top, page.inner, keys) + 0.08
    limits = limits_of(cells)
    tiles = [functools.partial(draw_network, page, network, styles, limits) for network in found]
    top = page.tiles(top, tiles)
    return page.finish(page.footnotes(top, notes_of(found, cells)), [])
