#!/usr/bin/env python3
"""`chorale plot`: recognises its inputs by their contents, and draws the figure of their kind."""

from __future__ import annotations

import os
import re
import sys
from typing import Any

from chorale._common.errors import Failure
from chorale.lab.options import FILE, Command, Option, Values, choice
from chorale.plots import bench_figure, canvas, curves, efficiency, report, training_figure
from chorale.results import networks, runs, spreadsheet

USAGE = """usage: chorale plot FILE... [-o figure.pdf] [--width=column]
Draws results as one figure. All files must be of one kind:
  a sweep (its folder, or runs.csv)           efficiency, and the split of a step
  studies, and CSV files of chorale.simulate  each method's curve, with a band for its seeds
  chorale bench --json or --format=csv        time and bus bandwidth by size;
                                              --repeats=N adds intervals
  folders of chorale train --out=FOLDER       loss, accuracy, and the split of a step"""
CURE = "pass a sweep, a study, the CSV of chorale.simulate, the JSON or CSV of chorale bench, or a folder of chorale train"
WIDTHS = {"page": canvas.PAGE_INCHES, "column": canvas.COLUMN_INCHES}
UNITS = {"in": 1.0, "cm": 1 / 2.54, "mm": 1 / 25.4, "pt": 1 / 72.27}
HEAD_BYTES = 1 << 16


def inches(text: str) -> float:
    if text.lower() in WIDTHS:
        return WIDTHS[text.lower()]
    match = re.fullmatch(r"(\d+\.?\d*) ?(in|cm|mm|pt)", text.lower())
    if not match or not 3 <= float(match[1]) * UNITS[match[2]] <= 20:
        raise ValueError("use page, column, or 3in to 20in (also in cm, mm or pt)")
    return float(match[1]) * UNITS[match[2]]


COMMAND = Command(
    "chorale plot",
    USAGE,
    [
        Option(
            "out",
            "figure.pdf",
            "output: .pdf, .svg or .png, or .html for a sweep's report",
            FILE,
            letter="o",
        ),
        Option("output", None, "the same as --out", FILE, same_as="out"),
        Option(
            "width",
            "page",
            "page (7in), column (3.4in), or a length such as 8.5cm or 241pt",
            inches,
        ),
        Option(
            "x", None, "horizontal axis of a study's curves (default time)", choice(*curves.AXES)
        ),
        Option(
            "y",
            None,
            "value to draw from chorale.simulate's files, such as training_loss or a name of chorale.log()",
        ),
        Option("log", None, "logarithmic axes of a study's curves", choice("x", "y", "xy")),
    ],
    words=True,
    prefixes=True,
)


def parse(arguments: list[str]) -> Values:
    options = COMMAND.parse(arguments)
    if not options.words:
        COMMAND.refuse(f"no file: {CURE}")
    try:
        options["ending"] = canvas.check_format(options.out, (*canvas.FORMATS, ".html"))
    except Failure as error:
        COMMAND.refuse(str(error))
    return options


def recognise_folder(path: str) -> list[tuple[str, str]]:
    for kind, name in ("study", "curves.csv"), ("sweep", "runs.csv"):
        if os.path.isfile(os.path.join(path, name)):
            return [(kind, os.path.join(path, name))]
    for folders in ([path], sorted(os.path.join(path, name) for name in os.listdir(path))):
        if found := [
            ("training", one)
            for one in folders
            if os.path.isfile(os.path.join(one, "metrics.jsonl"))
        ]:
            return found
    raise Failure(f"{path}: the folder has neither runs.csv nor metrics.jsonl: {CURE}")


def recognise(path: str) -> list[tuple[str, str]]:
    """Return (kind, path) for each result that `path` names. A folder may hold the folders of several runs."""
    if os.path.isdir(path):
        return recognise_folder(path)
    if os.path.exists(path) and not os.path.isfile(path):
        raise Failure(f"{path}: not a regular file: save the result to a file first")
    with open(path, "rb") as file:
        head = file.read(HEAD_BYTES)
    if os.path.basename(path) in ("metrics.jsonl", "summary.json"):
        return [("training", os.path.dirname(path) or ".")]
    text = spreadsheet.column_name(
        head.replace(b"\0", b"").decode("latin-1")
    )  # UTF-16 is ASCII with zero bytes.
    if "budget_s" in text and "panel" in text:  # A study's table has no curves.
        return [("study", os.path.join(os.path.dirname(path), "curves.csv"))]
    if "simulated_s" in text and "bytes_per_worker" in text:
        return [("study", path)]
    if "time_us" in text and "allreduce" in text:
        return [("bench", path)]
    if "images_per_s" in text and "status" in text:
        return [("sweep", path)]
    if "algbw" in text:
        raise Failure(
            f"{path}: bench's text table lacks the settings: run chorale bench with --json"
        )
    raise Failure(f"{path}: unknown kind of file: {CURE}")


def sweep_figure(tables: list[str], width: float) -> Any:
    """Draw sweeps one below the other. Each is named by its folder, or by its path if that is not enough."""
    folders = [os.path.dirname(os.path.abspath(table)) for table in tables]
    names = [os.path.basename(folder) for folder in folders]
    names = [""] if len(tables) == 1 else names if len(set(names)) == len(names) else tables
    found = [
        one
        for table, *place in zip(tables, folders, names)
        for one in networks.group(networks.rows_of(table), *place)
    ]
    return efficiency.draw(
        canvas.import_pyplot(), found, [runs.provenance(table) for table in tables], width
    )


def plot(options: Values) -> None:
    found = list(
        dict.fromkeys(pair for path in options.words for pair in recognise(os.path.normpath(path)))
    )
    kind, paths = found[0][0], [path for _, path in found]
    for other, path in found:
        if other != kind:
            raise Failure(
                f"{paths[0]} is a {kind} result, and {path} a {other} result: draw them separately"
            )
    if options.ending == ".html" and (kind != "sweep" or len(paths) > 1):
        raise Failure(f"{options.out}: a report needs exactly one sweep: use .pdf, .svg or .png")
    if kind != "study" and (options.x or options.y or options.log):
        raise Failure(
            f"--x, --y and --log apply to the curves of studies, not to a {kind} result: remove them"
        )
    if kind == "study":
        traces = [trace for path in paths for trace in curves.load(path, options.y or "")]
        drawing = curves.figure(traces, options.x or "time", options.log or "", options.width)
    elif kind == "sweep":
        drawing = sweep_figure(paths, options.width)
    elif kind == "bench":
        points = [point for path in paths for point in bench_figure.load(path)]
        drawing = bench_figure.figure(canvas.import_pyplot(), points, options.width)
    else:
        trainings = [training_figure.load(path) for path in paths]
        drawing = training_figure.figure(canvas.import_pyplot(), trainings, options.width)
    try:
        if options.ending == ".html":
            report.write(
                networks.rows_of(paths[0]), paths[0], canvas.rendered(drawing, ".png"), options.out
            )
        else:
            canvas.save(drawing, options.out)
    except OSError as error:
        raise Failure(
            f"{options.out}: {error.strerror}: pass -o with a file in a writable folder"
        ) from None


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    try:
        plot(options)
    except Failure as error:
        print(f"chorale plot: {error}", file=sys.stderr)
        return 1
    except OSError as error:
        print(f"chorale plot: {error.filename}: {error.strerror}: {CURE}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    print(f"chorale plot: wrote {options.out}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
