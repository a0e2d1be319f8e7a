"""`chorale plot`: draws the figure that belongs to the kind of its inputs."""

from __future__ import annotations

import os
import re
import signal
import sys
from typing import Any

from chorale._common import outputs
from chorale._common.errors import FAILED, Failure
from chorale.lab.options import FILE, FLAG, REAL, Command, Option, Values, choice
from chorale.plots import (
    bench_figure,
    canvas,
    curves,
    panels,
    report,
    scaling,
    timeline_figure,
    training_figure,
)
from chorale.plots.page import COLUMN_INCHES, PAGE_INCHES
from chorale.plots.wording import Wording
from chorale.results import bench, networks, runs, timelines
from chorale.results.inputs import CURE, Inputs, recognise
from chorale.results.networks import Network
from chorale.results.text import export, tables
from chorale.results.training import traces, trainings

USAGE = """usage: chorale plot FILE... [-o figure.pdf] [--width=column]
Draws results as one figure, or writes a sweep's table. All files must be of one kind:
  a sweep's folder or its runs.csv            efficiency by worker count and by bandwidth
  studies and CSV files of chorale.simulate   each method's curve, with a band for its seeds
  chorale bench --json or --format=csv        time and bus bandwidth by size;
                                              --repeats=N adds intervals
  folders of chorale train --out=FOLDER       loss, accuracy, and the split of a step
  folders or files of --trace=FOLDER          the passes, exchanges and waits of one step"""
NAMED_WIDTHS = {"page": PAGE_INCHES, "column": COLUMN_INCHES}
INCHES_PER_UNIT = {"in": 1.0, "cm": 1 / 2.54, "mm": 1 / 25.4, "pt": 1 / 72.27}  # TeX's point
LEAST_INCHES = 3
MOST_INCHES = 20
REPORT_ENDING = ".html"


def inches(text: str) -> float:
    """Convert the value of --width."""
    text = text.lower()
    if text in NAMED_WIDTHS:
        return NAMED_WIDTHS[text]
    match = re.fullmatch(r"(?P<number>\d+\.?\d*) ?(?P<unit>in|cm|mm|pt)", text)
    if match:
        width = float(match["number"]) * INCHES_PER_UNIT[match["unit"]]
        if LEAST_INCHES <= width <= MOST_INCHES:
            return width
    raise ValueError(
        f"use page, column, or {LEAST_INCHES}in to {MOST_INCHES}in (also in cm, mm or pt)"
    )


def y_range(text: str) -> curves.YRange:
    """Convert the value of --y-range."""
    if text.lower() in (curves.ALL, curves.LATE):
        return text.lower()
    low, dots, high = text.partition("..")
    if not dots or not REAL(low) < REAL(high):
        raise ValueError(f"use {curves.ALL}, {curves.LATE}, or two rising numbers as in 2.1..2.6")
    return REAL(low), REAL(high)


OPTIONS = [
    Option(
        "out",
        "figure.pdf",
        "output: .pdf, .svg or .png; for a sweep also its table as .tex, .csv or .md, "
        "or its report as .html",
        FILE,
        letter="o",
    ),
    Option("output", None, "the same as --out", FILE, same_as="out"),
    Option(
        "width", "page", "page (7in), column (3.4in), or a length such as 8.5cm or 241pt", inches
    ),
    Option(
        "panel",
        None,
        "part of a sweep: a network's number or words of its title; scaling, bandwidth, steps or "
        "chainermn; or both, as in ethernet,bandwidth",
    ),
    Option(
        "curves",
        None,
        "show only these algorithms of a sweep, as in ring,gossip; may be repeated",
        str.splitlines,
        repeats=True,
        joiner="\n",
    ),
    Option("x", None, "horizontal axis of a study's curves (default time)", choice(*curves.AXES)),
    Option(
        "y",
        None,
        "value to draw from chorale.simulate's files, "
        "such as training_loss or a name of chorale.log()",
    ),
    Option("log", None, "logarithmic axes of a study's curves", choice("x", "y", "xy")),
    Option(
        "y-range",
        None,
        "vertical range of a study's curves: all points (the default), late for the last two "
        "thirds of each curve, or limits such as 2.1..2.6",
        y_range,
    ),
    Option(
        "rename",
        None,
        "rename a curve, a panel or an axis, as in `--rename='diloco:period=30=DiLoCo'`; "
        "may be repeated",
        str.splitlines,
        repeats=True,
        joiner="\n",
    ),
    Option("bare", None, "leave out titles and footnotes, and print them instead", FLAG),
]
COMMAND = Command("chorale plot", USAGE, OPTIONS, words=True)


def parse(arguments: list[str]) -> Values:
    """Return the options, or exit after wrong usage."""
    options = COMMAND.parse(arguments)
    if not options.words:
        COMMAND.refuse(f"no file: {CURE}")
    try:
        canvas.check_format(options.out, (*canvas.FORMATS, *export.ENDINGS, REPORT_ENDING))
    except Failure as error:
        COMMAND.refuse(str(error))
    return options


def wants_report(options: Values) -> bool:
    return canvas.ending_of(options.out) == REPORT_ENDING


def wants_table(options: Values) -> bool:
    return canvas.ending_of(options.out) in export.ENDINGS


def check_options_fit(inputs: Inputs, options: Values) -> None:
    is_one_sweep = inputs.kind == "sweep" and len(inputs.paths) == 1
    if wants_report(options) and not is_one_sweep:
        raise Failure(f"{options.out}: a report needs exactly one sweep: use .pdf, .svg or .png")
    if wants_table(options) and inputs.kind != "sweep":
        raise Failure(f"{options.out}: only a sweep has a table: use .pdf, .svg or .png")
    selects = options.panel is not None or options.curves is not None
    if selects and (inputs.kind != "sweep" or wants_report(options)):
        raise Failure("--panel and --curves apply to the figures and tables of sweeps: remove them")
    if inputs.kind != "study" and (options.x or options.y or options.log):
        raise Failure(
            "--x, --y and --log apply to the curves of studies, "
            f"not to a {inputs.kind} result: remove them"
        )
    if inputs.kind != "study" and options.y_range:
        raise Failure("--y-range applies to the curves of studies: remove it")
    has_limits = isinstance(options.y_range, tuple)
    if has_limits and "y" in (options.log or "") and options.y_range[0] <= 0:
        raise Failure("--y-range: a logarithmic axis cannot reach 0: use limits above 0")


def draw_studies(paths: list[str], options: Values, wording: Wording) -> Any:
    found = [trace for path in paths for trace in traces.load(path, options.y)]
    x, log = options.x or "time", options.log or ""
    return curves.figure(found, x, log, options.width, options.y_range or curves.ALL, wording)


def offered_by(paths: list[str], options: Values) -> list[networks.Network]:
    """Only --curves selects the algorithms that a sweep has simulated for its report."""
    found = networks.of_sweeps(paths)
    return found if options.curves else networks.featured(found, *map(runs.provenance, paths))


def draw_sweeps(paths: list[str], options: Values, wording: Wording) -> Any:
    found = offered_by(paths, options)
    choice = panels.choose(found, options.panel, options.curves or [])
    origins = [runs.provenance(path) for path in paths]
    return panels.draw(choice, origins, options.width, wording, scaling.styles_of(found))


def draw_benchmarks(paths: list[str], options: Values, wording: Wording) -> Any:
    points = [point for path in paths for point in bench.load(path)]
    return bench_figure.figure(canvas.import_pyplot(), points, options.width, wording)


def draw_trainings(paths: list[str], options: Values, wording: Wording) -> Any:
    found = [trainings.load(path) for path in paths]
    return training_figure.figure(canvas.import_pyplot(), found, options.width, wording)


def draw_timelines(paths: list[str], options: Values, wording: Wording) -> Any:
    steps = [timelines.load(path) for path in paths]
    return timeline_figure.figure(canvas.import_pyplot(), steps, options.width, wording)


# There is one for each kind that recognise() returns.
DRAWERS = {
    "study": draw_studies,
    "sweep": draw_sweeps,
    "bench": draw_benchmarks,
    "training": draw_trainings,
    "timeline": draw_timelines,
}


def write_report(table: str, drawing: Any, out: str) -> None:
    steps = panels.Choice(networks.of_sweeps([table]), kind=panels.STEPS)
    steps_png = panels.png(steps, [runs.provenance(table)])
    png = canvas.rendered(drawing, ".png")
    outputs.write(out, report.file_of(networks.rows_of(table), table, png, steps_png))


def renamed(table: tables.Table, wording: Wording) -> tables.Table:
    labels, *others = table.columns
    names = scaling.names_of(networks.cells_of(table.networks), wording)
    columns = [labels._replace(fields=[wording.of(names[each]) for each in labels.fields]), *others]
    columns = [column._replace(group=wording.of(column.group)) for column in columns]
    return table._replace(columns=columns)


def captioned(table: tables.Table, wording: Wording) -> tables.Table:
    caption = export.caption_of(table)
    if wording.is_bare:
        wording.omitted.append(caption)
    return table._replace(caption="" if wording.is_bare else caption)


def latex_text(found: list[Network], options: Values, wording: Wording) -> str:
    """A table loses its decimals if that saves a tabular. Its label follows the file's name."""
    texts: list[str] = []
    stem = os.path.splitext(os.path.basename(options.out))[0]
    for pair in zip(*(tables.by_mode(found, decimals) for decimals in (1, 0))):
        versions = [renamed(table, wording) for table in pair]
        table = min(versions, key=lambda each: len(export.latex_parts(each, options.width)))
        label = f"{stem}-{len(texts) + 1}" if texts else stem
        texts.append(export.latex(captioned(table, wording), options.width, label))
    return "\n".join(texts)


def table_text(paths: list[str], options: Values, wording: Wording) -> str:
    choice = panels.choose(offered_by(paths, options), options.panel, options.curves or [])
    if choice.kind:
        raise Failure(f"--panel={choice.kind} is a kind of figure: name only a network for a table")
    ending = canvas.ending_of(options.out)
    if ending == export.CSV_ENDING:
        scaling.names_of(networks.cells_of(choice.networks), wording)
        return export.csv(choice.networks, wording.of)
    if ending == export.LATEX_ENDING:
        return latex_text(choice.networks, options, wording)
    found = [renamed(table, wording) for table in tables.by_mode(choice.networks, decimals=1)]
    return "\n".join(export.markdown(captioned(table, wording)) for table in found)


def plot(options: Values) -> None:
    inputs = recognise(options.words)
    check_options_fit(inputs, options)
    outputs.check_file(options.out, "-o")
    wording = Wording(options.rename or [], is_bare=bool(options.bare))
    make = table_text if wants_table(options) else DRAWERS[inputs.kind]
    result = make(inputs.paths, options, wording)
    wording.check_all_used()
    try:
        if wants_table(options):
            outputs.write(options.out, result.encode("utf-8", "replace"))
        elif wants_report(options):
            (table,) = inputs.paths
            write_report(table, result, options.out)
        else:
            canvas.save(result, options.out)
    except OSError as error:
        raise Failure(
            f"{options.out}: {error.strerror}: pass -o with a file in a writable folder"
        ) from None
    for text in filter(None, wording.omitted):
        print(f"chorale plot: for the caption: {text}", file=sys.stderr)


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    try:
        plot(options)
    except Failure as error:
        print(f"chorale plot: {error}", file=sys.stderr)
        return error.code
    except OSError as error:
        print(f"chorale plot: {error.filename}: {error.strerror}: {CURE}", file=sys.stderr)
        return FAILED
    except KeyboardInterrupt:
        return 128 + signal.SIGINT  # A shell reports a signal with this code.
    print(f"chorale plot: wrote {options.out}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
