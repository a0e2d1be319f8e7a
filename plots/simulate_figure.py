"""The figure of chorale.simulate: each method's curve against simulated time on each platform, and against bytes."""

from __future__ import annotations

import functools
import math
from typing import Any, Sequence

from chorale.plots import canvas
from chorale.plots.canvas import MARGIN, PAGE_INCHES, Page
from chorale.results._curves import LIMITS, Curve, logged_names, quantity


def shown(curve: Curve, logged: str | None) -> dict[int, float]:
    """Omit the untrained model, whose loss would squeeze the rest of the axis."""
    return {
        step: value for step, value in curve.values(logged).items() if step and math.isfinite(value)
    }


def label_of(curve: Curve) -> str:
    return curve.method + ("" if curve.status == "ok" else f" ({curve.status})")


def draw_tile(
    page: Page,
    curves: Sequence[Curve],
    styles: dict[str, dict[str, Any]],
    logged: str | None,
    platform: str,
    by_bytes: bool,
    left: float,
    top: float,
    width: float,
) -> float:
    title = f"{quantity(curves) if logged is None else logged}, on {platform}"
    axes, bottom = page.chart(
        left, top, width, title, "MB sent per worker" if by_bytes else "simulated seconds"
    )
    ends = []
    for curve in (curve for curve in curves if curve.platform == platform):
        values, xs = (
            shown(curve, logged),
            [sent / 1e6 for sent in curve.bytes] if by_bytes else curve.seconds,
        )
        marked = list(range(len(values)))[:: -max(1, len(values) // 5)]
        axes.plot(
            [xs[step] for step in values],
            list(values.values()),
            markevery=marked or None,
            label=label_of(curve),
            **styles[curve.method],
        )
        ends += [xs[-1]] * (curve.status == "ok")
    if ends and 0 < 10 * min(ends) < max(ends):
        axes.set_xscale("log", nonpositive="mask")
        axes.minorticks_off()
    else:
        axes.set_xlim(left=0)
        axes.locator_params(axis="x", nbins=5)
    canvas.plain_numbers(axes)
    # Diverged curves and the steep first 5 % of a run must not set the scale, which all tiles of a series share.
    sound = [
        value
        for curve in curves
        if curve.status == "ok"
        for step, value in shown(curve, logged).items()
        if 20 * step >= len(curve.seconds)
    ]
    if len(set(sound)) > 1:
        margin = 0.05 * (max(sound) - min(sound))
        axes.set_ylim(min(sound) - margin, max(sound) + margin)
    return bottom


def figure(curves: Sequence[Curve], subtitle: str) -> Any:
    """Draw one tile of time per platform, and one of the first platform's bytes. Each logged name gets the same tiles."""
    methods = dict.fromkeys(curve.method for curve in curves)
    styles = {method: canvas.curve_style(index) for index, method in enumerate(methods)}
    page = Page(canvas.import_pyplot(), PAGE_INCHES)
    keys = {label_of(curve): styles[curve.method] for curve in curves}
    top = page.keys(
        MARGIN,
        page.heading("Training by method", subtitle),
        page.inner,
        [(keys[label], label) for label in keys],
    )
    views = [(name, False) for name in dict.fromkeys(curve.platform for curve in curves)] + [
        (curves[0].platform, True)
    ]
    for logged in [None] * any(curve.values() for curve in curves) + [*logged_names(curves)]:
        top = page.tiles(
            page.rule(top),
            [functools.partial(draw_tile, page, curves, styles, logged, *view) for view in views],
        )
    return page.finish(top, [LIMITS])
