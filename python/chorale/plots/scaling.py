"""Draws a sweep's curves: parallel efficiency over the worker count, and over the bandwidth."""

from __future__ import annotations

import functools
import itertools
import math
import re
from typing import Any, Mapping, NamedTuple, Sequence

from chorale._common import plugins
from chorale.plots import canvas
from chorale.plots.canvas import QUIET, Style
from chorale.plots.fonts import LEADING, NO_BREAK_SPACE, SMALL, wrapped
from chorale.plots.page import MARGIN, Page
from chorale.plots.wording import Wording
from chorale.results import bandwidths, layouts, networks, peers, verdict
from chorale.results.bandwidths import Series
from chorale.results.cells import MEETINGS, Cell, exchange_settings
from chorale.results.networks import Network
from chorale.results.text import conclusion

# Each curve is thinner than the one before it, so that equal curves all stay visible. In points:
MARKER_SIZES = 8.0, 3.0
LINE_WIDTHS = 2.2, 1.0
VISIBLE_GAP = 0.1  # Efficiencies that are this far apart are easy to tell apart.
TITLE_POINTS = SMALL + 1
CHART_INCHES = 1.9  # the height of the axes
INEXACT = " *"  # the mark in a Cell.label
AXIS_HEADROOM = 3  # percent
POINT = {"marker": "x", "markersize": 9, "markeredgewidth": 1.2, "zorder": 5, "clip_on": False}
BAND_COLOR = "#eceef1"
BAND_TEXT_HEIGHT = 0.04  # as a share of the axis
# Figures spell the usual algorithms and options as a paper would. These apply in their order.
PLAIN_NAMES = {
    r"^recursive-halving-doubling": "halving-doubling",
    r"^double-buffered:predict=none(?!\S)": "double buffering",
    r"^gossip:order=overlapped --wire=quantized:bits=([\d.]+)(?!\S)": r"overlapped \1-bit gossip",
    r" --overlap=forward": " + forward overlap",
    r"^--overlap=forward$": "forward overlap",
    r" --wire=quantized:bits=([\d.]+)(?!\S)": r" + \1-bit gradients",
    r" --wire=(b?f16)(?!\S)": r" + \1 gradients",
    r"^auto \+ ": "",
}


class Panel(NamedTuple):
    name: str
    finding: str
    network: Network  # the one that the finding is about
    x_label: str
    xs: Sequence[float]
    cells: Sequence[Mapping[str, Cell]]  # at each x, by their specs
    starts_at_one_worker: bool = False
    band: tuple[float, float] | None = None  # the stated bandwidth within the simulator's error
    measured: Network | None = None  # among emulated peers; it gives points on the curves


def styles_of(found: Sequence[Network]) -> dict[str, Style]:
    """Return each algorithm's style for all figures of these networks."""
    specs = {spec for network in found for spec in network.labels} - {networks.CONTROL}
    return canvas.curve_styles(sorted(specs))


def _worker_noun(network: Network) -> str:
    """Profiles stand for a GPU unless the user wrote them."""
    return "worker" if network.field("device") == "cpu" else "GPU"


def by_count(network: Network, found: Sequence[Network]) -> Panel:
    cells = [
        {place.cell.spec: place.cell for place in ranking if not place.cell.control}
        for ranking in network.rankings.values()
    ]
    finding = conclusion.headline(verdict.of_network(network, found))
    unit = f"{_worker_noun(network)}s"
    name = network.where or network.mode
    measured = peers.measurement_of(network, found)
    return Panel(name, finding, network, unit, [*network.rankings], cells, True, measured=measured)


def _by_bandwidth(series: Series, network: Network, found: Sequence[Network]) -> Panel:
    """The finding is about the lead on `network`, which is one of the series."""
    its_verdict = verdict.of_count(network, series.workers, found)
    lead = its_verdict.lead
    finding = conclusion.headline(its_verdict)
    if lead and lead.reach:
        has_others = lead is its_verdict.exact and any(cell.inexact for cell in series.cells)
        among = " the exact ones" if has_others else ""
        leader = lead.deciding_options or lead.best[0].label
        finding = f"{leader} leads{among} {conclusion.span_of(lead.reach)}"
    band = None
    if len(series.networks) == 1:
        (stated,) = (point for point in series.points if point.network)
        factor = 1 + max(cell.prediction_error for cell in stated.cells.values() if cell.ok)
        band = stated.rate / factor, stated.rate * factor
    name = f"{series.workers} {_worker_noun(network)}s"
    rates = [point.rate for point in series.points]
    cells = [point.cells for point in series.points]
    return Panel(name, finding, network, series.unit, rates, cells, band=band)


def _separation(network: Network) -> tuple[float, float]:
    """Measure how well the algorithms can be told apart at the largest worker count."""
    ranking = network.rankings[max(network.rankings)]
    values = [place.cell.efficiency for place in ranking if place.cell.efficiency > 0]
    gaps = (abs(one - other) for one, other in itertools.combinations(values, 2))
    return sum(min(gap, VISIBLE_GAP) for gap in gaps), verdict.spread(network)


def bandwidth_panels(found: Sequence[Network], only: Network | None = None) -> list[Panel]:
    """A series is about `only`, or else about the network on which the algorithms differ most."""
    panels = []
    for network in [only] if only else found:
        series = bandwidths.around(network, max(network.rankings), found)
        if series and (only or max(series.networks, key=_separation) is network):
            panels.append(_by_bandwidth(series, network, found))
    return panels


def panels_of(found: Sequence[Network]) -> list[Panel]:
    """In a series, only the network that it is about and measured ones get curves by count."""
    apart = peers.apart(found)
    by_bandwidth = bandwidth_panels(apart)
    joined = [network for series in bandwidths.series_of(found) for network in series.networks]
    panels = []
    for network in apart:
        own = [panel for panel in by_bandwidth if panel.network is network]
        has_curves = len(network.rankings) > 1 and (own or network not in joined)
        if has_curves or peers.measurement_of(network, found):
            panels.append(by_count(network, found))
        panels += own
    return panels


def _cells_of(panels: Sequence[Panel]) -> list[Cell]:
    return [cell for panel in panels for at_x in panel.cells for cell in at_x.values()]


def _draw_curve(axes: Any, panel: Panel, spec: str, style: Style) -> None:
    """A failed cell is a gap, and an uncertain one is hollow."""
    points = [(x, at_x[spec]) for x, at_x in zip(panel.xs, panel.cells) if spec in at_x]
    if not points:
        return
    start = [(1, 100.0)] if panel.starts_at_one_worker else []
    xs, ys = zip(*start, *((x, 100 * cell.efficiency) for x, cell in points))
    axes.plot(xs, ys, label=spec, zorder=3, **style)
    for x, cell in points:
        y = 100 * cell.efficiency
        if cell.mark and not math.isnan(y):
            axes.plot(x, y, zorder=4, **{**style, "markerfacecolor": "white"})
            axes.annotate(cell.mark, (x, y), xytext=(2.5, 2.5), textcoords="offset points")
        if cell.error > 0:
            axes.errorbar(x, y, yerr=100 * cell.error, color=style["color"], elinewidth=0.7)


def _draw_points(axes: Any, measured: Network, styles: Mapping[str, Style]) -> None:
    for cell in measured.cells:
        if cell.spec in styles and cell.efficiency > 0:
            color, y = styles[cell.spec]["color"], 100 * cell.efficiency
            axes.plot(cell.workers, y, label=f"{cell.spec} measured", color=color, **POINT)


def _draw_band(axes: Any, low: float, high: float) -> None:
    axes.axvspan(low, high, color=BAND_COLOR, linewidth=0, zorder=0)
    place = {"transform": axes.get_xaxis_transform(), "ha": "center", "color": QUIET}
    axes.text(math.sqrt(low * high), BAND_TEXT_HEIGHT, "simulator's\nerror", **place)


def _plain(label: str) -> str:
    for pattern, words in PLAIN_NAMES.items():
        label = re.sub(pattern, words, label)
    return label


def names_of(cells: Sequence[Cell], wording: Wording) -> dict[str, str]:
    """Return the name that curves and tables have for each label. It says who gossips.

    Afterwards, the wording knows all spellings of these algorithms.
    """
    names = {}
    for cell in sorted(cells, key=lambda cell: cell.workers):
        level = cell.row["gossip_over"]
        between = "" if level in ("", MEETINGS) else f" between {level}"
        name = cell.label.replace(cell.spec_with_defaults, cell.spec_with_defaults + between)
        names[cell.label] = _plain(name)
        marked = [cell.label, _plain(cell.label), names[cell.label]]
        spellings = [cell.spec, *(each.replace(INEXACT, "") for each in marked), *marked]
        spellings += [plugins.without_hashes(each) for each in spellings]
        for own in names[cell.label], cell.label:
            wording.know_algorithm(own, spellings, INEXACT if cell.inexact else "")
        wording.know_algorithm(cell.spec, spellings, "")
    return names


def _title(page: Page, panel: Panel) -> str:
    """The algorithms in the finding take the names that the user has given their curves."""
    names = names_of(panel.network.cells, page.wording)
    labels = sorted(names, key=len, reverse=True)
    any_label = rf"(?<!\S)(?:{'|'.join(map(re.escape, labels))})(?!\S)"
    finding = re.sub(any_label, lambda label: page.wording.of(names[label[0]]), panel.finding)
    finding = re.sub(r"^--\S+", lambda option: _plain(option[0]), finding)
    title = page.wording.with_suffix(panel.name, f": {finding}" if finding else "")
    return title.replace(" %", f"{NO_BREAK_SPACE}%")


def _own_workload(panel: Panel, panels: Sequence[Panel]) -> list[str]:
    """Return the phrases of the workload that another panel of the same mode lacks."""
    network = panel.network
    others = [
        each.network.workload.split(", ") for each in panels if each.network.mode == network.mode
    ]
    return [
        phrase
        for phrase in network.workload.split(", ")
        if not all(phrase in other for other in others)
    ]


def _facts(panel: Panel, panels: Sequence[Panel]) -> str:
    network = panel.network
    where = network.where if panel.band else ""
    layout = layouts.phrase(network.cells, _worker_noun(network))
    return ", ".join(
        filter(None, [*_own_workload(panel, panels), where, layout, network.assumptions])
    )


def _draw_panel(
    page: Page,
    panels: Sequence[Panel],
    styles: Mapping[str, Style],
    panel: Panel,
    left: float,
    top: float,
    width: float,
) -> float:
    """All `panels` share the height of their texts, and their vertical axis."""

    def lines(text: str, *font: Any) -> int:
        return wrapped(text, width, *font).count("\n") + 1

    if page.wording.is_bare:
        page.wording.omitted.append(
            "; ".join(filter(None, [_title(page, panel), _facts(panel, panels)]))
        )
        name = page.wording.of(panel.name) if len(panels) > 1 else ""
        top = page.paragraph(left, top, width, name, TITLE_POINTS, "bold")
    else:
        page.paragraph(left, top, width, _title(page, panel), TITLE_POINTS, "bold")
        title_lines = max(lines(_title(page, each), TITLE_POINTS, "bold") for each in panels)
        top += title_lines * TITLE_POINTS * LEADING
        page.paragraph(left, top, width, _facts(panel, panels), color=QUIET)
        top += max(lines(_facts(each, panels)) for each in panels) * SMALL * LEADING

    y_label = "parallel efficiency" if page.wording.is_bare else ""  # Otherwise the title says it.
    axes, bottom = page.chart(left, top, width, "", panel.x_label, CHART_INCHES, y_label)
    for spec, style in styles.items():
        _draw_curve(axes, panel, spec, style)
    if panel.measured:
        _draw_points(axes, panel.measured, styles)
    xs = [1, *panel.xs] if panel.starts_at_one_worker else panel.xs
    canvas.count_axis(axes, xs, lambda x: conclusion.rate_text(float(x)))
    highest = max([1, *(cell.efficiency for cell in _cells_of(panels) if cell.efficiency > 0)])
    axes.set_ylim(0, 100 * highest + AXIS_HEADROOM)
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g} %")
    if panel.band:
        _draw_band(axes, *panel.band)
    return bottom


def _subtitle(panels: Sequence[Panel]) -> str:
    def settings(panel: Panel) -> str:
        network, own = panel.network, _own_workload(panel, panels)
        shared = ", ".join(each for each in network.workload.split(", ") if each not in own)
        workload = ": ".join(filter(None, [network.mode, shared]))
        return "; ".join(filter(None, [workload, exchange_settings(network.cells)]))

    text = "; ".join(dict.fromkeys(map(settings, panels)))
    return f"{text[0].upper()}{text[1:]}."


def _legend_position(cell: Cell) -> tuple[bool, int]:
    """The exact algorithms come first, and the usual ones lead each kind."""
    usual = networks.PICTURED
    name = "" if cell.row["entry_options"] else canvas.spec_in(cell.spec)
    return cell.inexact, usual.index(name) if name in usual else len(usual)


def _thinning(cells: Sequence[Cell], styles: Mapping[str, Style]) -> dict[str, Style]:
    def between(ends: tuple[float, float], index: int) -> float:
        first, last = ends
        return last + (first - last) * (len(cells) - 1 - index) / max(
            len(cells), len(networks.PICTURED)
        )

    return {
        cell.spec: {
            **styles[cell.spec],
            "markersize": between(MARKER_SIZES, index),
            "linewidth": between(LINE_WIDTHS, index),
        }
        for index, cell in enumerate(cells)
    }


def draw(
    page: Page, panels: Sequence[Panel], styles: Mapping[str, Style], notes: Sequence[str] = ()
) -> Any:
    """Return the figure. Its title names the modes, because a figure travels without its text."""
    shown = [panel.network for panel in panels]
    modes = " and ".join(dict.fromkeys(network.mode for network in shown))
    top = page.heading(f"{modes} parallel efficiency".capitalize(), _subtitle(panels))
    by_workers = sorted(_cells_of(panels), key=lambda cell: cell.workers)
    last_cells = {cell.spec: cell for cell in by_workers}
    exact_first = sorted(last_cells.values(), key=_legend_position)
    own = _thinning(exact_first, styles)
    names = names_of(by_workers, page.wording)
    keys = [(own[cell.spec], names[cell.label]) for cell in exact_first]
    top = page.keys(MARGIN, top, page.inner, keys) + MARGIN
    tiles = [functools.partial(_draw_panel, page, panels, own, panel) for panel in panels]
    top = page.tiles(top, tiles)
    marks = [f"{mark} {meaning}." for mark, meaning in networks.marks_of(shown).items()]
    error = [networks.STEP_ERROR] if any(each.mode == "simulated" for each in shown) else []
    meanings = {peers.meaning(panel.measured) for panel in panels if panel.measured}
    crosses = [f"Crosses are measured: {meaning}." for meaning in sorted(meanings)]
    return page.finish(page.footnotes(top, [*crosses, *notes, *error, *marks]), [])
