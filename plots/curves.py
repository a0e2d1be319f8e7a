"""Reads the curves of studies and of chorale.simulate, merges them, and draws each method's mean with a band for its seeds."""

from __future__ import annotations

import functools
import math
import re
import shlex
from typing import Any, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale.plots import canvas
from chorale.plots.canvas import MARGIN, Page
from chorale.results import spreadsheet

# A study's curves.csv has these columns. The first five are also those of chorale.simulate.
COLUMNS = (
    "method",
    "platform",
    "step",
    "simulated_s",
    "bytes_per_worker",
    "value",
    "quantity",
    "seed",
    "panel",
    "status",
    "subject",
    "workers",
    "table_version",
)
VERSION = 1
AXES = {
    "time": ("simulated_s", 1.0, "simulated seconds"),
    "steps": ("step", 1.0, "steps"),
    "bytes": ("bytes_per_worker", 1e-6, "MB sent per worker"),
}
MOST_POINTS = 50  # A longer curve is averaged over windows of steps.
SEED = re.compile(r"(--?[\w-]*seed)[= ]\S+")


class Trace(NamedTuple):
    """One training on one platform."""

    source: str
    panel: str
    quantity: str
    method: str
    settings: tuple[str, ...]  # Traces that differ in these are no seeds of one method.
    seed: str
    status: str
    points: list[dict[str, float]]  # Each has a value, and the columns of AXES.


def windows(points: list[dict[str, float]]) -> list[dict[str, float]]:
    width = math.ceil(len(points) / MOST_POINTS) or 1
    parts = (points[first : first + width] for first in range(0, len(points), width))
    return [
        {**part[-1], "value": sum(point["value"] for point in part) / len(part)} for part in parts
    ]


def rows_of(path: str) -> list[tuple[int, dict[str, str]]]:
    sheet = spreadsheet.parse(spreadsheet.read(path), COLUMNS)
    names = [spreadsheet.column_name(name) for name in sheet.header]
    for name in COLUMNS[:5]:
        if name not in names:
            raise Failure(
                f"the column {name} is missing: pass a study's folder, or the CSV file of chorale.simulate"
            )
    rows = []
    for record in sheet.records:
        if (
            record.fields is None
            or any(record.fields[len(names) :])
            or len(record.fields) < names.index("step") + 3
        ):
            raise Failure(f"line {record.line} does not fit the header: correct or remove it")
        rows.append((record.line, {**dict.fromkeys(names, ""), **dict(zip(names, record.fields))}))
    numeric = [
        name
        for name in names
        if name in (*COLUMNS[2:6], "training_loss", "evaluation", "pass_s") or name[:4] == "log_"
    ]
    mark = spreadsheet.decimal_mark(
        (row[name] for _, row in rows for name in numeric), sheet.separator
    )
    for line, row in rows:
        for name, text in row.items():
            try:
                known = name not in numeric or text in ("", "nan", "inf", "-inf")
                row[name] = (
                    ""
                    if text == "NA"
                    else spreadsheet.unprotect(text)
                    if known
                    else spreadsheet.real(text, mark)
                )
            except ValueError as error:
                raise Failure(f"line {line}: {name} is {text[:40]!r}: {error}") from None
    return rows


def column_for(rows: Sequence[dict[str, str]], wanted: str) -> str:
    """Choose among the series of chorale.simulate."""
    names = [
        name
        for name in (
            "evaluation",
            "training_loss",
            *(name for name in rows[0] if name.startswith("log_")),
        )
        if any(row.get(name) for row in rows)
    ]
    for name in names:
        if not wanted or name in (
            spreadsheet.column_name(wanted),
            f"log_{spreadsheet.column_name(wanted)}",
        ):
            return name
    raise Failure(
        f"no values of {wanted or 'a loss'}: it has {', '.join(re.sub('^log_', '', n) for n in names) or 'none'}"
    )


def load(path: str, wanted: str = "") -> list[Trace]:
    """Read a file. `wanted` names the quantity."""
    try:
        numbered = rows_of(path)
        rows = [row for _, row in numbered]
        if not rows:
            raise Failure("no rows: run the command again")
        if any(row.get("table_version", "1") not in ("", str(VERSION)) for row in rows):
            raise Failure("a newer chorale wrote this file: use that version")
        column = "value" if "value" in rows[0] else column_for(rows, wanted)
        if wanted and column == "value" and wanted != rows[0].get("quantity"):
            raise Failure(
                f"the study has only {rows[0].get('quantity')}: run it again with --score={wanted}"
            )
        traces: dict[Any, Trace] = {}
        for line, row in numbered:
            script = row.get("script", "")
            words = SEED.sub(r"\1=...", script)
            settings = (
                row.get("subject", ""),
                f"{row.get('workers')} workers" * bool(row.get("workers")),
                *(shlex.split(words) if "'" not in words else [words]),
                *(f"{key}={row[key]}" for key in ("wire", "inject", "pass_s") if row.get(key)),
            )
            key = (
                row.get("panel") or row["platform"],
                row.get("quantity") or re.sub("^log_", "", column),
                row["method"],
                tuple(filter(None, settings)),
                f"{row.get('seed', '')} {script}",
                row.get("status") or "ok",
            )
            trace = traces.setdefault(key, Trace(path, *key, []))
            if not all(row[name] for name in COLUMNS[2:5]) and row[column]:
                raise Failure(f"line {line} lacks its step, time or bytes: correct or remove it")
            if row[column] and math.isfinite(float(row[column])) and float(row["step"]) > 0:
                trace.points.append(
                    {
                        "value": float(row[column]),
                        **{name: float(row[name]) for name in COLUMNS[2:5]},
                    }
                )
    except (Failure, ValueError) as error:
        raise Failure(f"{path}: {error}") from None
    return [
        trace._replace(points=windows(sorted(trace.points, key=lambda point: point["step"])))
        for trace in traces.values()
    ]


def merged(traces: Sequence[Trace]) -> dict[tuple[str, str], dict[str, list[Trace]]]:
    """Return the seeds of each label in each (panel, quantity). A label has the settings in which its method's runs differ."""
    panels: dict[tuple[str, str], dict[str, list[Trace]]] = {}
    for trace in traces:
        peers = [
            other for other in traces if other[1:3] == trace[1:3] and other.source != trace.source
        ]
        label = ", ".join(
            [
                trace.method,
                *(
                    word
                    for word in trace.settings
                    if word != "wire=f32" and any(word not in other.settings for other in peers)
                ),
            ]
        )
        curves = panels.setdefault((trace.panel, trace.quantity), {})
        same = [other for other in curves.get(label, ()) if other.seed == trace.seed]
        if not same or same[0].points != trace.points:
            curves.setdefault(label + f" ({trace.source})" * bool(same), []).append(trace)
    return panels


def band(seeds: Sequence[Trace], x: str) -> tuple[list[float], list[list[float]]]:
    """Return the first seed's x values, and there the values of all seeds."""
    import numpy

    name, factor, _ = AXES[x]
    scale = 100 if seeds[0].quantity in ("top1", "top5") else 1
    curves = [
        (
            [factor * point[name] for point in trace.points],
            [scale * point["value"] for point in trace.points],
        )
        for trace in seeds
    ]
    xs = curves[0][0]
    values = [
        [*numpy.interp(xs[:-1], *curve), curve[1][-1]] for curve in curves
    ]  # The seeds end at slightly different times.
    return xs, [list(column) for column in zip(*values)]


def draw_tile(
    page: Page,
    title: str,
    curves: dict[str, list[Trace]],
    labels: list[str],
    x: str,
    log: str,
    left: float,
    top: float,
    width: float,
) -> float:
    axes, bottom = page.chart(left, top, width, title, AXES[x][2])
    late: list[
        float
    ] = []  # The steep start must not set the scale, because the comparison is at the end.
    for label, seeds in curves.items():
        if sound := [trace for trace in seeds if trace.status == "ok" and trace.points]:
            style, (xs, values) = canvas.curve_style(labels.index(label)), band(sound, x)
            marked = list(range(len(xs)))[:: -max(1, len(xs) // 4)]
            axes.plot(
                xs,
                [sum(each) / len(each) for each in values],
                markevery=marked,
                label=label,
                **style,
            )
            axes.fill_between(
                xs,
                list(map(min, values)),
                list(map(max, values)),
                color=style["color"],
                alpha=0.16,
                linewidth=0,
            )
            late += [value for each in values[len(values) // 3 :] for value in each]
    if "x" in log:
        axes.set_xscale("log", nonpositive="mask")
    else:
        axes.set_xlim(left=0)
        axes.locator_params(axis="x", nbins=4)
    if "y" in log:
        axes.set_yscale("log", nonpositive="mask")
    elif len(set(late)) > 1:
        margin = 0.06 * (max(late) - min(late))
        axes.set_ylim(min(late) - margin, max(late) + margin)
    canvas.plain_numbers(axes)
    for axis, name in (axes.xaxis, "x"), (axes.yaxis, "y"):
        low, high = sorted(axis.get_view_interval())
        axis.set_minor_formatter(
            lambda value, _, few=name in log and high < 12 * low: f"{value:,g}" * few
        )
    return bottom


def figure(
    traces: Sequence[Trace], x: str = "time", log: str = "", width: float = canvas.PAGE_INCHES
) -> Any:
    """Draw one tile per panel. `x` is a key of AXES, and `log` names the logarithmic axes."""
    panels, page = merged(traces), Page(canvas.import_pyplot(), width)
    labels = list(dict.fromkeys(label for curves in panels.values() for label in curves))
    quantities = {name: f"{name} in %" if name in ("top1", "top5") else name for _, name in panels}
    shared = [
        word for word in traces[0].settings if all(word in trace.settings for trace in traces)
    ]
    subtitle = "".join(
        word + (" " if word.startswith("-") or word.endswith(".py") else ". ") for word in shared
    )
    top = page.heading(f"Training by method: {', '.join(quantities.values())}", subtitle.strip())
    top = page.keys(
        MARGIN,
        top,
        page.inner,
        [(canvas.curve_style(index), label) for index, label in enumerate(labels)],
    )
    tiles = [
        functools.partial(
            draw_tile,
            page,
            panel + f": {quantities[name]}" * (len(quantities) > 1),
            curves,
            labels,
            x,
            log,
        )
        for (panel, name), curves in panels.items()
    ]
    seeds = max(len(own) for curves in panels.values() for own in curves.values())
    lines = (
        f"the mean of up to {seeds} seeds, and its band is their range" if seeds > 1 else "one seed"
    )
    notes = [f"The training is real, and its time is simulated. Each line is {lines}."]
    for (panel, _), curves in panels.items():
        for label, own in curves.items():
            if lost := [trace.status for trace in own if trace.status != "ok"]:
                share = f" in {len(lost)} of {len(own)} seeds" * (len(lost) < len(own))
                notes.append(f"Not drawn: {label} on {panel}, {lost[0]}{share}.")
    return page.finish(page.tiles(page.rule(top), tiles, 2 if len(tiles) % 3 else 3), notes)
