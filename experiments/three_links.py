#!/usr/bin/env python3
"""Compares training methods in equal simulated time, on a slow, a medium and a fast link.

The cnn learns Fashion-MNIST, and its own passes are timed. An f32 allreduce costs about 10, 1 and
0.1 passes on the three links. This is one command of `chorale study`. The figure is study.png."""

from __future__ import annotations

import shlex
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab import report, verdicts
from chorale.lab.grid import Cell
from chorale.lab.grid.controls import ONE_WORKER, SYNCHRONOUS
from chorale.lab.options import Option, whole
from chorale.lab.study import Described
from chorale.lab.study.published import MOST_SEEDS
from chorale.lab.subjects import Outcome
from chorale.lab.tables import Row, Rows, markdown, where
from chorale.lab.tuning import Setting

LINKS = EXPERIMENTS / "links"
# The title of each link's panel, by the link's file.
PANELS = {
    str(LINKS / "slow.txt"): "allreduce of 10 passes",
    str(LINKS / "medium.txt"): "allreduce of 1 pass",
    str(LINKS / "fast.txt"): "allreduce of 0.1 passes",
}
WORKERS = 8
BATCH = 32
ENTRIES = (
    "synchronous",
    "double-buffered --wire=f16",
    "gossip --wire=f16",
    "diloco --wire=f16",
)


def cell_text(summary: Row) -> str:
    text = f"{report.mean_and_range(summary)}, {summary['steps']} steps"
    tunes_wire = summary["allreduce"] == SYNCHRONOUS.name
    return f"{text}, {summary['wire']}" if tunes_wire else text


def about_one_worker(panel: verdicts.Panel) -> str:
    """Say whether one worker beats plain synchronous training, or else loses to all entries."""
    (alone,) = where(panel.controls, allreduce=ONE_WORKER.name)
    ranked = list(filter(verdicts.is_ranked, panel.methods))
    if not verdicts.is_ranked(alone):
        return "one worker is not ranked"
    if any(panel.is_ahead(alone, plain) for plain in where(ranked, allreduce=ENTRIES[0])):
        return "one worker beats synchronous training in f32"
    if all(panel.is_ahead(method, alone) for method in ranked):
        return "one worker is behind every entry"
    return "one worker is not behind every entry"


def findings(panels: dict[str, verdicts.Panel]) -> list[str]:
    """Rank the entries only on the slow link. On the others, untuned options decide their order."""
    slow_title, slow = next(iter(panels.items()))
    sentences = [f"With an {slow_title}, {report.conclusion(slow)}."]
    for title, panel in panels.items():
        sentences.append(f"With an {title}, {about_one_worker(panel)}.")
    for title, panel in panels.items():
        sentences += [f"With an {title}: {remark}" for remark in report.remarks(panel)]
    return sentences


class ThreeLinks(Described):
    options = [
        Option("budget", "0.75s", "simulated time of each training"),
        Option("seeds", "8", "reported trainings of each case", whole(1, MOST_SEEDS)),
        Option("tune", "lr=0.2,momentum,period=10", "what is tuned, as in chorale study"),
    ]
    model_options = ("--model=cnn", "--image-size=8")
    profile = str(LINKS / "cnn.txt")
    pictures = {"study.png": "plots/three-links.png"}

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

    @staticmethod
    def table(rows: Rows) -> str:
        panels = verdicts.panels(rows)
        lines = {name: [name] for name in verdicts.distinct(rows, "method")}
        for panel in panels.values():
            for summary in [*panel.methods, *panel.controls]:
                lines[summary["allreduce"]].append(cell_text(summary))
        legend = (
            f"{WORKERS} workers train for {rows[0]['budget_s']:g} simulated s. Test accuracy in %, "
            f"mean (range) of {len(verdicts.distinct(rows, 'seed'))} seeds. "
            "A lead has its paired 95 % interval."
        )
        table = markdown(["entry", *panels], lines.values())
        return "\n\n".join([legend, table.rstrip(), *findings(panels), report.limits(rows)]) + "\n"


if __name__ == "__main__":
    ThreeLinks.main()
