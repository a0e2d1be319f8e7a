"""A tile of bars that split each algorithm's step into compute and exposed communication."""

from __future__ import annotations

import math
import statistics
from typing import Any, NamedTuple, Sequence

from chorale.plots.canvas import GRID, INK, LEADING, QUIET, SMALL, Page, width_of, wrapped

# The parts differ in lightness, so that they are distinct in grey.
PARTS = {"compute": "#a9c6e0", "exposed communication": "#d1600f", "other": "#e9ebee"}
PREDICTION = {
    "marker": "D",
    "markersize": 3.6,
    "markerfacecolor": "white",
    "color": INK,
    "markeredgewidth": 0.9,
    "linestyle": "none",
}
INTERVAL = {"color": INK, "linewidth": 0.9}
HOLLOW = {
    "facecolor": "white",
    "edgecolor": PARTS["exposed communication"],
    "hatch": "//////",
    "linewidth": 0.6,
}
LONGEST = (
    3  # A bar longer than this many medians may be cut, so that it does not squeeze the others.
)
PAIR_LABELS = 1.45  # inches for the labels of two tiles that share them
WIDE_INCHES = 4.5  # A wider tile has room for a column of step times.


class Bar(NamedTuple):
    """Times are in milliseconds, and nan if unknown."""

    label: str
    step: float
    compute: float
    exposed: float
    error: float = math.nan  # half-width of the step's interval
    predicted: float = math.nan
    figure: str = ""  # the text at the right
    doubted: bool = False
    remark: str = ""  # replaces a missing bar
    curve: dict[str, Any] | None = (
        None  # the style of this algorithm's curve in the neighbouring tile
    )

    @property
    def parts(self) -> tuple[float, float, float]:
        """The lengths of PARTS, which add up to the step."""
        compute = min(self.compute, self.step) if self.compute > 0 else 0.0
        exposed = min(self.exposed, self.step - compute) if self.exposed > 0 else 0.0
        return compute, exposed, self.step - compute - exposed


def keys(bars: Sequence[Bar]) -> list[tuple[dict[str, Any], str]]:
    """Return the legend for these bars."""
    bars = [bar for bar in bars if bar.step > 0]
    other = any(bar.parts[2] > 0.02 * bar.step for bar in bars)
    found: list[tuple[dict[str, Any], str]] = [
        ({"facecolor": color}, name) for name, color in PARTS.items() if name != "other" or other
    ]
    if any(bar.error > 0 for bar in bars):
        found.append((INTERVAL, "95 % interval"))
    if any(bar.predicted > 0 for bar in bars):
        found.append((PREDICTION, "simulator's prediction"))
    if any(bar.doubted for bar in bars):
        found.append((HOLLOW, "uncertain"))
    return found


def limit_of(bars: Sequence[Bar]) -> float:
    """Return the end of the time axis."""
    ends = [
        max(
            bar.step + (bar.error if bar.error > 0 else 0),
            bar.predicted if bar.predicted > 0 else 0,
        )
        for bar in bars
        if bar.step > 0
    ]
    if not ends:
        return 1.0
    most = LONGEST * statistics.median(ends)
    return 1.04 * min(max(ends), 1.6 * max(end for end in ends if end <= most))


def duration(milliseconds: float) -> str:
    return f"{milliseconds:,.0f}" if milliseconds >= 100 else f"{milliseconds:.3g}"


def draw_bars(
    axes: Any, bars: Sequence[Bar], middles: Sequence[float], limit: float, inches: float
) -> None:
    from matplotlib.collections import PolyCollection

    half = 0.056
    boxes: dict[tuple[str, bool], list[list[tuple[float, float]]]] = {}
    for bar, y in zip(bars, middles):
        if not bar.step > 0:
            axes.text(0.02 * limit, y, bar.remark, va="center", color=QUIET, style="italic")
            continue
        start = 0.0
        for name, length in zip(PARTS, bar.parts):
            corners = [
                (start, y - half),
                (start + length, y - half),
                (start + length, y + half),
                (start, y + half),
            ]
            boxes.setdefault((name, bar.doubted), []).extend([corners] * (length > 0))
            start += length
        if bar.step > limit or bar.predicted > limit:
            text = duration(bar.step) + f"  ◇ {duration(bar.predicted)}" * (bar.predicted > 0) + "→"
            free = inches * (0.99 - bar.parts[0] / limit)
            on_dark = not bar.doubted and width_of(text) < free and sum(bar.parts[:2]) > limit
            ink = (
                {"color": "white"}
                if on_dark
                else {"bbox": {"facecolor": "white", "edgecolor": "none", "pad": 0}}
            )
            axes.text(0.99 * limit, y + 0.034, text, ha="right", va="baseline", zorder=6, **ink)
    for (name, doubted), corners_of in boxes.items():
        style: dict[str, Any] = {"facecolor": PARTS[name], "linewidth": 0}
        if doubted and name != "other":
            style = {
                **HOLLOW,
                "edgecolor": PARTS[name],
                "hatch": HOLLOW["hatch"] if name != "compute" else None,
            }
        axes.add_collection(PolyCollection(corners_of, label=name, **style), autolim=False)
    spread = [(bar, y) for bar, y in zip(bars, middles) if bar.error > 0]
    if spread:
        axes.errorbar(
            [bar.step for bar, _ in spread],
            [y for _, y in spread],
            xerr=[bar.error for bar, _ in spread],
            fmt="none",
            capsize=1.8,
            capthick=0.9,
            zorder=4,
            **INTERVAL,
        )
    # The prediction sits on the upper edge of its bar, so that it hides no interval.
    predicted = [bar.predicted if bar.predicted <= limit else math.nan for bar in bars]
    axes.plot(
        predicted,
        [y - half for y in middles],
        label="prediction",
        zorder=5,
        clip_on=False,
        **PREDICTION,
    )


def draw(
    page: Page,
    bars: Sequence[Bar],
    title: str,
    heading: str,
    limit: float,
    left: float,
    top: float,
    width: float,
    side: str = "",
) -> float:
    """Draw the tile and return its lower edge. `heading` names the figures at the right. `side` is for draw_pair()."""
    from matplotlib.ticker import MaxNLocator

    columns = [[heading, *(bar.figure for bar in bars)]] if heading else []
    if width > WIDE_INCHES:
        columns.insert(
            0, ["step, ms", *(duration(bar.step) if bar.step > 0 else "" for bar in bars)]
        )
        if any(bar.predicted > 0 for bar in bars):
            columns.insert(
                1,
                [
                    "predicted",
                    *(duration(bar.predicted) if bar.predicted > 0 else "" for bar in bars),
                ],
            )
    widths = [max(map(width_of, column)) + 0.1 for column in columns]
    indent = 0.29 if any(bar.curve for bar in bars) else 0.0
    labels = [
        wrapped(bar.label.replace(" *", "\xa0*"), PAIR_LABELS if side else min(0.43 * width, 2.1))
        for bar in bars
    ]
    start = (
        indent
        + max(
            *map(width_of, [*labels, "step, ms "]),
            PAIR_LABELS if side or width > WIDE_INCHES else 0,
        )
        + 0.06
    )
    heights = [(label.count("\n") + 1) * SMALL * LEADING + 0.03 for label in labels]
    inset = start if side else 0
    upper = page.paragraph(left + inset, top, width - inset - sum(widths), title) + 0.04
    middles, total = [], 0.0
    for bar, label, height in zip(bars, labels, heights):
        middles.append(total + height / 2)
        total += height
        for number, line in enumerate(label.split("\n") if side != "right" else ()):
            page.paragraph(
                left + indent, upper + total - height + 0.02 + number * SMALL * LEADING, width, line
            )
        if bar.curve:
            page.sample(left, upper + middles[-1], bar.curve)
    right = left + width - sum(widths)
    axes = page.axes(left + start, upper, right - left - start, total + 0.02)
    for (name, *figures), room in zip(columns, widths):
        right += room
        page.text(right, top + SMALL / 72, name, ha="right", va="baseline", color=QUIET)
        for text, y in zip(figures, middles):
            page.text(right, upper + y + 0.035, text, ha="right", va="baseline")
    room = width - start - sum(widths)
    draw_bars(axes, bars, middles, limit, room)
    axes.set(xlim=(0, limit), ylim=(total + 0.02, 0), yticks=[])
    axes.xaxis.set_major_locator(MaxNLocator(max(2, int(room / 0.42)), steps=[1, 2, 2.5, 5, 10]))
    axes.xaxis.set_major_formatter(lambda value, _: f"{value:,g}")
    axes.grid(axis="x", color=GRID, linewidth=0.6)
    if side != "right":
        page.text(
            left + start - 0.1,
            upper + total + 0.155,
            "step, ms",
            ha="right",
            va="baseline",
            color=QUIET,
        )
    return upper + total + 0.2


def draw_pair(
    page: Page,
    pair: Sequence[tuple[Sequence[Bar], str]],
    heading: str,
    limit: float,
    left: float,
    top: float,
    width: float,
) -> float:
    """Draw two tiles of (bars, title) side by side. Their bars have the same labels, which are written once."""
    shift = (width - PAIR_LABELS + 0.15) / 2
    return max(
        draw(page, bars, title, heading, limit, left + index * shift, top, width - shift, side)
        for index, ((bars, title), side) in enumerate(zip(pair, ("left", "right")))
    )
