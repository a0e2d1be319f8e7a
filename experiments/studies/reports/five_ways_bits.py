"""The trainings, the table and the figure of the stage `bits` of five_ways.py.

A row's `purpose` is bits for a training, bits-64 for one at 64 pixels, and bits-clock for a
simulated step time. Each worker is a node of its own, so every message is encoded.
"""

from __future__ import annotations

from statistics import fmean
from typing import Any

from chorale.lab.tables import Rows, column, groups, markdown, where
from chorale.plots import curves
from reports import five_ways as report

NODES = "16x1"
PLATFORM = "1Gbit/s"
EXACT = "halving-doubling"


def _with_wire(wire: str) -> str:
    return f"{EXACT}{report.WIRE}{wire}"


# These take the tuned values of ring, and are trained in this order.
METHODS = tuple(
    map(_with_wire, ("quantized:bits=4", "quantized:bits=3", "mxfp4", "quantized:bits=2.5"))
)
# Images of 32 pixels leave many gradients zero, which flatters an entropy code.
LARGE_PIXELS = 64
LARGE_METHODS = (EXACT, _with_wire("quantized:bits=3"))
# These share the final trainings of the given method, whose results hardly depend on the nodes.
SHARING = {EXACT: "ring", _with_wire("f16"): report.HALF_RING}


def _runs(rows: Rows) -> dict[str, Rows]:
    shared = {method: report.finals(rows, allreduce=own) for method, own in SHARING.items()}
    runs = {**shared, **groups(where(rows, purpose="bits"), "allreduce")}
    return {method: own for method, own in runs.items() if own}


def _step_s(rows: Rows, method: str) -> float:
    """Return the step time with the better overlap."""
    return float(min(column(rows, "step_ms", purpose="bits-clock", allreduce=method))) / 1000


def _difference_cell(runs: Rows, exact: Rows) -> str:
    pairs = [(run, other) for run in runs for other in where(exact, seed=run["seed"])]
    if runs == exact or not pairs or None in column([*runs, *exact], "top1"):
        return ""
    points = [100 * (run["top1"] - other["top1"]) for run, other in pairs]
    extremes = f" ({min(points):+.2f}..{max(points):+.2f})" if len(points) > 1 else ""
    return f"{fmean(points):+.2f}{extremes}"


def _large_images(rows: Rows) -> str:
    """Return a paragraph on the pair with large images, or "" unless both have ended."""
    exact, few = (where(rows, purpose="bits-64", allreduce=method) for method in LARGE_METHODS)
    if not exact or not few:
        return ""
    return (
        f"\nAt {LARGE_PIXELS} pixels, one seed gives {report.accuracy_cell(exact)} % with the "
        f"exact allreduce, and {report.accuracy_cell(few)} % with 3 bits.\n"
    )


def table(rows: Rows) -> str:
    lines = []
    for method, runs in _runs(rows).items():
        step_s = _step_s(rows, method)
        times = [report.time_cell(runs, step_s, target) for target in report.TARGETS]
        difference = _difference_cell(runs, report.finals(rows, allreduce="ring"))
        cells = [f"`{method}`", len(runs), report.accuracy_cell(runs), difference]
        lines.append([*cells, f"{1000 * step_s:.0f}", *times])
    legend = (
        f"The next table compares wire formats on {NODES} nodes, at 1 Gbit/s per node. The "
        "differences from the exact allreduce are paired by seed, and have their range in "
        "parentheses. f32 and f16 share the trainings of `ring`."
    )
    targets = [f"time to {100 * target:g} %, s" for target in report.TARGETS]
    head = ["method", "seeds", "top-1 accuracy, %", "difference", "step, ms", *targets]
    return f"{legend}\n\n{markdown(head, lines)}{_large_images(rows)}"


def highlight(rows: Rows) -> str:
    """Return a sentence on 4 bits without its full stop, or "" unless several seeds have ended."""
    runs = where(rows, purpose="bits", allreduce=METHODS[0])
    if len(runs) < 2 or None in column(runs, "top1"):
        return ""
    return f"With 4-bit gradients, the accuracy is {100 * fmean(column(runs, 'top1')):.1f} %"


def figure(rows: Rows) -> Any:
    """Draw the test accuracy against the simulated time."""
    settings = (
        "16 workers on 16 nodes train ResNet-50 on Fashion-MNIST at 32 pixels, not on ImageNet",
        "The clock uses the compute times of a Tesla P100 at 224 pixels",
    )
    traces = [
        report.trace(run, method, "1 Gbit/s per node", _step_s(rows, method))
        for method, runs in _runs(rows).items()
        for run in runs
    ]
    return curves.figure([each._replace(settings=settings) for each in traces], y_range=curves.LATE)
