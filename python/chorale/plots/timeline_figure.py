"""Draws one step of each timeline: the passes, each bucket's exchange, and the waits."""

from __future__ import annotations

import functools
from typing import Any, Sequence

from chorale.plots.canvas import INK, plain_number
from chorale.plots.page import MARGIN, Key, Page
from chorale.plots.wording import Wording
from chorale.results.timelines import Span, Step

EXCHANGE = "exchange"
EARLIER_EXCHANGE = "exchange of an earlier step"
# Later parts are drawn over earlier ones, because waits and updates can lie within a pass.
PART_COLORS = {
    "other": "#e9ebee",
    "forward pass": "#a9c6e0",
    "backward pass": "#0b62a4",
    "update or sum": "#8b3fa0",
    "waiting": "#e8822f",
    EXCHANGE: "#3f4752",
    EARLIER_EXCHANGE: "#a5acb5",
}
PART_OF_NAME = {
    "forward": "forward pass",
    "backward": "backward pass",
    "update": "update or sum",
    "sum": "update or sum",
    "wait": "waiting",
    "meeting": "waiting",
}
CHART_INCHES = 1.05
# The y axis points down, and the buckets share the range from 0 to 1.
WORKER_TOP = -0.3
WORKER_HEIGHT = 0.22
BAR_SHARE = 0.8  # of a bucket's row
AXIS_PADDING = 1.02
NOTE = "Each numbered row is a gradient bucket. Bucket 0 holds the last layers."


def _part_of(span: Span, step: Step) -> str:
    if span.row == 0:
        return PART_OF_NAME.get(span.name, "other")
    return EARLIER_EXCHANGE if span.step < step.number else EXCHANGE


def _box(span: Span, buckets: int) -> list[tuple[float, float]]:
    if span.row == 0:
        top, height = WORKER_TOP, WORKER_HEIGHT
    else:
        top, height = (span.row - 1) / buckets, BAR_SHARE / buckets
    left, right = span.begin_ms, span.end_ms
    return [(left, top), (right, top), (right, top + height), (left, top + height)]


def _draw_step(
    page: Page, step: Step, limit_ms: float, left: float, top: float, width: float
) -> float:
    from matplotlib.collections import PolyCollection

    origin = "simulated" if step.is_simulated else "real workers"
    top = page.paragraph(left, top, width, page.wording.of(step.label), weight="bold")
    title = f"{step.length_ms:,.1f} ms, {origin}; step {step.number} of rank {step.rank}"
    axes, bottom = page.chart(left, top, width, title, "time, ms", CHART_INCHES)
    buckets = max((span.row for span in step.spans), default=0)
    for part, color in PART_COLORS.items():
        boxes = [_box(span, buckets) for span in step.spans if _part_of(span, step) == part]
        axes.add_collection(PolyCollection(boxes, label=part, facecolor=color, linewidth=0))
    axes.axvline(step.length_ms, color=INK, linewidth=0.6)

    ticks = {WORKER_TOP + WORKER_HEIGHT / 2: "worker"}
    for bucket in (0, buckets // 2, buckets - 1) if buckets else ():
        ticks[(bucket + BAR_SHARE / 2) / buckets] = str(bucket)
    axes.set_yticks(list(ticks), list(ticks.values()))
    axes.set(xlim=(0, limit_ms), ylim=(AXIS_PADDING, WORKER_TOP))
    axes.xaxis.set_major_formatter(plain_number)
    axes.grid(False, axis="y")
    return bottom


def figure(pyplot: Any, steps: Sequence[Step], width: float, wording: Wording | None = None) -> Any:
    """All steps have the same time axis."""
    shown = {_part_of(span, step) for step in steps for span in step.spans}
    keys: list[Key] = [
        ({"facecolor": color}, part) for part, color in PART_COLORS.items() if part in shown
    ]
    limit_ms = AXIS_PADDING * max(step.length_ms for step in steps)
    page = Page(pyplot, width, wording)
    top = page.heading("One training step", "")
    top = page.keys(MARGIN, top, page.inner, keys) + MARGIN
    top = page.tiles(top, [functools.partial(_draw_step, page, step, limit_ms) for step in steps])
    return page.finish(top, [NOTE])
