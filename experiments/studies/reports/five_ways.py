"""The tables and the figure of five_ways.py. They depend on nothing but its rows.

A row's `purpose` is tuning or final for a training, and clock for a simulated step time.
A training that has diverged has no `top1` and no `loss`. Accuracies are stored as fractions.
"""

from __future__ import annotations

import math
from statistics import fmean, stdev
from typing import Any, NamedTuple

from chorale._common.student import critical_t
from chorale.lab.tables import Row, Rows, column, groups, markdown, where
from chorale.plots import curves
from chorale.results.training.traces import Point, Trace
from chorale.study import paired
from chorale.study.report import joined

WIRE = " --wire="  # In the name of a method, this can follow the spec.
HALF_RING = f"ring{WIRE}f16"
# The synchronous algorithms differ only in their rounding, so they share the trainings of ring.
TRAINED_AS = {
    "ring": "ring",
    "halving-doubling": "ring",
    "hierarchical": "ring",
    "double-buffered:predict=none": "double-buffered:predict=none",
    "gossip": "gossip",
    "double-buffered:predict=local": "double-buffered:predict=local",
    "local:period=1,late=1": "local:period=1,late=1",
    "gossip:order=overlapped": "gossip:order=overlapped",
    HALF_RING: HALF_RING,
}
MAIN_METHODS = ("double-buffered:predict=none", "gossip")  # Every table compares these with ring.
NETWORKS = {
    "fdr-4gpu": "InfiniBand FDR",
    "ethernet-10g": "10 Gbit/s Ethernet",
    "5Gbit/s": "5 Gbit/s per node",
}
DRAWN_NETWORKS = ("ethernet-10g", "5Gbit/s")  # InfiniBand's chart would repeat Ethernet's.
TARGETS = (0.88, 0.90)  # test accuracies
FORWARD_GAINS = 0.99  # Forward overlap is used where it multiplies the step by at most this.
FORWARD_BUCKET = "2M"  # Of 1M, 2M, 4M and 8M, it is within 1 % of the best for every method.


class Family(NamedTuple):
    """A method and one of its variants, with the words for them in a summary."""

    method: str
    words: str
    variant: str
    variant_words: str


FAMILIES = (
    Family("ring", "with exact allreduce", HALF_RING, "with 16-bit gradients"),
    Family("gossip", "with gossip", "gossip:order=overlapped", "if overlapped"),
    Family(
        "double-buffered:predict=none",
        "with ChainerMN's double buffering",
        "double-buffered:predict=local",
        "with the weight prediction of `predict=local`",
    ),
)


def options_of(method: str) -> Row:
    """Return the options of chorale train that select a method."""
    spec, _, wire = method.partition(WIRE)
    return {"allreduce": spec, "wire": wire} if wire else {"allreduce": spec}


def method_of(options: Row) -> str:
    """Undo options_of()."""
    return WIRE.join(options[key] for key in ("allreduce", "wire") if key in options)


def loss_of(run: Row) -> float:
    return math.inf if run["loss"] is None else float(run["loss"])


def finals(rows: Rows, **wanted: Any) -> Rows:
    return where(rows, purpose="final", trainer="chorale", **wanted)


def _timed_with(trained_as: str) -> list[str]:
    """Return the methods that share the trainings of this one."""
    return [method for method, own in TRAINED_AS.items() if own == trained_as]


def _compared(rows: Rows) -> list[str]:
    """Return the methods that are compared with ring. A variant counts once it has a training."""
    methods = dict.fromkeys([*MAIN_METHODS, *column(finals(rows), "allreduce")])
    return [method for method in methods if method != "ring"]


def _summarized(rows: Rows) -> list[str]:
    """Return the methods of the summaries. A variant needs as many seeds as ring."""
    seeds = len(finals(rows, allreduce="ring"))
    variants = [family.variant for family in FAMILIES]
    finished = [variant for variant in variants if len(finals(rows, allreduce=variant)) >= seeds]
    return [family.method for family in FAMILIES] + finished


def _curve(run: Row) -> dict[int, float]:
    pairs = [pair.split(":") for pair in (run.get("curve") or "").split()]
    return {int(step): float(top1) for step, top1 in pairs}


def _step_s(rows: Rows, method: str, platform: str, overlap: str) -> float:
    case = {"purpose": "clock", "allreduce": method, "platform": platform, "overlap": overlap}
    (step_ms,) = column(rows, "step_ms", **case)
    return float(step_ms) / 1000


def _best_overlap(rows: Rows, method: str, platform: str) -> str:
    forward_s = _step_s(rows, method, platform, "forward")
    gains = forward_s <= FORWARD_GAINS * _step_s(rows, method, platform, "bucket")
    return "forward" if gains else "bucket"


def _best_step_s(rows: Rows, method: str, platform: str) -> float:
    return _step_s(rows, method, platform, _best_overlap(rows, method, platform))


def steps_to_target(run: Row, target: float) -> float | None:
    """Return when the accuracy first reaches `target`, interpolated between two evaluations."""
    step_before, top1_before = 0, 0.0
    for step, top1 in _curve(run).items():
        if top1 >= target:
            share = (target - top1_before) / (top1 - top1_before)
            return step_before + share * (step - step_before)
        step_before, top1_before = step, top1
    return None


def _percents(runs: Rows) -> list[float]:
    return [100 * run["top1"] for run in runs if run["top1"] is not None]


def _margin(values: list[float]) -> float:
    """Return half the width of the 95 % confidence interval of the mean."""
    error = stdev(values) / math.sqrt(len(values))
    return critical_t(paired.RISK, len(values) - 1) * error


def accuracy_cell(runs: Rows) -> str:
    percents = _percents(runs)
    if len(percents) < len(runs):
        return f"{len(runs) - len(percents)} of {len(runs)} diverged"
    if len(percents) == 1:
        return f"{percents[0]:.2f}"
    return f"{fmean(percents):.2f} ± {_margin(percents):.2f}"


def _lead_cell(runs: Rows, rows: Rows) -> str:
    baseline = finals(rows, allreduce="ring")
    pairs = [(run, other) for run in runs for other in where(baseline, seed=run["seed"])]
    if not pairs or None in column([*runs, *baseline], "top1"):
        return ""
    points = [100 * (run["top1"] - other["top1"]) for run, other in pairs]
    lead = paired.lead(points, len(_compared(rows)))
    if lead.interval is None:
        return f"{lead.mean:+.2f}"
    return f"{lead.mean:+.2f} ({lead.interval[0]:+.2f}..{lead.interval[1]:+.2f})"


def time_cell(runs: Rows, step_s: float, target: float) -> str:
    needed = [steps_to_target(run, target) for run in runs]
    seconds = [steps * step_s for steps in needed if steps is not None]
    if len(seconds) < len(runs):
        return f"reached by {len(seconds)} of {len(runs)} seeds"
    return f"{fmean(seconds):.0f} ({min(seconds):.0f}..{max(seconds):.0f})"


def _accuracy_table(rows: Rows) -> str:
    lines = []
    for method, runs in groups(finals(rows), "allreduce").items():
        names = ", ".join(f"`{name}`" for name in _timed_with(method))
        lead = "" if method == "ring" else _lead_cell(runs, rows)
        lines.append([names, len(runs), accuracy_cell(runs), lead])
    for version, runs in groups(where(rows, trainer="pytorch"), "version").items():
        lines.append([f"PyTorch {version}, synchronous", len(runs), accuracy_cell(runs), ""])
    legend = (
        "The next table shows the test accuracy of the workers' average model after "
        f"{where(rows, purpose='final')[0]['epochs']:g} epochs, as the mean over the seeds with "
        "its 95 % confidence interval. The differences from `ring` are paired by seed, and their "
        "intervals hold together with 95 % confidence."
    )
    head = ["method", "seeds", "top-1 accuracy, %", "difference from `ring`"]
    return f"{legend}\n\n{markdown(head, lines)}"


def _time_table(rows: Rows) -> str:
    lines = []
    for method, trained_as in TRAINED_AS.items():
        runs = finals(rows, allreduce=trained_as)
        if not runs:
            continue
        line = [f"`{method}`"]
        for platform in DRAWN_NETWORKS:
            step_s = _best_step_s(rows, method, platform)
            line.append(f"{1000 * step_s:.0f}")
            line += [time_cell(runs, step_s, target) for target in TARGETS]
        lines.append(line)
    head = ["method"]
    for platform in DRAWN_NETWORKS:
        head.append(f"{NETWORKS[platform]}: step, ms")
        head += [f"to {100 * target:g} %, s" for target in TARGETS]
    legend = (
        "The next table shows the simulated time until the test accuracy first reaches a target, "
        "as the mean and range of the seeds. A method uses "
        f"`--overlap=forward --bucket={FORWARD_BUCKET}` where that shortens its step by at least "
        "1 %. Double buffering and delayed averaging are timed with `inner=hierarchical`."
    )
    return f"{legend}\n\n{markdown(head, lines)}"


def _tuning_text(trials: Rows) -> str:
    best = [min(runs, key=loss_of) for runs in groups(trials, "allreduce").values()]
    choices = []
    for (rate, momentum), runs in groups(best, "lr", "momentum").items():
        methods = joined([f"`{method}`" for method in column(runs, "allreduce")])
        choices.append(f"`--lr={rate} --momentum={momentum}` for {methods}")
    return (
        f"Each tuning run lasts {trials[0]['epochs']:g} epochs, has one seed, and is scored by its "
        f"loss on held-out training images. The best values are {'; '.join(choices)}.\n"
    )


def table(rows: Rows) -> str:
    """Return a part for each kind of training that has finished."""
    parts = []
    if where(rows, purpose="final"):
        parts.append(_accuracy_table(rows))
    if finals(rows):
        parts.append(_time_table(rows))
    if where(rows, purpose="tuning"):
        parts.append(_tuning_text(where(rows, purpose="tuning")))
    return "\n".join(parts)


def _accuracies(rows: Rows) -> str:
    """Return one clause with the families' mean accuracies, or "" unless each has an interval."""
    means = {}
    for method in _summarized(rows):
        runs = finals(rows, allreduce=method)
        if len(runs) < 2 or None in column(runs, "top1"):
            return ""
        means[method] = f"{fmean(_percents(runs)):.1f} %"
    parts = []
    for family in FAMILIES:
        part = f"{means[family.method]} {family.words}"
        if family.variant in means:
            part += f" ({means[family.variant]} {family.variant_words})"
        parts.append(part)
    return f"{', '.join(parts[:-1])}, and {parts[-1]}"


def _intervals(rows: Rows) -> str:
    samples = [_percents(finals(rows, allreduce=method)) for method in _summarized(rows)]
    counts = " or ".join(map(str, sorted(set(map(len, samples)))))
    widest = math.ceil(10 * max(map(_margin, samples))) / 10
    return (
        f"These are means of {counts} seeds, "
        f"with 95 % confidence intervals of at most ±{widest:.1f} points"
    )


def highlight(rows: Rows) -> str:
    if not _accuracies(rows):
        return ""
    return (
        f"After {finals(rows)[0]['epochs']:g} epochs of SGD on Fashion-MNIST with 16 workers, "
        f"ResNet-50 has a test accuracy of {_accuracies(rows)}. {_intervals(rows)}"
    )


def trace(run: Row, method: str, network: str, step_s: float) -> Trace:
    points = [
        Point(step, step * step_s, math.nan, 100 * top1) for step, top1 in _curve(run).items()
    ]
    return Trace(
        source="",
        panel=network,
        quantity="test accuracy in %",
        method=method,
        settings=(
            "16 workers on 8 nodes train ResNet-50 on Fashion-MNIST at 32 pixels, not on ImageNet",
            "The clock uses the compute times of a Tesla P100 at 224 pixels",
            "Each method overlaps the next forward pass where that gains at least 1 %",
            "The three exact algorithms share the line of the fastest",
        ),
        seed=str(run["seed"]),
        status="ok" if points else "diverged",
        points=tuple(points),
    )


def figure(rows: Rows) -> Any:
    """Draw the test accuracy against the simulated time, with one chart for each network.

    The charts have the same time axis. Methods that share their trainings also share a line."""
    traces = []
    for platform in DRAWN_NETWORKS:
        for trained_as, runs in groups(finals(rows), "allreduce").items():
            methods = _timed_with(trained_as)
            step_s = min(_best_step_s(rows, method, platform) for method in methods)
            traces += [trace(run, ", ".join(methods), NETWORKS[platform], step_s) for run in runs]
    drawing = curves.figure(traces, y_range=curves.LATE)
    charts = [axes for axes in drawing.axes if axes.lines]
    end_s = max(axes.get_xlim()[1] for axes in charts)
    for axes in charts:
        axes.set_xlim(right=end_s)
    return drawing
