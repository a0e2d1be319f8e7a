"""Marks the real cells whose step time was set by something other than the network.

Each function adds to the fields `doubt` and `limited_by` of a cell that has run.
"""

from __future__ import annotations

from typing import Sequence

from chorale._common.emulated import EXPOSED

from ..command_line import scopes
from ..grid.cells import Cell
from ..grid.settings import Settings
from ..store.cell_rows import Fields
from . import turns

# These are values of the column limited_by.
PROCESSORS = "processors"
GPU = "gpu"
IMAGES = "images"
HOST = "host"
FALLBACK = "fallback"
STARVED = 0.05  # A run that waits for images for a larger share of its steps times the loaders.
BUSY_SHARE = 0.5  # A host that is busier than this spends more time on messages than on waiting.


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


def mark_shared_gpu(result: turns.Result, fields: Fields) -> None:
    """Processes take turns on a GPU, so their efficiency says nothing about the exchange."""
    workers = result.runs[0].summary["workers_per_card"] or 1
    if workers > 1:
        mark(fields, GPU, f"{workers} workers share a GPU, and so show no scaling")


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


def _issue_ms(runs: Sequence[turns.Run]) -> float:
    """Return the busiest worker's time per step for issuing messages."""
    times = []
    for run in runs:
        processor = run.summary["processor"]
        shares = [issue / wall for issue, wall in zip(processor["issue_s"], processor["wall_s"])]
        times.append(max(shares) * run.step_ms)
    return float(sum(times) / len(times))


def host_doubt(fields: Fields, on_gpus: bool) -> str:
    """Say that the host has bounded the step of a row with these fields, or return "".

    On GPUs, the host should mostly wait while an exchange is in flight. A CPU worker also copies
    and adds in that time, as any implementation must. So it is judged against the whole step.
    """
    host_ms, step_ms = fields["host_ms"], fields["step_ms"]
    is_hidden = fields["exposed_ms"] < EXPOSED * step_ms
    if not host_ms or host_ms < EXPOSED * step_ms or is_hidden:
        return ""
    available_ms = min(step_ms, fields["comm_ms"]) if on_gpus else step_ms
    if host_ms <= BUSY_SHARE * available_ms:
        return ""
    return f"the host spent {host_ms:.1f} ms of a step of {step_ms:.1f} ms on issuing messages"


def mark_host(settings: Settings, cell: Cell, result: turns.Result, fields: Fields) -> None:
    """Also store the host's time for issuing messages."""
    if not settings.issues_messages(cell):
        return
    fields["host_ms"] = _issue_ms(result.runs)
    is_on_gpus = scopes.GPU_TRAINING in settings.scopes(cell)
    # The time of a CPU worker that lacks a core includes its waits for one.
    is_crowded = settings.cluster is None and sum(settings.node_sizes(cell)) > settings.cores
    lacks_core = is_crowded or not result.quiet
    if is_on_gpus or not lacks_core:
        mark(fields, HOST, host_doubt(fields, is_on_gpus))


def mark_fallbacks(result: turns.Result, fields: Fields) -> None:
    """A slow path replaces any other limit, because it stops a cluster's sweep."""
    summaries = [run.summary for run in (*result.runs, *result.bases)]
    lines = dict.fromkeys(line for summary in summaries for line in summary.get("fallbacks", ()))
    if lines:
        mark(fields, FALLBACK, "; ".join(lines))
        fields["limited_by"] = FALLBACK
