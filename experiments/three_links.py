#!/usr/bin/env python3
"""Compares training methods in equal simulated time, on a slow, a medium and a fast link.

The cnn learns Fashion-MNIST, with its own compute time on a CPU. On the three links, an f32
allreduce takes about 10, 1 and 0.1 times as long as a forward and backward pass. This is one
command of `chorale study`. accuracy.png shows the final accuracies, and study.png the curves."""

from __future__ import annotations

import functools
import re
import shlex
from typing import Any, Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, markdown, where
from chorale.plots import canvas, curves
from chorale.plots.fonts import SMALL
from chorale.plots.page import MARGIN, PAGE_INCHES, Page
from chorale.results.training import traces
from chorale.study import report, verdicts
from chorale.study.grid import Cell
from chorale.study.grid.controls import ONE_WORKER, SYNCHRONOUS
from chorale.study.run import Described
from chorale.study.run.folder import CURVES_FILE
from chorale.study.run.published import MOST_SEEDS
from chorale.study.subjects import Outcome
from chorale.study.tuning import Setting

LINKS = EXPERIMENTS / "links"
# The value of the column `panel`, by the link's file.
PANELS = {
    str(LINKS / "slow.txt"): "allreduce of 10 passes",
    str(LINKS / "medium.txt"): "allreduce of 1 pass",
    str(LINKS / "fast.txt"): "allreduce of 0.1 passes",
}
RATIOS = dict(zip(PANELS.values(), ("10", "1", "0.1")))  # of communication to computation
WORKERS = 8
BATCH = 32
Y_PADDING = 0.3  # percentage points that stay free at both ends of the figure's y axis
ENTRIES = (
    "synchronous",
    "double-buffered:predict=none --wire=f16",
    "gossip --wire=f16",
    "diloco --wire=f16",
)


def as_code(text: str) -> str:
    """Mark each option, and each entry that has one, as code."""
    return re.sub(r"[\w-]+ --wire=\w+|--\w+=[\d.]*\d", r"`\g<0>`", text)


def cell_text(summary: Row) -> str:
    text = f"{report.mean_and_range(summary)}, {summary['steps']} steps"
    tunes_wire = summary["allreduce"] == SYNCHRONOUS.name
    return f"{text}, {summary['wire']}" if tunes_wire else text


def about_one_worker(panel: verdicts.Panel) -> str:
    """Say whether one worker beats plain synchronous training, or else loses to all entries."""
    (alone,) = where(panel.controls, allreduce=ONE_WORKER.name)
    ranked = list(filter(verdicts.is_ranked, panel.methods))
    if not verdicts.is_ranked(alone):
        return "a single worker is not ranked"
    if any(panel.is_ahead(alone, plain) for plain in where(ranked, allreduce=ENTRIES[0])):
        return "a single worker beats synchronous training in f32"
    if all(panel.is_ahead(method, alone) for method in ranked):
        return "a single worker is behind every method"
    return "a single worker is not behind every method"


def findings(panels: dict[str, verdicts.Panel]) -> str:
    """Rank the entries only on the slow link. On the others, untuned options decide their order."""
    slow_name, slow = next(iter(panels.items()))
    items = [
        f"At a ratio of {RATIOS[slow_name]}, among the methods other than the controls, "
        f"{report.conclusion(slow)}. The synchronous control also tunes its gradient "
        "compression and accumulation. Each lead is in percentage points of accuracy, averaged "
        "over pairs of runs with the same seed, with its 95 % confidence interval in parentheses."
    ]
    for name, panel in panels.items():
        items.append(f"At a ratio of {RATIOS[name]}, {about_one_worker(panel)}.")
    for name, panel in panels.items():
        for remark in report.remarks(panel):
            warning = remark.replace(" warn: ", " print this warning: ")
            items.append(f"At a ratio of {RATIOS[name]}, {warning[0].lower()}{warning[1:]}")
    listed = "\n".join(f"* {item}" for item in items)
    return f"The conclusions depend on the communication-to-computation ratio:\n\n{listed}"


def limits(rows: Rows) -> str:
    result = where(rows, purpose=verdicts.RESULT)[0]
    return (
        f"These conclusions hold only for the small model `{result['model']}` with a batch of "
        f"{result['batch']} per worker. Methods that are not in the table were not tried."
    )


def panel_title(name: str) -> str:
    return f"communication-to-computation ratio {RATIOS[name]}"


def styles_of(rows: Rows) -> dict[str, canvas.Style]:
    """Give the methods colours, and the controls grey markers."""
    controls = verdicts.distinct(where(rows, purpose=verdicts.CONTROL), "method")
    styles = {}
    for index, name in enumerate(verdicts.distinct(rows, "method")):
        style = {**canvas.curve_style(index), "linestyle": "none", "markersize": 5}
        styles[name] = {**style, "color": canvas.QUIET} if name in controls else style
    return styles


def draw_panel(page: Page, rows: Rows, name: str, left: float, top: float, width: float) -> float:
    """Plot each method's mean final accuracy and its range. All panels share their y axis."""
    axes, bottom = page.chart(left, top, width, f"ratio {RATIOS[name]}", "methods and controls")
    styles = styles_of(rows)
    panel = verdicts.panels(rows)[name]
    for summary in [*panel.methods, *panel.controls]:
        if summary["mean"] is None:
            continue
        style = styles[summary["allreduce"]]
        position = list(styles).index(summary["allreduce"])
        axes.vlines(position, 100 * summary["least"], 100 * summary["most"], color=style["color"])
        axes.plot(position, 100 * summary["mean"], **style)
        if summary["allreduce"] == SYNCHRONOUS.name:
            below = (position, 100 * summary["least"] - Y_PADDING / 3)
            axes.text(
                *below, summary["wire"], ha="center", va="top", color=canvas.QUIET, size=SMALL
            )
    percents = [100 * row["value"] for row in where(rows, status=verdicts.OK)]
    axes.set(xlim=(-0.5, len(styles) - 0.5), xticks=[])
    if percents:
        axes.set_ylim(min(percents) - Y_PADDING, max(percents) + Y_PADDING)
    return bottom


def figure_of(rows: Rows) -> Any:
    """Draw the final accuracies. The figure depends on nothing but the rows."""
    runs = verdicts.reported(rows)
    page = Page(canvas.import_pyplot(), PAGE_INCHES)
    top = page.heading(
        "Test accuracy in % after equal training time",
        f"{WORKERS} workers train a small CNN on Fashion-MNIST for {runs[0]['budget_s']:g} "
        "simulated seconds, at three communication-to-computation ratios.",
    )
    keys = [(style, name) for name, style in styles_of(runs).items()]
    top = page.keys(MARGIN, top, page.inner, keys)
    tiles = [functools.partial(draw_panel, page, runs, name) for name in verdicts.panels(runs)]
    top = page.tiles(page.rule(top), tiles, columns=len(tiles))
    notes = [
        "At a ratio of 10, one allreduce takes ten times as long as a forward and backward pass.",
        "The training is real, and its time is simulated. Each point is the mean of "
        f"{len(verdicts.distinct(runs, 'seed'))} seeds, and its bar is their range.",
        "The synchronous control also tunes its accumulation and its compression, which is named.",
    ]
    return page.finish(top, notes)


class ThreeLinks(Described):
    options = [
        Option("budget", "0.75s", "simulated time of each training"),
        Option("seeds", "8", "reported trainings of each case", whole(1, MOST_SEEDS)),
        Option("tune", "lr=0.2,momentum,period=10", "what is tuned, as in chorale study"),
    ]
    model_options = ("--model=cnn", "--image-size=8")
    profile = str(LINKS / "cnn.txt")
    pictures = {"accuracy.png": "plots/three-links.png"}

    def described(self) -> Iterator[tuple[str, str]]:
        words = [f"--entry={entry}" for entry in ENTRIES]
        words += [f"--platform={link}" for link in PANELS]
        words += [f"-n{WORKERS}", f"--budget={self.args.budget}", f"--tune={self.args.tune}"]
        words += ["--", f"--batch={BATCH}", "--warmup-steps={steps/20}"]
        yield "", shlex.join(words)

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        """Replace the paths of the links, which belong to this machine."""
        link = cell.platform.rpartition("/")[2]
        return {"platform": link, "panel": PANELS[cell.platform]}

    def finish(self, rows: Rows) -> None:
        found = traces.load(str(self.out / CURVES_FILE))
        retitled = [trace._replace(panel=panel_title(trace.panel)) for trace in found]
        canvas.save(curves.figure(retitled), str(self.out / "study.png"))
        canvas.save(figure_of(rows), str(self.out / "accuracy.png"))

    @staticmethod
    def table(rows: Rows) -> str:
        panels = verdicts.panels(rows)
        lines = {name: [name] for name in verdicts.distinct(rows, "method")}
        for panel in panels.values():
            for summary in [*panel.methods, *panel.controls]:
                lines[summary["allreduce"]].append(cell_text(summary))
        legend = (
            f"{WORKERS} workers train for {rows[0]['budget_s']:g} simulated seconds. Each column "
            "is one communication-to-computation ratio. A cell shows the test accuracy in percent, "
            f"as the mean of {len(verdicts.distinct(rows, 'seed'))} seeds with the smallest and "
            "largest in parentheses, and then the number of steps that fit into the time. The last "
            "row also names the gradient format that tuning chose."
        )
        table = markdown(["method", *(f"ratio {RATIOS[name]}" for name in panels)], lines.values())
        paragraphs = [legend, table.rstrip(), findings(panels), limits(rows)]
        return as_code("\n\n".join(paragraphs)) + "\n"


if __name__ == "__main__":
    ThreeLinks.main()
