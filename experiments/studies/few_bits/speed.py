"""The processor time of every wire format, as chorale calibrate measures it."""

from __future__ import annotations

import re
from typing import Iterator

from chorale.lab.experiment import Experiment
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown

SECTION = "coding-costs"
KIND = "Measured"
ROUNDS = 7
PASSES = ("send", "receive", "rounding")
LINE = re.compile(r"^encode (\S+) send=(\S+)ns/B receive=(\S+)ns/B round=(\S+)ns/B$", re.MULTILINE)


def cases() -> Iterator[Row]:
    for number in range(1, ROUNDS + 1):
        yield {"round": number}


def measure(study: Experiment, round: int) -> Iterator[Row]:
    calibration = (study.program, "calibrate", "--force")
    platform = study.output(study.program, "run", "-n2", "--", *calibration)
    for wire, *costs in LINE.findall(platform):
        yield {"wire": wire, **dict(zip(PASSES, map(float, costs)))}


def table(rows: Rows) -> str:
    lines = [
        [f"`{wire}`", *(spread(column(own, key), ".2f") for key in PASSES)]
        for wire, own in groups(rows, "wire").items()
    ]
    legend = (
        "The table shows nanoseconds of one core per byte of f32. "
        f"{spread_legend(max(column(rows, 'round')))}"
    )
    return f"{legend}\n\n{markdown(['format', 'sending', 'receiving', 'rounding'], lines)}"
