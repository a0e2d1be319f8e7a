"""What is particular to the runs of a PyTorch script. chorale/_timed.py writes their files."""

from __future__ import annotations

import os
from typing import Any, Mapping

from chorale._common import outputs
from chorale._common.errors import Failure
from chorale.results import runs
from chorale.results.cells import SCRIPTS_BACKEND

from ..grid import origin
from ..grid.cells import Cell
from ..grid.settings import Settings
from ..store.cell_rows import Fields


def keep_profile(settings: Settings, out: str) -> None:
    """The first profile stays, because the simulated rows have no checksum of its contents."""
    path = settings.profile.path
    if not os.path.exists(path):
        os.makedirs(os.path.dirname(path), exist_ok=True)
        outputs.write_measured(path, origin.read(os.path.join(out, "profile.txt")))


def check_device(settings: Settings, summary: Mapping[str, Any]) -> None:
    """The option decides the row's label, its steps, and a job's GPUs. Raises Failure."""
    if summary["device"] != settings.options["device"].partition(":")[0]:
        cause = f"the script trains on {summary['device']}"
        raise Failure(f"{cause}: pass --device={summary['device']} to the sweep")


def fields_of(settings: Settings, cell: Cell, summary: Mapping[str, Any], times: Fields) -> Fields:
    """Only a comparison with one worker tells how much of a script's step is computation."""
    assert settings.script is not None
    compute_ms = min(1.0, times["efficiency"]) * times["step_ms"]
    is_of_backend = cell.spec == SCRIPTS_BACKEND
    return {
        "model": settings.script.name,
        "trained_by": runs.SCRIPT_LAUNCHER,
        "compute_ms": compute_ms,
        "exposed_ms": times["step_ms"] - compute_ms,
        "bytes_sent_per_step": summary["bytes_sent_per_step"],
        "nodes": settings.nodes(cell),
        "wire": summary["wire"] or "f32",
        "resolved_method": "" if is_of_backend else summary["resolved_method"],
        "library_network": summary["backend"] if is_of_backend else "",
        "bucket_bytes": None,
        **({"hosts": " ".join(summary["hosts"])} if settings.cluster else {}),
    }
