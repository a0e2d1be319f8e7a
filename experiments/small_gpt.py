#!/usr/bin/env python3
"""Trains pytorch/gpt.py on 16 simulated workers by four methods. PYTHON selects the torch.

The experiment uses one seed, equal steps and no tuning, so it shows the output of chorale.simulate
and does not rank the methods."""

from __future__ import annotations

from chorale._places import ROOT
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, from_csv, groups, markdown
from chorale.results.training._curves import Curve, summary

PLATFORMS = ("ethernet-1g", "ethernet-10g")
METHODS = ("synchronous", "gossip", "diloco:period=50", "ad-psgd")
OPTIONS = (
    "-n16",
    f"--platform={','.join(PLATFORMS)}",
    "--pass=5ms",
    *(f"--method={method}" for method in METHODS),
)


def by_step(steps: Rows, column: str) -> dict[int, float]:
    """Return the values of a column that not every step fills."""
    return {row["step"]: float(row[column]) for row in steps if row[column] != ""}


def curve_of(steps: Rows) -> Curve:
    """Gather the rows of one method on one platform, from the CSV file of chorale.simulate."""
    first = steps[0]
    return Curve(
        method=first["method"],
        platform=first["platform"],
        spec=first["spec"],
        wire=first["wire"],
        seconds=[float(row["simulated_s"]) for row in steps],
        bytes=[float(row["bytes_per_worker"]) for row in steps],
        losses=by_step(steps, "training_loss"),
        evaluations=by_step(steps, "evaluation"),
        status=first["status"],
    )


def summary_rows(steps: Rows) -> Rows:
    """Return the summary that chorale.simulate also prints, with its headings as column names."""
    curves = [curve_of(own) for own in groups(steps, "platform", "method").values()]
    head, *lines = summary(curves)
    return [dict(zip(head, cells)) for cells in lines]


class SmallGpt(Experiment):
    heading = "A small GPT on simulated workers"
    kind = "Simulated"
    timed = False
    pictures = {"gpt.png": "examples/pytorch/gpt.png"}

    def measure(self) -> Rows:
        steps_file = self.out / "curves.csv"
        self.output(
            self.python("torch", "matplotlib"),
            "-m",
            "chorale.simulate",
            *OPTIONS,
            f"--figure={self.out}/gpt.png",
            f"--csv={steps_file}",
            ROOT / "examples/pytorch/gpt.py",
        )
        return summary_rows(from_csv(steps_file.read_text(encoding="utf-8")))

    @staticmethod
    def table(rows: Rows) -> str:
        # summary() names one column for the loss that it chose as the target, so only its place
        # after the time identifies it.
        columns = list(rows[0])
        time_to_target = columns[columns.index("simulated s") + 1]
        head = ["platform", "method", "steps", "final", "simulated s", time_to_target, "MB/worker"]
        lines = [[row[key] for key in head] for row in rows]
        legend = f"The options of `chorale.simulate` are `{' '.join(OPTIONS)}`.\n\n"
        return legend + markdown(head, lines, texts=2)


if __name__ == "__main__":
    SmallGpt.main()
