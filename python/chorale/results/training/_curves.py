"""Presents the results of chorale.simulate as a table and a CSV file. python/chorale/plots/curves.py draws them."""
import csv
import dataclasses
import io
import itertools
import math
import statistics
from typing import Dict, List, Optional, Sequence, Union

from .scored_models import words_for_curve
from .smoothing import trailing_means
from ..spreadsheet import protect

FEWEST_BATCHES = 5  # in one point of a smoothed curve
MOST_POINTS = 2000
MEDIAN, WORST = "median", "worst"  # Besides a number, these select the X of "s to X".
Target = Union[str, float]

LIMITS = ("Losses are real, but times are simulated. Synchronous DDP sends its buckets during backward; all else is sent "
          "after the backward pass. Evaluation takes no time. Each curve is one seed with the script's learning rate. "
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
    scored_models: Dict[str, Dict[int, str]] = dataclasses.field(default_factory=dict)  # of each value in `logs`

    def values(self, logged: Optional[str] = None) -> Dict[int, float]:
        """Return a logged series, the evaluations, or else the losses. Series are averaged over at most 50 intervals."""
        if self.evaluations and logged is None:
            return self.evaluations
        series = self.losses if logged is None else self.logs.get(logged, {})
        steps = sorted(series)
        width = max(1, math.ceil(len(steps) / 50))
        parts = [steps[first:first + width] for first in range(0, len(steps), width)]
        return {part[-1]: sum(series[step] for step in part) / len(part) for part in parts}

    def smoothed(self, logged: Optional[str] = None) -> Dict[int, float]:
        """Return the same series for the table. If it has a value for most steps, these are single batches.

        Each then becomes the mean over the last tenth of the steps so far, so the mean lags by the same share of any time.
        """
        if self.evaluations and logged is None:
            return self.evaluations
        series = dict(sorted((self.losses if logged is None else self.logs.get(logged, {})).items()))
        if 2 * len(series) < len(self.seconds):
            return series
        steps, values = list(series), list(series.values())
        ends = range(len(values), 0, -math.ceil(len(values) / MOST_POINTS))[::-1]
        widths = {end: max(FEWEST_BATCHES, math.ceil(end / 10)) for end in ends}
        return {steps[end - 1]: mean for end, mean in trailing_means(values, widths).items()}


def logged_names(curves: Sequence[Curve]) -> List[str]:
    return list(dict.fromkeys(name for curve in curves for name in curve.logs))


def about_models(curves: Sequence[Curve]) -> List[str]:
    """Return a sentence for each logged name, which says whose model its values describe."""
    sentences = []
    for name in logged_names(curves):
        methods_by_words: Dict[str, Dict[str, None]] = {}
        for curve in curves:
            words = words_for_curve(list(curve.scored_models.get(name, {}).values()))
            if words:
                methods_by_words.setdefault(words, {})[curve.method] = None
        names_methods = len(methods_by_words) > 1
        clauses = []
        for words, methods in methods_by_words.items():
            clauses.append(f"the {words} ({' and '.join(methods)})" if names_methods else f"the {words}")
        if clauses:
            sentences.append(f'"{name}" describes {"; ".join(clauses)}.')
    return sentences


def quantity(curves: Sequence[Curve]) -> str:
    return "evaluation of the average model" if any(curve.evaluations for curve in curves) else "loss given to backward()"


def _target(series: Sequence[List[float]], evaluated: bool, chosen: Target) -> tuple:
    """Return the target, and a sign: 1 for a loss, -1 for an accuracy. Only curves that improve can set the target."""
    sign = -1 if evaluated and 2 * sum(values[-1] >= values[0] for values in series) > len(series) else 1
    ends = [sign * values[-1] for values in series if sign * values[-1] < sign * values[0]]
    if not isinstance(chosen, str):
        return chosen, sign
    choose = max if chosen == WORST else statistics.median_low
    return sign * choose(ends or [math.nan]), sign


def explanation(curves: Sequence[Curve], backwards: int) -> str:
    """Say what the table's columns mean. The script has called backward() up to `backwards` times in a step."""
    text = f'"final" is the last {quantity(curves)}'
    if not any(curve.evaluations for curve in curves):
        text += f", as a mean over the workers and over the last tenth of the steps, but at least {FEWEST_BATCHES}"
        if backwards > 1:
            text += (f". It is the sum of a step's {backwards} calls of backward(): if that is not the script's loss, "
                     "call chorale.log(loss=...)")
    return f'{text}. "s to X" is the time from which a curve stays at X or better. {LIMITS}'


def _number(value: Optional[float]) -> str:
    return "-" if value is None else f"{value:.0f}" if 1e3 <= value < 1e9 else f"{value:#.4g}"


def summary(curves: Sequence[Curve], chosen: Target = MEDIAN) -> List[tuple]:
    """Return the headings of the table, and then the cells of each curve."""
    smoothed = [curve.smoothed() for curve in curves]
    target, sign = _target([list(values.values()) for curve, values in zip(curves, smoothed) if curve.status == "ok" and values],
                           any(curve.evaluations for curve in curves), chosen)
    goal = "target" if math.isnan(target) else _number(target)
    names = logged_names(curves)
    rows = [("platform", "method", "steps", "final", "simulated s", f"s to {goal}", "MB/worker", *names, "status")]
    for curve, values in zip(curves, smoothed):
        final = values[max(values)] if values else None
        stays = list(itertools.takewhile(lambda step: sign * values[step] <= sign * target, reversed(values)))
        reached = curve.seconds[stays[-1]] if stays else None
        logged = [series[max(series)] if series else None for series in map(curve.smoothed, names)]
        numbers = map(_number, (final, curve.seconds[-1], reached, curve.bytes[-1] / 1e6, *logged))
        rows.append((curve.platform, curve.method, str(len(curve.seconds) - 1), *numbers, curve.status))
    return rows


def table(curves: Sequence[Curve], target: Target = MEDIAN) -> str:
    rows = summary(curves, target)
    widths = [max(map(len, column)) for column in zip(*rows)]
    sides = "<<" + ">" * (len(widths) - 3) + "<"
    return "\n".join("  ".join(f"{cell:{side}{width}}" for cell, side, width in zip(row, sides, widths)).rstrip()
                     for row in rows)


def csv_text(curves: Sequence[Curve], settings: dict) -> str:
    """Return one row per step. Every row has the settings, so the rows of several runs can be combined."""
    text, names = io.StringIO(), logged_names(curves)
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(["method", "platform", "step", "simulated_s", "bytes_per_worker", "training_loss", "evaluation",
                     "status", "spec", "wire", *settings, *(f"log_{name}" for name in names),
                     *(f"model_of_{name}" for name in names)])
    for curve in curves:
        for step, (seconds, sent) in enumerate(zip(curve.seconds, curve.bytes)):
            row = [curve.method, curve.platform, step, seconds, round(sent), curve.losses.get(step),
                   curve.evaluations.get(step), curve.status, curve.spec, curve.wire, *settings.values(),
                   *(curve.logs.get(name, {}).get(step) for name in names),
                   *(curve.scored_models.get(name, {}).get(step) for name in names)]
            writer.writerow([protect(cell) if isinstance(cell, str) else cell for cell in row])
    return text.getvalue()
