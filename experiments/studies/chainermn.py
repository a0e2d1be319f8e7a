#!/usr/bin/env python3
"""Simulates ChainerMN's experiment of 2017, and compares its published efficiencies.

One column uses the bundled profile, whose `scaling` line is fitted to the run on 8 GPUs. The other
leaves that line out. --record also draws the manual's figure."""

from __future__ import annotations

import re
from typing import Any, Iterator

from harness.recordable import Recordable

from chorale._common import outputs
from chorale.lab.tables import Row, Rows, column, markdown
from chorale.plots import canvas
from chorale.results import published

PICTURE = "chainermn.png"
STAR = {"color": canvas.INK, "marker": "*", "markersize": 8, "linestyle": "none"}
CURVES = {
    "unfitted": ("simulated, without an overhead", canvas.curve_style(1)),
    "fitted": ("simulated, with an overhead fitted to 8 GPUs", canvas.curve_style(0)),
    "published": ("published in ChainerMN's blog post", STAR),
}


def simulated_cell(efficiency: float, published_efficiency: float) -> str:
    # A step's time is inversely proportional to the efficiency.
    step_time_error = published_efficiency / efficiency - 1
    return f"{100 * efficiency:.0f} % ({100 * step_time_error:+.1f} %)"


def draw(rows: Rows) -> Any:
    figure = canvas.import_pyplot().figure(figsize=(6.4, 3.3), constrained_layout=True)
    axes = figure.subplots()
    counts = column(rows, "workers")
    for key, (label, style) in CURVES.items():
        axes.plot(counts, [100 * row[key] for row in rows], label=label, **style)
    canvas.count_axis(axes, counts)
    axes.set(xlabel="GPUs", ylabel="efficiency relative to one GPU (%)", ylim=(60, 100))
    axes.set_title(
        "ChainerMN's experiment, published and simulated\n"
        "ResNet-50 at batch 32, 4 TITAN X per node, FDR InfiniBand, no overlap"
    )
    axes.grid(axis="y", color=canvas.GRID)
    axes.legend(loc="lower left", edgecolor="none", framealpha=1)
    return figure


class Chainermn(Recordable):
    kind = "Simulated"
    timed = False
    pictures = {PICTURE: f"docs/{PICTURE}"}

    def prepare(self) -> None:
        if self.args.record:
            canvas.import_pyplot()  # Without matplotlib, fail before the work.

    def efficiencies(self, name: str, profile_text: str) -> dict[int, float]:
        """Simulate each published worker count. Return one worker's step time divided by its."""
        profile = self.out / f"{name}.txt"
        outputs.write(profile, profile_text)
        counts = list(published.points())
        result = self.chorale(
            "sim",
            "train",
            *published.SETTINGS,
            f"--platform={published.PLATFORM}",
            f"--profile={profile}",
            "-n" + ",".join(map(str, [1, *counts])),
        )
        alone_ms, *steps_ms = [row["step_ms"] for row in result["rows"]]
        return {workers: alone_ms / step_ms for workers, step_ms in zip(counts, steps_ms)}

    def measure(self) -> Iterator[Row]:
        bundled = published.INPUTS["profile"].read_text(encoding="utf-8")
        without_scaling = re.sub(r"^scaling.*", "", bundled, flags=re.MULTILINE)
        fitted = self.efficiencies("fitted", bundled)
        unfitted = self.efficiencies("unfitted", without_scaling)
        for workers, efficiency in published.points().items():
            yield {
                "workers": workers,
                "published": round(efficiency, 4),
                "fitted": round(fitted[workers], 4),
                "unfitted": round(unfitted[workers], 4),
            }

    @staticmethod
    def table(rows: Rows) -> str:
        head = ["GPUs", "published", "simulated, one point fitted", "simulated, without that point"]
        lines = [
            [
                row["workers"],
                f"{100 * row['published']:.0f} %",
                simulated_cell(row["fitted"], row["published"]),
                simulated_cell(row["unfitted"], row["published"]),
            ]
            for row in rows
        ]
        legend = (
            "The table shows the parallel efficiency of ChainerMN's experiment. The percentage in "
            "parentheses is the error of the simulated step time, which is negative where the "
            "simulation is too fast.\n\n"
        )
        return legend + markdown(head, lines, texts=0)

    def finish(self, rows: Rows) -> None:
        if self.args.record:
            canvas.save(draw(rows), str(self.out / PICTURE))


if __name__ == "__main__":
    Chainermn.main()
