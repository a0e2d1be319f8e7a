"""The text that examples/pytorch/language_model.py learns in the recorded experiments."""

from __future__ import annotations

import pathlib
import shutil

from chorale._common.errors import SKIPPED, Failure

from . import tables
from .experiment import Experiment
from .options import Option

OPTION = Option("text", None, "an ASCII text of at least 100 kB (default: the King James Bible)")


def text_of(experiment: Experiment) -> pathlib.Path:
    """Return the file of --text. The Bible's has one verse in each line, without its number."""
    if experiment.args.text:
        return pathlib.Path(experiment.args.text).resolve()
    path = experiment.out / "kjv.txt"
    if not path.exists():
        if not shutil.which("bible"):
            raise Failure("the text is missing: apt-get install bible-kjv", SKIPPED)
        lines = experiment.output("bible", "-f", "gen1:1-rev22:21").splitlines()
        tables.write(path, "".join(line.partition(" ")[2] + "\n" for line in lines))
    return path
