#!/usr/bin/env python3
"""Test accuracy against simulated time, with one panel per platform and one curve per run.

usage: accuracy.py FOLDER... accuracy.pdf     (or .svg, .png)

The folders come from `chorale train --platform`. With --eval=STEPS, the curves have more points.
"""

import functools
import json
import os
import sys
from typing import NamedTuple

from chorale._common.errors import Failure
from chorale.plots.canvas import MARGIN, PAGE_INCHES, Page, curve_style, import_pyplot, keep_literal, save
from chorale.plots.training_figure import Curve, draw_tile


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
        raise Failure(f"{folder}: {error}: pass the folder of a finished run") from None
    except KeyError:
        raise Failure(f"{folder}: simulated times are missing: use chorale train --add-times") from None
    if not lines:
        raise Failure(f"{folder}: the run has no evaluation: train with --eval=STEPS")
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
        raise Failure(f"the runs have different models ({'; '.join(sorted(names))}): draw them separately")
    return names.pop()


def figure(pyplot, panels, summaries, columns=3, notes=()):
    """Draw `panels`, which is {panel name: {curve label: points}}. The summaries supply the title and the limits."""
    labels = list(dict.fromkeys(label for curves in panels.values() for label in curves))
    page, tiles = Page(pyplot, PAGE_INCHES), []
    top = page.heading("Accuracy against simulated time", f"Top-1 of the averaged model, in %. {models(summaries)}")
    top = page.keys(MARGIN, top, page.inner, [(curve_style(index), label) for index, label in enumerate(labels)])
    for name, curves in panels.items():
        drawn = {labels.index(label): Curve([point.seconds for point in points], [100 * point.top1 for point in points])
                 for label, points in curves.items()}  # fmt: skip
        tiles.append(functools.partial(draw_tile, page, drawn, name, "simulated seconds"))
    limits = dict.fromkeys(limit for summary in summaries for limit in summary["limits"])
    drawing = page.finish(page.tiles(page.rule(top), tiles, columns), [*notes, *limits])
    for axes in drawing.axes[1:]:
        axes.sharey(drawing.axes[0])
    drawing.axes[0].autoscale(axis="y")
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
    except (Failure, OSError) as error:
        sys.exit(f"accuracy.py: {error}")
