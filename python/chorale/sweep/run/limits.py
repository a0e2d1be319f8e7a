"""Marks the real cells whose step time was set by something other than the network.

Each function adds to the fields `doubt` and `limited_by` of a cell that has run.
"""

from __future__ import annotations

from typing import Sequence

from ..command_line import scopes
from ..grid.cells import Cell
from ..grid.settings import Settings
from ..store.cell_rows import Fields
from . import host_overhead, turns

# These are values of the column limited_by.
PROCESSORS = "processors"
IMAGES = "images"
FALLBACK = "fallback"
STARVED = 0.05  # A run that waits for images for a larger share of its steps times the loaders.


def mark(fields: Fields, limit: str, why: str) -> None:
    """Add a doubt, unless `why` is empty. An earlier limit stays the row's main one."""
    if why:
        fields["limited_by"] = fields["limited_by"] or limit
        fields["doubt"] = f"{fields['doubt']}; {why}" if fields["doubt"] else why


def crowd(settings: Settings, cell: Cell) -> str:
    """Say that computing workers oversubscribe the cores, or return ""."""
    if scopes.CPU_TRAINING not in settings.scopes(cell):
        return ""
    workers = max(settings.node_sizes(cell)) if settings.cluster else cell.workers
    if workers * int(settings.threads) <= settings.cores:
        return ""
    return f"{workers} workers of {settings.threads} threads share {settings.cores} cores"


def _total_wait_ms(runs: Sequence[turns.Run]) -> float:
    return sum(run.summary["data"]["wait_ms"] for run in runs)


def mark_images(result: turns.Result, fields: Fields) -> None:
    """Also store for how long the cell has waited for images."""
    fields["image_wait_ms"] = _total_wait_ms(result.runs) / len(result.runs)
    for who, runs in ("a worker", result.runs), ("the baseline", result.bases):
        share = _total_wait_ms(runs) / sum(run.step_ms for run in runs) if runs else 0.0
        if share > STARVED:
            wait = f"{who} waited for images for {100 * min(share, 1):.0f} % of the time"
            mark(fields, IMAGES, f"{wait}, which hides the exchange")
            return


def mark_host(settings: Settings, cell: Cell, result: turns.Result, fields: Fields) -> None:
    """Also store the host's time for issuing messages."""
    if not settings.issues_messages(cell):
        return
    fields["host_ms"] = host_overhead.issue_ms(result.runs)
    is_on_gpus = scopes.GPU_TRAINING in settings.scopes(cell)
    # The time of a CPU worker that lacks a core includes its waits for one.
    is_crowded = settings.cluster is None and cell.workers > settings.cores
    lacks_core = is_crowded or not result.quiet
    if is_on_gpus or not lacks_core:
        mark(fields, host_overhead.LIMIT, host_overhead.doubt(fields, is_on_gpus))


def mark_fallbacks(result: turns.Result, fields: Fields) -> None:
    """A slow path replaces any other limit, because it stops a cluster's sweep."""
    summaries = [run.summary for run in (*result.runs, *result.bases)]
    lines = dict.fromkeys(line for summary in summaries for line in summary.get("fallbacks", ()))
    if lines:
        mark(fields, FALLBACK, "; ".join(lines))
        fields["limited_by"] = FALLBACK
