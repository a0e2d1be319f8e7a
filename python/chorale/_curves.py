"""Presents the results of chorale.simulate as a table and a CSV file. plots/simulate_figure.py draws them."""
import csv
import dataclasses
import math
from typing import Dict, List, Optional, Sequence

LIMITS = ("Losses are real, but times are simulated. Synchronous DDP sends its buckets during backward; all else is sent "
          "after the pass. Evaluation takes no time. Each curve is one seed with the script's learning rate. "
          "Tuning or a longer run can change the order.")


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
