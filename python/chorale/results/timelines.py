"""Reads one step from a timeline of `chorale train --trace` or `chorale sim train --trace`."""

from __future__ import annotations

import json
import math
import pathlib
from typing import Any, NamedTuple

from chorale._common.errors import Failure

CURE = "write it again with --trace"


class Span(NamedTuple):
    name: str  # such as "forward", "wait" or "in flight"
    row: int  # 0 is the worker's own, and bucket b has row b + 1
    step: int
    begin_ms: float
    end_ms: float


class Step(NamedTuple):
    """The spans that reach into one step. They are cut to it, and count from its start."""

    label: str  # the name of the timeline's folder
    rank: int
    number: int
    length_ms: float
    is_simulated: bool
    spans: list[Span]


def _span_of(event: dict[str, Any]) -> Span:
    begin_ms = float(event["ts"]) / 1e3
    end_ms = begin_ms + float(event["dur"]) / 1e3
    row = int(event["tid"])
    if not math.isfinite(end_ms) or row < 0:
        raise ValueError("not a span")
    return Span(str(event["name"]), row, int(event["args"]["step"]), begin_ms, end_ms)


def _choose_step(steps: list[Span], spans: list[Span]) -> Span:
    """Prefer a late step that starts an exchange. The very last one may differ from the others."""
    usual = steps[:-1] if len(steps) > 2 else steps
    exchanging = {span.step for span in spans if span.row > 0}
    return max(usual, key=lambda step: (step.step in exchanging, step.begin_ms))


def _cut(spans: list[Span], step: Span) -> list[Span]:
    within = []
    for span in spans:
        begin_ms = max(span.begin_ms, step.begin_ms) - step.begin_ms
        end_ms = min(span.end_ms, step.end_ms) - step.begin_ms
        if end_ms - begin_ms > 1e-6 and span.name != "step":  # The file has whole nanoseconds.
            within.append(span._replace(begin_ms=begin_ms, end_ms=end_ms))
    return within


def load(path: str) -> Step:
    """Raises Failure for a file that is no such timeline, and OSError."""
    file = pathlib.Path(path)
    try:
        events = json.loads(file.read_bytes())
        spans = [_span_of(event) for event in events if event["ph"] == "X"]
        labels = [event["args"]["labels"] for event in events if event["name"] == "process_labels"]
        rank = int(events[0]["pid"])
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        raise Failure(f"{path}: not a complete timeline of chorale: {CURE}") from None
    steps = [span for span in spans if span.name == "step" and span.end_ms > span.begin_ms]
    if not steps:
        raise Failure(f"{path}: the timeline has no whole step: view it at ui.perfetto.dev")
    step = _choose_step(steps, spans)
    return Step(
        label=file.absolute().parent.name,
        rank=rank,
        number=step.step,
        length_ms=step.end_ms - step.begin_ms,
        is_simulated="simulated" in labels,
        spans=_cut(spans, step),
    )
