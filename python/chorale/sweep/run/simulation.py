"""Simulates a cell, and returns the fields of its row."""

from __future__ import annotations

import math
import os
from typing import Any

from chorale._common.errors import Refused

from ..command_line import model_size
from ..grid import commands
from ..grid.cells import Cell
from ..grid.settings import Settings
from ..store.cell_rows import Fields


def simulate(settings: Settings, cell: Cell) -> dict[str, Any]:
    """Return the JSON of `chorale sim train`. Raises Failure.

    Several threads may call this. A second call is quick, because the settings remember answers.
    """
    result = dict(settings.forms.query(commands.sim_words(settings, cell)))
    if result["obstacle"]:
        raise Refused(result["obstacle"])
    if cell.workers > 1:
        settings.forms.prove(result["allreduce"], result["layout"])
    return result


def _write_log(settings: Settings, words: list[str]) -> None:
    """Put the messages of `chorale WORDS` into cells/sim.log."""
    folder = os.path.join(settings.folder, "cells")
    os.makedirs(folder, exist_ok=True)
    with open(os.path.join(folder, "sim.log"), "w", encoding="utf-8") as file:
        file.write(settings.forms.messages.get(tuple(words), ""))


def _in_gigabytes(bytes_per_s: float | None) -> str:
    """JSON has null for an infinite bandwidth."""
    return f"{(bytes_per_s or math.inf) / model_size.BYTES_PER_GB:.12g}GB/s"


def fields_of(settings: Settings, cell: Cell, baseline_images_per_s: float) -> Fields:
    """The baseline itself ignores `baseline_images_per_s`. Raises Failure."""
    words = commands.sim_words(settings, cell)
    try:
        result = simulate(settings, cell)
    finally:
        _write_log(settings, words)
    if cell == cell.baseline:
        baseline_images_per_s = result["images_per_s"]
    efficiency = result["images_per_s"] / (cell.workers * baseline_images_per_s)
    # The simulator reports only the mean, which is no quantile if the steps of a round differ.
    quantile_ms = result["step_ms"] if result["cycle_period"] == 1 else None
    script_name = settings.script.name if settings.script else ""
    times = ("images_per_s", "step_ms", "compute_ms", "exposed_ms")
    exchange = ("bytes_sent_per_step", "bucket_bytes", "overlap", "connections", "segment")
    return {
        **{name: result[name] for name in (*times, *exchange, "image_size")},
        "model": script_name or model_size.name(settings.options) or result["model"],
        "step_ms_p50": quantile_ms,
        "step_ms_p99": quantile_ms,
        "step_ms_ci95": 0.0,  # The simulator is deterministic.
        "efficiency": efficiency,
        "efficiency_ci95": 0.0,
        "baseline_images_per_s": baseline_images_per_s,
        "resolved_method": result["resolved_method"],
        "trained_by": result["trained_by"],
        "trainable": "yes" if result["trainable"] else "no",
        "nodes": settings.nodes(cell) or result["nodes"],
        "intra_rate": _in_gigabytes(result["intra_rate"]),
        "prediction_error": result["trust"]["error"],
        "node_gbit_per_s": 8 * (result["inter_rate"] or math.nan) / 1e9,
        "wire": result["wire"],
    }
