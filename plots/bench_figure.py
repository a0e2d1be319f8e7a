"""Reads the JSON or CSV of `chorale bench`, and draws time and bus bandwidth against the vector's size."""

from __future__ import annotations

import functools
import json
import math
from typing import Any, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.plots import canvas
from chorale.plots.canvas import MARGIN, SMALL, Page
from chorale.results import spreadsheet

REQUIRED = ("allreduce", "workers", "bytes", "time_us")
SETTINGS = (
    "mode",
    "platform",
    "transport",
    "device",
    "dtype",
    "op",
    "wire",
    "inject",
    "memory",
    "input",
    "calls",
)
NUMBERS = ("workers", "bytes", "time_us", "ci95_us", "predicted_us", "repeats", "wrong")
PREDICTION = {
    "linewidth": 0.5,
    "markerfacecolor": "white",
    "markeredgewidth": 0.6,
    "zorder": 1.8,
    "label": "predicted",
}


class Point(NamedTuple):
    """One measurement. Times are in microseconds, and nan if unknown."""

    spec: str
    settings: dict[str, str]  # SETTINGS, and `file`
    refused: str
    workers: float
    bytes: float
    time: float
    error: float  # half-width of the 95 % interval
    predicted: float
    repeats: float
    wrong: float

    def bandwidth(self, time: float) -> float:
        """Return the bus bandwidth of nccl-tests in GB/s, if the call took `time`."""
        return (
            self.bytes / time / 1e3 * 2 * (self.workers - 1) / self.workers
            if time > 0
            else math.nan
        )


def records_of(data: bytes) -> list[dict[str, str]]:
    """Return the rows of a JSON or CSV file as text. Raises ValueError with the cause."""
    text = "\n".join(spreadsheet.lines_of(data)).lstrip()
    if text.startswith("{"):
        document = json.loads(text)
        rows = document.get("rows", [document])
        if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
            raise ValueError("it has no list of rows")
        return [
            {name: "" if value is None else str(value) for name, value in row.items()}
            for row in rows
        ]
    if any(line.rstrip() == "{" for line in spreadsheet.lines_of(data[: 1 << 16])):
        raise ValueError("line 1 is not part of the JSON below it")
    sheet = spreadsheet.parse(data, (*REQUIRED, *SETTINGS))
    names, records = [spreadsheet.column_name(name) for name in sheet.header], []
    for record in sheet.records:
        if record.fields is None or len(record.fields) != len(names):
            raise ValueError(f"line {record.line} does not have the header's {len(names)} fields")
        if record.fields != sheet.header:  # Appended runs repeat the header.
            records.append(dict(zip(names, map(spreadsheet.unprotect, record.fields))))
    mark = spreadsheet.decimal_mark(
        (record.get("time_us", "") for record in records), sheet.separator
    )
    for row in records:
        row.update({name: spreadsheet.real(row[name], mark) for name in NUMBERS if row.get(name)})
    return records


def point_of(record: dict[str, str], path: str) -> Point:
    for name in REQUIRED:
        if name not in record:
            raise ValueError(f"a row has no {name}")
    numbers = [float(record.get(name) or "nan") for name in NUMBERS]
    if not (numbers[0] >= 1 and numbers[1] >= 0) or any(
        math.isinf(value) or value < 0 for value in numbers
    ):
        raise ValueError(
            f"a row of {record['allreduce'][:40]!r} has a negative, infinite or missing number"
        )
    record["calls"] = {"true": "in place", "false": "out of place"}.get(
        record.get("in_place", "").lower(), ""
    )
    record.setdefault(
        "mode", "measured"
    )  # `chorale sim allreduce --json` has the same rows, and names its mode.
    settings = {**{name: record.get(name, "") for name in SETTINGS}, "file": path}
    return Point(record["allreduce"], settings, record.get("refused", ""), *numbers)


def load(path: str) -> list[Point]:
    """Read a result. If it has both kinds of call, the out-of-place calls count, as in bench's own summary."""
    try:
        points = [point_of(record, path) for record in records_of(spreadsheet.read(path))]
    except (ValueError, RecursionError, Failure) as error:
        raise Failure(
            f"{path}: {error}: pass the output of chorale bench --json or --format=csv"
        ) from None
    apart = {
        (p.spec, p.workers) for p in points if p.settings["calls"] == "out of place" and p.time > 0
    }
    return [
        p for p in points if p.settings["calls"] != "in place" or (p.spec, p.workers) not in apart
    ]


def size_text(size: float) -> str:
    """Format bytes as bench's options do: 64K is 65,536."""
    power = min(4, int(math.log2(size)) // 10) if size >= 1 else 0
    return f"{size / 1024**power:.4g}{('', 'K', 'M', 'G', 'T')[power]}"


def time_text(microseconds: float, _position: object = None) -> str:
    scale, unit = (
        (1e6, "s") if microseconds >= 1e6 else (1e3, "ms") if microseconds >= 1e3 else (1, "µs")
    )
    return f"{microseconds / scale:g} {unit}"


def described(settings: dict[str, str], names: Sequence[str]) -> list[str]:
    plain = ("mode", "file", "calls", "dtype", "op", "device")
    return [
        settings[name] if name in plain else f"{name} {settings[name]}"
        for name in names
        if settings[name]
    ]


def curves_of(points: list[Point]) -> dict[str, list[Point]]:
    """Split points into labelled curves. A label names the settings that differ, and the file if nothing else does."""
    varying = [
        name for name in SETTINGS if len({point.settings[name] for point in points} - {""}) > 1
    ]
    varying += ["inject"] * (
        "inject" not in varying and len({point.settings["inject"] for point in points}) > 1
    )
    files: dict[tuple[object, ...], set[str]] = {}
    for point in points:
        place = (point.spec, point.workers, point.bytes, *described(point.settings, varying))
        files.setdefault(place, set()).add(point.settings["file"])
    varying += ["file"] * any(len(paths) > 1 for paths in files.values())
    curves: dict[str, list[Point]] = {}
    seen: dict[tuple[object, ...], int] = {}
    for point in points:
        label = ", ".join([point.spec, *described(point.settings, varying)])
        run = seen[label, point.workers, point.bytes] = (
            seen.get((label, point.workers, point.bytes), 0) + 1
        )
        curves.setdefault(label + f", run {run}" * (run > 1), []).append(point)
    return curves


def set_time_axis(axes: Any) -> None:
    from matplotlib.ticker import LogLocator

    axes.set_yscale("log")
    low, high = axes.get_ylim()
    axes.set_ylim(min(low, high / 3), high)
    axes.yaxis.set_major_locator(
        LogLocator(subs=(1, 2, 5) if high < 100 * low else (1,), numticks=12)
    )
    axes.yaxis.set_major_formatter(time_text)


def draw_tile(
    page: Page,
    curves: list[tuple[dict[str, Any], list[Point]]],
    by_size: bool,
    bandwidth: bool,
    left: float,
    top: float,
    width: float,
) -> float:
    def place(point: Point) -> float:
        return point.bytes if by_size else point.workers

    def value(point: Point, time: float) -> float:
        return point.bandwidth(time) if bandwidth else time

    title = "bus bandwidth, GB/s" if bandwidth else "time per call"
    axes, bottom = page.chart(left, top, width, title, "vector, bytes" if by_size else "workers")
    places, intervals = [place(point) for _, points in curves for point in points], []
    for index, (style, points) in enumerate(curves):
        aside = canvas.aside(index, len(curves), places)
        xs, every = [place(point) * aside for point in points], 1 + len(points) // 16
        axes.plot(
            xs,
            [value(point, point.time) for point in points],
            markevery=every,
            label="measured",
            **style,
        )
        if any(point.predicted > 0 for point in points):
            axes.plot(
                xs,
                [value(point, point.predicted) for point in points],
                markevery=every,
                **{**style, **PREDICTION},
            )
        ends = [
            (
                x,
                value(point, point.time + point.error),
                value(point, max(point.time - point.error, 1e-6 * point.time)),
            )
            for x, point in zip(xs, points)
            if point.error > 0
        ]
        intervals += [(ends, style["color"])] * bool(ends)
    if not bandwidth:
        set_time_axis(axes)
    limits = (
        (0, axes.get_ylim()[1]) if bandwidth else axes.get_ylim()
    )  # Wide intervals must not set the scale.
    for ends, color in intervals:
        axes.vlines(*zip(*ends), color=color, linewidth=0.7, label="interval")
    axes.set_ylim(*limits)
    canvas.count_axis(axes, places, size_text if by_size else lambda count: f"{count:g}")
    return bottom


def notes(points: list[Point]) -> list[str]:
    timed = [point for point in points if point.time > 0]
    repeats = sorted(
        {int(point.repeats) for point in timed if point.error >= 0 and point.repeats > 1}
    )
    lines = ["Bus bandwidth: bytes / time × 2 (n − 1) / n, as in nccl-tests."]
    if repeats:
        lines.append(
            f"Vertical bars: 95 % intervals of {' or '.join(map(str, repeats))} repeats within one job."
        )
    if not all(point.error >= 0 or point.settings["mode"] == "simulated" for point in timed):
        lines.append("Points without a bar have no interval: use chorale bench --repeats=5.")
    if any(point.bytes == 0 for point in timed):
        lines.append("Vectors of 0 bytes are not drawn.")
    lines += [
        f"Wrong results: {p.spec} on {plural(int(p.workers), 'worker')}."
        for p in points
        if p.wrong > 0
    ]
    lines += [
        f"Refused: {p.spec} on {plural(int(p.workers), 'worker')}: {p.refused}"
        for p in points
        if p.refused
    ]
    return list(dict.fromkeys(lines))


def figure(pyplot: Any, points: list[Point], width: float) -> Any:
    """Draw a panel for each worker count. With one size and several counts, the x axis shows the workers."""
    timed = sorted(
        (point for point in points if point.time > 0 and point.bytes > 0),
        key=lambda point: point.bytes,
    )
    if not timed:
        reason = next((f" ({point.refused})" for point in points if point.refused), "")
        raise Failure(f"no row has a time and a size above 0{reason}: run chorale bench again")
    curves, counts = curves_of(timed), sorted({point.workers for point in timed})
    styles = {label: canvas.curve_style(index) for index, label in enumerate(curves)}
    by_size = len(counts) == 1 or timed[0].bytes != timed[-1].bytes
    common = [name for name in SETTINGS if len({point.settings[name] for point in timed}) == 1]
    page, predicts = Page(pyplot, width), any(point.predicted > 0 for point in timed)
    top = page.heading(
        "Time per call by algorithm", ", ".join(described(timed[0].settings, common))
    )
    keys = [(style, label) for label, style in styles.items()]
    keys += [
        (
            {**canvas.curve_style(0), **PREDICTION, "color": canvas.INK},
            "hollow: simulator's prediction",
        )
    ] * predicts
    top = page.keys(MARGIN, top, page.inner, keys)
    for group in [[count] for count in counts] if by_size else [counts]:
        drawn = [
            (
                styles[label],
                sorted(
                    (point for point in some if point.workers in group),
                    key=lambda point: point.workers,
                ),
            )
            for label, some in curves.items()
        ]
        title = (
            plural(int(group[0]), "worker")
            if by_size
            else f"Vectors of {size_text(timed[0].bytes)} bytes"
        )
        top = page.paragraph(MARGIN, page.rule(top), page.inner, title, SMALL + 2, "bold") + 0.03
        kinds = (False, True) if group[-1] > 1 else (False,)  # One worker has no bus bandwidth.
        top = (
            page.tiles(
                top, [functools.partial(draw_tile, page, drawn, by_size, kind) for kind in kinds]
            )
            - 0.04
        )
    return page.finish(top, notes(points))
