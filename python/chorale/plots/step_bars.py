"""A tile of bars that split each algorithm's step into compute and exposed communication.

From left to right, a row of the tile has the sample of the algorithm's curve, its label, its bar,
and columns of numbers. Lengths are inches, as in page.py. The unit of the axes' y is an inch too.
"""

from __future__ import annotations

import math
import statistics
from typing import Any, NamedTuple, Sequence

from chorale.plots.canvas import GRID, INK, QUIET, Style, plain_number
from chorale.plots.fonts import LEADING, NO_BREAK_SPACE, POINTS_PER_INCH, SMALL, width_of, wrapped
from chorale.plots.page import KEY_INDENT, Key, Page

# The parts differ in lightness, so that they are distinct in grey. They have the order of Parts.
PART_COLORS = {"compute": "#a9c6e0", "exposed communication": "#d1600f", "other": "#e9ebee"}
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
    "edgecolor": PART_COLORS["exposed communication"],
    "hatch": "//////",
    "linewidth": 0.6,
}
TIME_HEADING = "step, ms"
VISIBLE_SHARE = 0.02  # The legend names "other" only if that exceeds this share of a step.

# A bar longer than OUTLIER_MEDIANS may be cut off, so that it does not squeeze the others.
OUTLIER_MEDIANS = 3
OUTLIER_ROOM = 1.6  # It is cut at this multiple of the longest other bar.
AXIS_PADDING = 1.04
# These are shares of the time axis.
REMARK_START = 0.02
CUT_TEXT_END = 0.99

WIDE_INCHES = 4.5  # A wider tile has room for a column of step times.
PAIR_LABELS = 1.45  # the width of the labels that two tiles share
PAIR_GAP = 0.15  # between the left tile of a pair and the right one's bars, besides LABEL_GAP
LABEL_SHARE = 0.43  # The labels of a single tile take at most this share of its width,
MOST_LABEL_WIDTH = 2.1  # and at most this much.
LABEL_GAP = 0.06  # between the labels and the bars
COLUMN_GAP = 0.1  # before each column of numbers, and between TIME_HEADING and the axis
TICK_DISTANCE = 0.42
LINE_HEIGHT = SMALL * LEADING
TITLE_GAP = 0.04  # below the title
ROW_PADDING = 0.03  # A row is this much higher than its label.
LABEL_TOP = 0.02  # below the upper edge of its row
HALF_BAR = 0.056  # half the thickness of a bar
NUMBER_BASELINE = 0.035  # below the middle of its row
CUT_TEXT_BASELINE = 0.034  # below the middle of its bar
AXIS_GAP = 0.02  # between the last row and the time axis
AXIS_BASELINE = 0.155  # of the axis' numbers, below the last row
AXIS_HEIGHT = 0.2  # from the last row to the tile's lower edge


class Parts(NamedTuple):
    """The milliseconds that add up to a step, in the order of PART_COLORS."""

    compute: float
    exposed: float
    other: float


class Bar(NamedTuple):
    """Times are in milliseconds, and nan if unknown."""

    label: str
    step: float
    compute: float
    exposed: float
    error: float = math.nan  # half-width of the step's interval
    predicted: float = math.nan
    figure: str = ""  # the text in the last column
    doubted: bool = False
    remark: str = ""  # replaces a missing bar
    curve: Style | None = None  # the style of this algorithm's curve in the neighbouring tile

    @property
    def has_time(self) -> bool:
        return self.step > 0

    @property
    def parts(self) -> Parts:
        compute = min(self.compute, self.step) if self.compute > 0 else 0.0
        exposed = min(self.exposed, self.step - compute) if self.exposed > 0 else 0.0
        return Parts(compute, exposed, self.step - compute - exposed)

    @property
    def end(self) -> float:
        """The largest time that is drawn: of the bar, its interval or its prediction."""
        ends = [self.step]
        if self.error > 0:
            ends.append(self.step + self.error)
        if self.predicted > 0:
            ends.append(self.predicted)
        return max(ends)


class _Row(NamedTuple):
    """A bar with its place. `top` counts from the upper edge of the first row."""

    bar: Bar
    label_lines: list[str]
    top: float
    height: float

    @property
    def middle(self) -> float:
        return self.top + self.height / 2

    @property
    def bottom(self) -> float:
        return self.top + self.height


class _Column(NamedTuple):
    heading: str
    texts: list[str]  # one for each bar

    @property
    def width(self) -> float:
        return max(map(width_of, [self.heading, *self.texts])) + COLUMN_GAP


def keys(bars: Sequence[Bar]) -> list[Key]:
    """Return the legend for these bars."""
    bars = [bar for bar in bars if bar.has_time]
    shows_other = any(bar.parts.other > VISIBLE_SHARE * bar.step for bar in bars)
    found: list[Key] = []
    for name, color in PART_COLORS.items():
        if name != "other" or shows_other:
            found.append(({"facecolor": color}, name))
    if any(bar.error > 0 for bar in bars):
        found.append((INTERVAL, "95 % interval"))
    if any(bar.predicted > 0 for bar in bars):
        found.append((PREDICTION, "simulator's prediction"))
    if any(bar.doubted for bar in bars):
        found.append((HOLLOW, "uncertain"))
    return found


def limit_of(bars: Sequence[Bar]) -> float:
    """Return the end of the time axis."""
    ends = [bar.end for bar in bars if bar.has_time]
    if not ends:
        return 1.0
    outliers_from = OUTLIER_MEDIANS * statistics.median(ends)
    longest_usual = max(end for end in ends if end <= outliers_from)
    return AXIS_PADDING * min(max(ends), OUTLIER_ROOM * longest_usual)


def _milliseconds_text(milliseconds: float) -> str:
    """Format a time with at least three digits and without its unit. An unknown one is empty."""
    if milliseconds >= 100:
        return f"{milliseconds:,.0f}"
    return f"{milliseconds:.3g}" if milliseconds > 0 else ""


# ---- within the axes ----


def _write_cut_times(axes: Any, row: _Row, limit: float, axes_width: float) -> None:
    """Write the times of a bar that passes the end of the axis."""
    bar = row.bar
    text = _milliseconds_text(bar.step)
    if bar.predicted > 0:
        text += f"  ◇ {_milliseconds_text(bar.predicted)}"
    text += "→"
    room_after_compute = axes_width * (CUT_TEXT_END - bar.parts.compute / limit)
    ends_in_dark_part = not bar.doubted and bar.parts.compute + bar.parts.exposed > limit
    style: Style
    if ends_in_dark_part and width_of(text) < room_after_compute:
        style = {"color": "white"}
    else:
        style = {"bbox": {"facecolor": "white", "edgecolor": "none", "pad": 0}}
    baseline = row.middle + CUT_TEXT_BASELINE
    axes.text(CUT_TEXT_END * limit, baseline, text, ha="right", va="baseline", zorder=6, **style)


def _part_style(name: str, doubted: bool) -> Style:
    color = PART_COLORS[name]
    if not doubted or name == "other":
        return {"facecolor": color, "linewidth": 0}
    if name == "compute":
        return {**HOLLOW, "edgecolor": color, "hatch": None}
    return HOLLOW


def _box(start: float, end: float, middle: float) -> list[tuple[float, float]]:
    upper = middle - HALF_BAR
    lower = middle + HALF_BAR
    return [(start, upper), (end, upper), (end, lower), (start, lower)]


def _draw_parts(axes: Any, rows: Sequence[_Row]) -> None:
    """Draw all boxes of one style as one collection, which keeps large figures fast."""
    from matplotlib.collections import PolyCollection

    boxes_by_style: dict[tuple[str, bool], list[list[tuple[float, float]]]] = {}
    for row in rows:
        if not row.bar.has_time:
            continue
        start = 0.0
        for name, length in zip(PART_COLORS, row.bar.parts):
            boxes = boxes_by_style.setdefault((name, row.bar.doubted), [])
            if length > 0:
                boxes.append(_box(start, start + length, row.middle))
            start += length
    for (name, doubted), boxes in boxes_by_style.items():
        collection = PolyCollection(boxes, label=name, **_part_style(name, doubted))
        axes.add_collection(collection, autolim=False)


def _draw_intervals(axes: Any, rows: Sequence[_Row]) -> None:
    rows = [row for row in rows if row.bar.error > 0]
    if not rows:
        return
    axes.errorbar(
        [row.bar.step for row in rows],
        [row.middle for row in rows],
        xerr=[row.bar.error for row in rows],
        fmt="none",
        capsize=1.8,
        capthick=0.9,
        zorder=4,
        **INTERVAL,
    )


def _draw_predictions(axes: Any, rows: Sequence[_Row], limit: float) -> None:
    """A prediction sits on the upper edge of its bar, so that it hides no interval."""
    times = [row.bar.predicted if row.bar.predicted <= limit else math.nan for row in rows]
    edges = [row.middle - HALF_BAR for row in rows]
    axes.plot(times, edges, label="prediction", zorder=5, clip_on=False, **PREDICTION)


def _draw_axes(
    page: Page, rows: Sequence[_Row], limit: float, left: float, top: float, width: float
) -> None:
    from matplotlib.ticker import MaxNLocator

    height = rows[-1].bottom + AXIS_GAP
    axes = page.axes(left, top, width, height)
    for row in rows:
        bar = row.bar
        if not bar.has_time:
            x = REMARK_START * limit
            axes.text(x, row.middle, bar.remark, va="center", color=QUIET, style="italic")
        elif bar.step > limit or bar.predicted > limit:
            _write_cut_times(axes, row, limit, width)
    _draw_parts(axes, rows)
    _draw_intervals(axes, rows)
    _draw_predictions(axes, rows, limit)
    axes.set(xlim=(0, limit), ylim=(height, 0), yticks=[])
    most_intervals = max(2, int(width / TICK_DISTANCE))
    axes.xaxis.set_major_locator(MaxNLocator(most_intervals, steps=[1, 2, 2.5, 5, 10]))
    axes.xaxis.set_major_formatter(plain_number)
    axes.grid(axis="x", color=GRID, linewidth=0.6)


# ---- around the axes ----


def _rows_of(bars: Sequence[Bar], label_width: float) -> list[_Row]:
    rows = []
    top = 0.0
    for bar in bars:
        # Cell.label ends in " *" for an inexact algorithm. That mark must not stand alone.
        label = bar.label.replace(" *", NO_BREAK_SPACE + "*")
        lines = wrapped(label, label_width).split("\n")
        row = _Row(bar, lines, top, height=len(lines) * LINE_HEIGHT + ROW_PADDING)
        rows.append(row)
        top = row.bottom
    return rows


def _columns_of(bars: Sequence[Bar], heading: str, is_wide: bool) -> list[_Column]:
    columns = []
    if is_wide:
        columns.append(_Column(TIME_HEADING, [_milliseconds_text(bar.step) for bar in bars]))
    if is_wide and any(bar.predicted > 0 for bar in bars):
        columns.append(_Column("predicted", [_milliseconds_text(bar.predicted) for bar in bars]))
    if heading:
        columns.append(_Column(heading, [bar.figure for bar in bars]))
    return columns


def _widest_label(rows: Sequence[_Row]) -> float:
    """The name of the time axis stands below the labels, and counts as one."""
    lines = [TIME_HEADING + " "]
    for row in rows:
        lines += row.label_lines
    return max(map(width_of, lines))


def _write_labels(page: Page, rows: Sequence[_Row], left: float, top: float, width: float) -> None:
    for row in rows:
        for index, line in enumerate(row.label_lines):
            page.paragraph(left, top + row.top + LABEL_TOP + index * LINE_HEIGHT, width, line)


def _write_columns(
    page: Page,
    columns: Sequence[_Column],
    rows: Sequence[_Row],
    left: float,
    heading_top: float,
    rows_top: float,
) -> None:
    right = left
    heading_baseline = heading_top + SMALL / POINTS_PER_INCH
    for column in columns:
        right += column.width
        page.text(right, heading_baseline, column.heading, "baseline", ha="right", color=QUIET)
        for text, row in zip(column.texts, rows):
            page.text(right, rows_top + row.middle + NUMBER_BASELINE, text, "baseline", ha="right")


def draw(
    page: Page,
    bars: Sequence[Bar],
    title: str,
    heading: str,
    limit: float,
    left: float,
    top: float,
    width: float,
    *,
    in_pair: bool = False,
    labelled: bool = True,
) -> float:
    """Draw a tile of at least one bar, and return its lower edge.

    With a `heading`, a column shows each bar's `figure`. The time axis ends at `limit`. A tile
    that is not `labelled` leaves the room of its labels free. That and `in_pair` are for
    draw_pair(), which relies on the labels' room being PAIR_LABELS wide.
    """
    is_wide = width > WIDE_INCHES
    columns = _columns_of(bars, heading, is_wide)
    columns_width = sum(column.width for column in columns)
    named = [bar._replace(label=page.wording.of(bar.label)) for bar in bars]
    rows = _rows_of(named, PAIR_LABELS if in_pair else min(LABEL_SHARE * width, MOST_LABEL_WIDTH))
    samples_width = KEY_INDENT if any(bar.curve for bar in bars) else 0.0
    labels_width = _widest_label(rows)
    if in_pair or is_wide:  # The bars of such tiles line up with those of their neighbours.
        labels_width = max(labels_width, PAIR_LABELS)
    axes_indent = samples_width + labels_width + LABEL_GAP
    axes_left = left + axes_indent
    axes_width = width - axes_indent - columns_width

    if in_pair:
        rows_top = page.paragraph(axes_left, top, axes_width, title) + TITLE_GAP
    else:
        rows_top = page.paragraph(left, top, width - columns_width, title) + TITLE_GAP
    rows_bottom = rows_top + rows[-1].bottom
    for row in rows:
        if row.bar.curve:
            page.sample(left, rows_top + row.middle, row.bar.curve)
    if labelled:
        _write_labels(page, rows, left + samples_width, rows_top, width)
    _draw_axes(page, rows, limit, axes_left, rows_top, axes_width)
    _write_columns(page, columns, rows, axes_left + axes_width, top, rows_top)
    if labelled:
        right = axes_left - COLUMN_GAP
        baseline = rows_bottom + AXIS_BASELINE
        page.text(right, baseline, TIME_HEADING, "baseline", ha="right", color=QUIET)
    return rows_bottom + AXIS_HEIGHT


def draw_pair(
    page: Page,
    pair: Sequence[tuple[Sequence[Bar], str]],
    heading: str,
    limit: float,
    left: float,
    top: float,
    width: float,
) -> float:
    """Draw two tiles of (bars, title) side by side, whose bars have the same labels.

    Only the left tile writes the labels. The right one overlaps it by most of the labels' room.
    """
    shift = (width - PAIR_LABELS + PAIR_GAP) / 2
    bottoms = []
    for index, (bars, title) in enumerate(pair):
        place = (left + index * shift, top, width - shift)
        bottom = draw(page, bars, title, heading, limit, *place, in_pair=True, labelled=index == 0)
        bottoms.append(bottom)
    return max(bottoms)
