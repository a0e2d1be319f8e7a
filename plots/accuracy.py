#!/usr/bin/env python3
"""Test accuracy against simulated time, with one panel per platform and one curve per run.

usage: accuracy.py FOLDER... accuracy.pdf     (or .svg, .png)

The folders come from `chorale train --platform`. With --eval=STEPS, the curves have more points.
"""

import json
import os
import sys
from typing import NamedTuple

from chorale.plots import runs
from chorale.plots.canvas import GRID, PAGE_INCHES, QUIET, SMALL, curve_style, import_pyplot, keep_literal, save, wrapped

PANEL_INCHES = 2.1


class Point(NamedTuple):
    """One evaluation of the averaged model."""

    steps: int
    seconds: float
    bytes: float  # of the timed model, per worker
    top1: float


class Run(NamedTuple):
    folder: str
    summary: dict
    curves: dict  # each key of simulated_s has a list of points


def load(folder):
    """Read a run's folder."""
    try:
        with open(os.path.join(folder, "summary.json"), encoding="utf-8") as file:
            summary = json.load(file)
        with open(os.path.join(folder, "metrics.jsonl"), encoding="utf-8") as file:
            lines = [json.loads(line) for line in file if '"top1' in line]
        curves = {key: [point_of(line, key) for line in lines] for key in summary["simulated_s"]}
    except (OSError, ValueError) as error:
        raise runs.Unreadable(f"{folder}: {error}: pass the folder of a finished run") from None
    except KeyError:
        raise runs.Unreadable(f"{folder}: simulated times are missing: use chorale train --add-times") from None
    if not lines:
        raise runs.Unreadable(f"{folder}: the run has no evaluation: train with --eval=STEPS")
    return Run(folder, summary, curves)


def point_of(line, key):
    return Point(line["step"] + 1, line["simulated_s"][key], line["simulated_bytes"], line.get("top1_average", line.get("top1")))


def models(summaries):
    """Name the learnt and the timed model, which all runs must share."""
    names = set()
    for summary in summaries:
        timed = summary["timed"]
        timed = f"{timed['model']}, {timed['parameters'] * 4e-6:.3g} MB, on {timed['device']}" if timed else "as in a list of meetings"
        names.add(f"Learnt: {summary['model']}, {summary['parameters']:,} parameters. Timed: {timed}")
    if len(names) > 1:
        raise runs.Unreadable(f"the runs have different models ({'; '.join(sorted(names))}): draw them separately")
    return names.pop()


def draw_panel(axes, name, curves, labels):
    for label, points in curves.items():
        axes.plot([point.seconds for point in points], [100 * point.top1 for point in points],
                  markevery=max(1, len(points) // 8), **curve_style(labels.index(label)))  # fmt: skip
    axes.set_title(name, fontsize=SMALL + 1, loc="left")
    axes.set_xlabel("simulated seconds", color=QUIET)
    axes.set_xlim(left=0)
    axes.grid(color=GRID, linewidth=0.5)
    axes.spines[["top", "right"]].set_visible(False)


def figure(pyplot, panels, summaries, columns=3):
    """Draw `panels`, which is {panel name: {curve label: points}}. The summaries supply the title and the limits."""
    labels = list(dict.fromkeys(label for curves in panels.values() for label in curves))
    columns = min(columns, len(panels))
    rows, keys = -(-len(panels) // columns), max(1, min(4, 110 // (8 + max(map(len, labels)))))
    title = wrapped(models(summaries), PAGE_INCHES - 0.2)
    note = "\n".join(dict.fromkeys(limit for summary in summaries for limit in summary["limits"]))
    legend = 0.48 + 0.13 * title.count("\n")
    above, below = legend + 0.3 + 0.16 * -(-len(labels) // keys), 0.62 + 0.14 * note.count("\n")
    height, left = PANEL_INCHES * rows + above + below, 0.1 / PAGE_INCHES
    drawing, grid = pyplot.subplots(rows, columns, sharey=True, squeeze=False, figsize=(PAGE_INCHES, height))
    for axes, (name, curves) in zip(grid.flat, panels.items()):
        draw_panel(axes, name, curves, labels)
    for axes in grid.flat[len(panels):]:
        axes.set_visible(False)
    for axes in grid[:, 0]:
        axes.set_ylabel("top-1 of the averaged model, %", color=QUIET)
    drawing.subplots_adjust(left=0.08, right=0.98, top=1 - above / height, bottom=below / height, hspace=0.4, wspace=0.1)
    drawing.text(left, 1 - 0.08 / height, "Accuracy against simulated time", fontsize=10, fontweight="bold", va="top")
    drawing.text(left, 1 - 0.28 / height, title, va="top")
    drawing.legend(handles=[pyplot.Line2D([], [], label=label, **curve_style(k)) for k, label in enumerate(labels)], ncol=keys,
                   loc="upper left", bbox_to_anchor=(left, 1 - legend / height), frameon=False, borderpad=0, borderaxespad=0,
                   handlelength=3.4)  # fmt: skip
    drawing.text(left, 0.06 / height, note, color=QUIET, va="bottom", linespacing=1.4)
    keep_literal(drawing)
    return drawing


def main(folders, picture):
    loaded, panels = [load(folder) for folder in folders], {}
    for run in loaded:
        label = f"{run.summary['allreduce']}, n = {run.summary['workers']}"
        if any(label in panels.get(key, ()) for key in run.curves):
            label += f" ({run.folder})"
        for key, points in run.curves.items():
            panels.setdefault(key, {})[label] = points
    save(figure(import_pyplot(), panels, [run.summary for run in loaded]), picture)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        print(__doc__.strip(), file=sys.stderr)
        sys.exit(0 if "--help" in sys.argv else 2)
    try:
        main(sys.argv[1:-1], sys.argv[-1])
    except (runs.Unreadable, OSError) as error:
        sys.exit(f"accuracy.py: {error}")
