#!/usr/bin/env python3
"""Compares training methods fairly: each gets the same simulated time, its fastest schedule and
bucket, the same wire format and as many tuning runs as any other. The same command resumes.
After -- come options of chorale train, or a PyTorch script and its options (docs/study.md):

  chorale study --allreduce=synchronous,gossip,diloco -n 16 --platform=ethernet-1g,ethernet-10g \\
      --profile=p100-fp32 --budget=60s --out=mine -- --model=lenet --image-size=16
  chorale study --pass=20ms --budget=10s -- train.py --lr={lr} --seed={seed} --max_iters={steps}"""

from __future__ import annotations

import atexit
import json
import pathlib
import shutil
import tempfile
from typing import Iterable

from chorale.lab import budget, grid
from chorale.lab.experiment import Failure, digest
from chorale.lab.options import Option, Values
from chorale.lab.study import Study
from chorale.lab.tables import Rows, markdown

PRESENTATION = ("dry-run", "json", "jobs", "program")  # These options change no result.


class Command(Study):
    name, arguments, recordable = "chorale study", "[-- OPTIONS OF TRAIN | -- SCRIPT ...]", False
    options = [
        *grid.OPTIONS,
        Option(
            "out", None, "folder for the runs, the table and the figure (default: under results/)"
        ),
    ]

    def commands(self) -> Iterable[tuple[str, Values]]:
        return [("", self.args)]

    def place(self) -> pathlib.Path:
        given = sorted(
            (key, text) for key, text in self.args.given.items() if key not in PRESENTATION
        )
        folder = pathlib.Path(
            self.args.out or f"results/study-{digest(given, self.args.words)[:8]}"
        ).expanduser()
        if not (folder / "commands.txt").exists():
            if any(
                (folder / name).exists()
                for name in (self.rows_file, self.table_file, "curves.csv", "study.json", "runs")
            ):
                raise Failure(f"{folder} holds other results than a study's: use another --out", 2)
            if self.args.dry_run:
                folder = pathlib.Path(tempfile.mkdtemp(prefix="chorale-study-"))
                atexit.register(shutil.rmtree, folder, ignore_errors=True)
        return folder

    def dry_run(self) -> None:
        self.prepare()
        rows: Rows = [
            {
                "allreduce": cell.name,
                "platform": cell.platform,
                "budget_s": cell.budget_s,
                "vary": cell.varied,
                "panel": cell.panel,
                "steps": self.steps.get(cell),
                "spec": budget.run_of(cell, cell.search.best).spec,
                "bucket": cell.bucket,
                "tuned": [axis.key for axis in cell.search.axes],
                "refused": cell.refused or None,
            }
            for cell in self.cells
        ]
        lines = [
            [
                row["panel"],
                row["allreduce"],
                "refused" if row["refused"] else f"{row['spec']} {row['bucket']}",
                ", ".join(row["tuned"]),
                row["steps"] or "-",
            ]
            for row in rows
        ]
        if self.args.json:
            print(
                json.dumps(
                    {"trainings": self.planned_runs, "processor_s": self.planned_s, "rows": rows},
                    indent=2,
                )
            )
            return
        print(
            markdown(
                ["conditions", "method", "runs as", "tuned", "steps"], lines, texts=4, padded=True
            )
        )
        for reason in dict.fromkeys(cell.refused for cell in self.cells if cell.refused):
            print(f"Refused: {reason}.")
        print(f"The study needs {self.cost()}.")

    def run(self) -> None:
        if self.args.dry_run:
            self.dry_run()
        else:
            super().run()


if __name__ == "__main__":
    Command.main()
