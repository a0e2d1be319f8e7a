"""The base class of the manual's studies. It adds the option --record to an Experiment."""

from __future__ import annotations

import os
import shlex
import shutil
import time

from chorale._common import machine
from chorale._places import ROOT
from chorale.lab.experiment import DIRTY, Experiment
from chorale.lab.options import FLAG, Option
from chorale.lab.tables import Rows

from . import pages, recorded

RECORD_HELP = "keep the rows in experiments/recorded, and write the manual's table"


class Recordable(Experiment):
    """An experiment whose table is a section of the manual."""

    kind = "Measured"  # how results are obtained: "Measured", "Emulated" or "Simulated"
    # Maps an image in the output folder to the path in the repository to which --record copies it.
    pictures: dict[str, str] = {}

    @classmethod
    def kind_of(cls, rows: Rows) -> str:
        """Override this if the experiment's sections differ in their kind."""
        return cls.kind

    @staticmethod
    def highlight(rows: Rows) -> str:
        """Return one sentence for the README's short list of results, without its full stop."""
        return ""

    @classmethod
    def excerpt(cls, rows: Rows) -> str:
        """Return what the manual shows. By default, this is the whole table."""
        return cls.table(rows)

    @property
    def section(self) -> str:
        """The name of the recorded rows, and of their section in the manual."""
        return self.path.stem.replace("_", "-")

    def _shared_options(self) -> list[Option]:
        return [*super()._shared_options(), Option("record", None, RECORD_HELP, FLAG)]

    def _output_names(self) -> list[str]:
        return [*super()._output_names(), *self.pictures]

    def _measure_and_show(self) -> Rows:
        if not self.args.record:
            return super()._measure_and_show()
        self._check_recording()
        rows = super()._measure_and_show()
        self.record(rows)
        return rows

    def _check_recording(self) -> None:
        """Before the work, fail if the rows have no section, and warn of uncommitted code."""
        pages.find(recorded.RESULTS, self.section)
        if self.commit.endswith(DIRTY):
            self.note(
                f"warning: the code has uncommitted changes, so --record cites {self.commit}: "
                "commit them first if others are to reproduce the rows"
            )

    def record(self, rows: Rows) -> None:
        """Store the rows and figures in the checkout, and update the manual's pages."""
        command = shlex.join([os.path.relpath(self.path, ROOT), *self.typed])
        origin = {
            "date": time.strftime("%Y-%m-%d"),
            "commit": self.commit,
            "machine": machine.describe(),
        }
        recorded.store(self.section, [{**origin, **row} for row in rows], self.path.stem, command)
        for name, target in self.pictures.items():
            shutil.copyfile(self.out / name, ROOT / target)
