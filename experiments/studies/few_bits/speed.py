"""How fast one core encodes and decodes real gradients, with its best instruction set."""

from __future__ import annotations

import json
from typing import Iterator

from chorale.lab.experiment import Experiment, alternate
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown

from . import error

SECTION = "coder-speed"
KIND = "Measured"
MODEL = "distilgpt2"
GRADIENTS = 16  # They take 25 MB, which exceeds a core's own caches.
WIRES = ("quantized:bits=4", "mxfp4")
ROUNDS = 9


def cases() -> Iterator[Row]:
    for number, wire in alternate(ROUNDS, WIRES):
        yield {"round": number, "wire": wire}


def measure(study: Experiment, round: int, wire: str) -> Row:
    program = study.program.parent / "experiments/bench_coder_speed"
    return dict(json.loads(study.output(program, error.gradients(study, MODEL, GRADIENTS), wire)))


def table(rows: Rows) -> str:
    lines = [
        [f"`{wire}`", *(spread(column(own, key), ".1f") for key in ("encode", "decode"))]
        for wire, own in groups(rows, "wire").items()
    ]
    legend = (
        f"The table shows GB of f32 values per second on one core, for the gradients of "
        f"{error.MODELS[MODEL].title}. {spread_legend(max(column(rows, 'round')))}"
    )
    return f"{legend}\n\n{markdown(['format', 'encoding', 'decoding and adding'], lines)}"
