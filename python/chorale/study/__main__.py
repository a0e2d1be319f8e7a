"""Compares the accuracy that training methods reach in the same simulated time. Each method gets
its fastest allreduce and bucket size, and the same number of tuning runs. The study adds two
controls for comparison: a single worker, and synchronous training with its best compression.
Repeat the command to resume. After --, give options of chorale train, or a PyTorch script and its
options (see docs/study.md):

  chorale study --allreduce=synchronous,gossip,diloco -n 16 --platform=ethernet-1g,ethernet-10g \\
      --profile=p100-fp32 --budget=60s --out=mine -- --model=lenet --image-size=16
  chorale study --pass=20ms --budget=10s -- train.py --lr={lr} --seed={seed} --max_iters={steps}"""

from __future__ import annotations

import atexit
import json
import os
import pathlib
import shutil
import tempfile
from typing import Iterable

from chorale._common import plugins
from chorale._common.errors import Failure
from chorale._places import PROGRAM
from chorale.lab.experiment import digest
from chorale.lab.options import Option, Values, plain, platform_notes
from chorale.lab.tables import Row, Rows, markdown
from chorale.study import grid
from chorale.study.run import Study
from chorale.study.run.folder import holds_study, refuse_foreign
from chorale.study.run.keys import run_of
from chorale.study.subjects import is_script
from chorale.study.subjects.trainer import SET_BY_STUDY
from chorale.study.tuning import first_setting

# These options change no training. All others that the user gives decide the default folder.
PRESENTATION = ("baseline", "dry-run", "json", "jobs", "program", "same-time")
WITH_PLUGINS = ("allreduce", "entry", "baseline", "wire", "vary", "tune")
FOLDER_DIGITS = 8  # of the hash in the default folder's name


def plan_table(rows: Rows) -> str:
    """Format the rows of a dry run."""
    lines = []
    for row in rows:
        runs_as = " ".join(filter(None, [row["spec"], row["bucket"], row["wire"]]))
        if row["refused"]:
            runs_as = "refused"
        tuned = ", ".join(row["tuned"])
        lines.append([row["panel"], row["allreduce"], runs_as, tuned, row["steps"] or "-"])
    head = ["conditions", "method", "runs as", "tuned", "steps"]
    return markdown(head, lines, texts=4, padded=True)


class Command(Study):
    name = "chorale study"
    arguments = "[-- OPTIONS OF TRAIN | -- SCRIPT ...]"
    options = [
        *grid.OPTIONS,
        Option(
            "out", None, "folder for the runs, the table and the figure (default: under results/)"
        ),
    ]

    @classmethod
    def source(cls) -> pathlib.Path:
        """Return the package, after which the log of a study is named."""
        return pathlib.Path(__file__).resolve().parent

    def _with_plugins(self, arguments: list[str]) -> list[str]:
        pairs, words = self.command.split(arguments)
        texts = [text for key, text in pairs if key in WITH_PLUGINS]
        if not is_script(words):
            texts += [word.partition("=")[2] for word in words if word.startswith("--wire=")]
            texts += [text for flag, text in zip(words, words[1:]) if flag == "--wire"]
        return plugins.adopt(dict(pairs).get("program") or PROGRAM, arguments, texts)

    def _advice(self, key: str) -> str | None:
        if key in SET_BY_STUDY:
            return f"use {SET_BY_STUDY[key]}"
        try:
            described = json.loads("\n".join(plain("option", "train", "--help=json")))
        except (Failure, ValueError):
            return None
        keys_of_train = {option["key"] for option in described["options"]}
        if key in keys_of_train:
            return "it is an option of chorale train: put it after --"
        return None

    def _missing(self, keys: set[str]) -> list[str]:
        has_length = bool(keys & {"budget", "steps"})
        return [] if has_length else ["the length is missing: pass --budget=60s, or --steps=N"]

    def commands(self) -> Iterable[tuple[str, Values]]:
        if "workers" not in self.args.given:
            self.args["workers"] = self.workers_of_layout() or self.args.workers
        return [("", self.args)]

    def workers_of_layout(self) -> list[int]:
        """Return the worker count of the trainer's --nodes, or [] without a valid layout."""
        words = self.args.words
        if is_script(words):
            return []
        joined = [f"{word}={following}" for word, following in zip(words, words[1:])]
        layouts = [word for word in words if word.startswith("--nodes=")]
        layouts = layouts or [word for word in joined if word.startswith("--nodes=")]
        if not layouts:
            return []
        query = ["sim", "allreduce", layouts[-1], "--platform=ideal", "--bytes=4", "--json"]
        done = self.attempt(self.program, *query)
        # The first probe reports a wrong layout.
        return [json.loads(done.stdout)["workers"]] if done.returncode == 0 else []

    def place(self) -> pathlib.Path:
        """Return the output folder. A dry run reuses an existing study's, but leaves no new one."""
        folder = pathlib.Path(self.args.out or self.folder_of_command()).expanduser()
        refuse_foreign(folder)
        if self.args.dry_run and not holds_study(folder):
            folder = pathlib.Path(tempfile.mkdtemp(prefix="chorale-study-"))
            atexit.register(shutil.rmtree, folder, ignore_errors=True)
        return folder

    def folder_of_command(self) -> str:
        """Return the default folder. The same command always gets the same one, and so resumes."""
        given = [(key, text) for key, text in self.args.given.items() if key not in PRESENTATION]
        return f"results/study-{digest(sorted(given), self.args.words)[:FOLDER_DIGITS]}"

    def planned_row(self, cell: grid.Cell) -> Row:
        """Describe how a cell would run with its first setting."""
        run = self.plan.first_runs.get(cell) or run_of(cell, first_setting(cell.search.axes))
        return {
            "allreduce": cell.name,
            "platform": cell.platform,
            "budget_s": cell.budget_s,
            "vary": cell.varied,
            "panel": cell.panel,
            "steps": run.steps or None,
            "spec": run.spec,
            "bucket": run.bucket,
            "wire": run.values.get("wire", cell.args.wire),
            "tuned": [axis.key for axis in cell.search.axes],
            "refused": cell.refused or None,
        }

    def dry_run(self) -> None:
        """Print the plan and its cost."""
        self.prepare()
        if self.args.json:
            cost = self.plan.cost()
            plan = {
                "trainings": cost.trainings,
                "processor_s": cost.processor_s,
                "rows": [self.planned_row(cell) for cell in self.cells if not cell.control],
                "controls": [self.planned_row(cell) for cell in self.cells if cell.control],
            }
            print(json.dumps(plan, indent=2))
            return
        print(plan_table([self.planned_row(cell) for cell in self.cells]))
        for reason in dict.fromkeys(cell.refused for cell in self.cells if cell.refused):
            print(f"Refused: {reason}.")
        print(f"The study needs {self.plan.describe_cost()}.")

    def run(self) -> None:
        for platform in filter(os.path.isfile, self.args.platform):
            for text in platform_notes(platform):
                self.note(text)
        if self.args.dry_run:
            self.dry_run()
        else:
            super().run()


if __name__ == "__main__":
    Command.main()
