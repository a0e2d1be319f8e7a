"""Presents the results of chorale.simulate as a table, a CSV file and a figure. Only the figure needs matplotlib."""
import csv
import dataclasses
import math
import textwrap
from typing import Dict, List, Optional, Sequence

LIMITS = ("Losses are real, but times are simulated. Synchronous DDP sends its buckets during backward; all else is sent "
          "after the pass. Evaluation takes no time. Each curve is one seed with the script's learning rate. "
          "Tuning or a longer run can change the order.")
COLOURS = "#000000", "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00"
DASHES = "-", (0, (5, 1.5)), (0, (1, 1)), (0, (5, 1, 1, 1)), (0, (2.5, 2.5))
MARKERS = "os^DvPX"


@dataclasses.dataclass
class Curve:
    """The result of one method on one platform. The lists and dictionaries are indexed by completed steps."""

    method: str  # as the user wrote it
    platform: str
    spec: str  # with all defaults
    wire: str
    seconds: List[float]
    bytes: List[float]  # sent per worker
    losses: Dict[int, float]
    evaluations: Dict[int, float]
    status: str = "ok"  # or "diverged", or "failed"
    logs: Dict[str, Dict[int, float]] = dataclasses.field(default_factory=dict)  # from chorale.log()

    def values(self, logged: Optional[str] = None) -> Dict[int, float]:
        """Return a logged series, the evaluations, or else the losses. Series are averaged over at most 50 intervals."""
        if self.evaluations and logged is None:
            return self.evaluations
        series = self.losses if logged is None else self.logs.get(logged, {})
        steps = sorted(series)
        width = max(1, math.ceil(len(steps) / 50))
        parts = [steps[first:first + width] for first in range(0, len(steps), width)]
        return {part[-1]: sum(series[step] for step in part) / len(part) for part in parts}


def logged_names(curves: Sequence[Curve]) -> List[str]:
    return list(dict.fromkeys(name for curve in curves for name in curve.logs))


def quantity(curves: Sequence[Curve]) -> str:
    return "evaluation of the average model" if any(curve.evaluations for curve in curves) else "mean training loss"


def _target(curves: Sequence[Curve]) -> tuple:
    """Return the best value that all improving curves reach, and a sign: 1 for a loss, -1 for an accuracy."""
    series = [list(curve.values().values()) for curve in curves if curve.status == "ok" and curve.values()]
    rises = all(values[-1] >= values[0] for values in series) and any(curve.evaluations for curve in curves)
    sign = -1 if rises else 1
    best = [min(sign * value for value in values) for values in series if sign * values[-1] < sign * values[0]]
    return sign * max(best, default=math.nan), sign


def _number(value: Optional[float]) -> str:
    return "-" if value is None else f"{value:.0f}" if 1e3 <= value < 1e9 else f"{value:#.4g}"


def table(curves: Sequence[Curve]) -> str:
    target, sign = _target(curves)
    goal = "target" if math.isnan(target) else _number(target)
    names = logged_names(curves)
    rows = [("platform", "method", "steps", "final", "simulated s", f"s to {goal}", "MB/worker", *names, "status")]
    for curve in curves:
        values = curve.values()
        final = values[max(values)] if values else None
        reached = next((curve.seconds[step] for step in values if sign * values[step] <= sign * target), None)
        logged = [series[max(series)] if series else None for series in map(curve.values, names)]
        numbers = map(_number, (final, curve.seconds[-1], reached, curve.bytes[-1] / 1e6, *logged))
        rows.append((curve.platform, curve.method, str(len(curve.seconds) - 1), *numbers, curve.status))
    widths = [max(map(len, column)) for column in zip(*rows)]
    sides = "<<" + ">" * (len(widths) - 3) + "<"
    return "\n".join("  ".join(f"{cell:{side}{width}}" for cell, side, width in zip(row, sides, widths)).rstrip()
                     for row in rows)


def write_csv(path, curves: Sequence[Curve], settings: dict) -> None:
    """Write one row per step. Every row has the settings, so the rows of several runs can be combined."""
    with open(path, "w", newline="") as file:
        writer, names = csv.writer(file, lineterminator="\n"), logged_names(curves)
        writer.writerow(["method", "platform", "step", "simulated_s", "bytes_per_worker", "training_loss", "evaluation",
                         "status", "spec", "wire", *settings, *(f"log_{name}" for name in names)])
        for curve in curves:
            for step, (seconds, sent) in enumerate(zip(curve.seconds, curve.bytes)):
                writer.writerow([curve.method, curve.platform, step, seconds, round(sent), curve.losses.get(step),
                                 curve.evaluations.get(step), curve.status, curve.spec, curve.wire, *settings.values(),
                                 *(curve.logs.get(name, {}).get(step) for name in names)])


def _shown(curve: Curve, logged: Optional[str]) -> Dict[int, float]:
    """Omit the untrained model, whose loss would squeeze the rest of the axis."""
    return {step: value for step, value in curve.values(logged).items() if step and math.isfinite(value)}


def _label(text: str) -> str:
    """matplotlib reads $ as mathematics, and hides labels that begin with an underscore."""
    return " " * text.startswith("_") + text.replace("$", r"\$")


def _panel(axes, curves: Sequence[Curve], methods: List[str], platform: str, by_bytes: bool,
           logged: Optional[str]) -> None:
    curves = [curve for curve in curves if curve.platform == platform]
    for curve in curves:
        index, values = methods.index(curve.method), _shown(curve, logged)
        x = [curve.bytes[step] / 1e6 if by_bytes else curve.seconds[step] for step in values]
        marked = list(range(len(x)))[::-max(1, len(x) // 5)]
        axes.plot(x, list(values.values()), color=COLOURS[index % len(COLOURS)], linestyle=DASHES[index % len(DASHES)],
                  marker=MARKERS[index % len(MARKERS)], markevery=marked or None, markersize=5, markerfacecolor="white",
                  linewidth=1.4, label=_label(curve.method) + ("" if curve.status == "ok" else f" ({curve.status})"))
    ends = [curve.bytes[-1] if by_bytes else curve.seconds[-1] for curve in curves if curve.status == "ok"]
    if ends and 0 < 10 * min(ends) < max(ends):
        axes.set_xscale("log", nonpositive="mask")
    else:
        axes.set_xlim(left=0)
        axes.locator_params(axis="x", nbins=5)
    axes.set_xlabel("MB sent per worker" if by_bytes else "simulated seconds")
    axes.set_title(f"traffic on {platform}" if by_bytes else platform, fontsize=10)
    axes.grid(color="0.9")


def figure(curves: Sequence[Curve], title: str):
    """Return a figure with one panel of time per platform, and one panel of the first platform's bytes.

    Each logged name gets the same panels again.
    """
    from matplotlib.figure import Figure
    methods = list(dict.fromkeys(curve.method for curve in curves))
    panels = [(name, False) for name in dict.fromkeys(curve.platform for curve in curves)] + [(curves[0].platform, True)]
    columns = 2 if len(panels) in (2, 4) else 3
    rows, keys = math.ceil(len(panels) / columns), max(1, min(4, 130 // (10 + max(map(len, methods)))))
    title = textwrap.fill(title, 115)
    heading = 0.35 + 0.2 * title.count("\n")  # Heights are in inches.
    above, below = heading + 0.25 * math.ceil(len(methods) / keys), 0.4
    series = [None] * any(curve.values() for curve in curves) + logged_names(curves)
    height = above + 3.3 * rows * len(series) + below
    drawing = Figure(figsize=(10, height), dpi=130)
    for block, logged in enumerate(series):
        first = None
        for index, panel in enumerate(panels):
            axes = drawing.add_subplot(rows * len(series), columns, block * rows * columns + index + 1, sharey=first)
            first = first or axes
            _panel(axes, curves, methods, *panel, logged)
            axes.set_ylabel("" if index % columns else quantity(curves) if logged is None else _label(logged))
        sound = [value for curve in curves if curve.status == "ok" for step, value in _shown(curve, logged).items()
                 if 20 * step >= len(curve.seconds)]
        if len(set(sound)) > 1:  # Diverged curves and the steep first 5 % of a run must not set the scale.
            margin = 0.05 * (max(sound) - min(sound))
            first.set_ylim(min(sound) - margin, max(sound) + margin)
    lines = {line.get_label(): line for axes in drawing.axes for line in axes.lines}
    drawing.tight_layout(rect=(0, below / height, 1, 1 - above / height))
    drawing.text(0.5, 1 - 0.1 / height, title.replace("$", r"\$"), ha="center", va="top", fontsize=11)
    drawing.legend(handles=list(lines.values()), loc="upper center", bbox_to_anchor=(0.5, 1 - (heading - 0.05) / height),
                   ncol=keys, frameon=False, handlelength=3.5)
    drawing.text(0.015, 0.1 / height, textwrap.fill(LIMITS, 160), fontsize=8, color="0.25")
    return drawing
