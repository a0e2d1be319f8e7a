"""Finds the cells whose time says more about chorale's code than about their algorithm.

In chorale the host issues every copy, kernel and send, whereas NCCL runs a whole ring in one
kernel. Real workers measure that time. For simulated GPUs it is an estimate (docs/gpu.md).
"""

from __future__ import annotations

import math
from typing import Any, Mapping, NamedTuple, Sequence

from chorale._common.emulated import EXPOSED
from chorale._common.errors import Failure

from ..command_line.defaults import HOST_OVERHEAD_US
from .turns import Run

LIMIT = "host"  # a value of the column limited_by
BUSY_SHARE = 0.5  # A host that is busier than this spends more time on messages than on waiting.
GPU_SEGMENT = "2M"  # the default of --segment on a GPU
ALWAYS_SIMULATED_WORKERS = 128
MOST_SIMULATED_MESSAGES = 200_000  # per step; they take a few seconds


class Estimate(NamedTuple):
    step_ms: float = math.nan
    failure: str = ""  # why the simulator gave no step time


def issue_ms(runs: Sequence[Run]) -> float:
    """Return the busiest worker's time per step for issuing messages."""
    times = []
    for run in runs:
        processor = run.summary["processor"]
        shares = [issue / wall for issue, wall in zip(processor["issue_s"], processor["wall_s"])]
        times.append(max(shares) * run.step_ms)
    return float(sum(times) / len(times))


def doubt(fields: Mapping[str, Any], on_gpus: bool) -> str:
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


def estimate(settings: Any, words: Sequence[str]) -> Estimate:
    """Return the step time of `chorale WORDS` on the trainer's path for GPUs, or nan if unneeded.

    That path needs the simulator's slow engine. So a very large cell gets only a lower bound: the
    host's time for all sends and receives. `settings` is a Settings.
    """
    ideal = settings.forms.query(words)
    given = dict(word[2:].partition("=")[::2] for word in words if word.startswith("--"))
    is_on_that_path = given.get("staging", "none") != "none"
    if not ideal["on_gpu"] or is_on_that_path or "as-library" in given:
        return Estimate()
    workers = ideal["workers"]
    sends = ideal["messages_per_step"] or 0
    if workers > ALWAYS_SIMULATED_WORKERS and workers * sends > MOST_SIMULATED_MESSAGES:
        return Estimate(max(ideal["step_ms"], 2 * sends * HOST_OVERHEAD_US / 1e3))
    segment = [] if "segment" in given else [f"--segment={GPU_SEGMENT}"]
    try:
        return Estimate(settings.forms.query([*words, "--staging=segments", *segment])["step_ms"])
    except Failure as failure:  # The cell's own result is worth keeping without this estimate.
        return Estimate(failure=str(failure))
