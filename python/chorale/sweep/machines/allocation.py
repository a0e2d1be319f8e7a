"""Finds the nodes, cores and GPUs of the Slurm allocation in which the sweep runs.

Nodes may differ, so each count is that of the smallest node. None means that it is unknown.
"""

from __future__ import annotations

import os
import re

from chorale._common.errors import Failure

from ..running import log
from .site_commands import ask

# `scontrol --details show job` has a line for each group of equal nodes. Its resources look like
# gpu:a100:4(IDX:0-3),nic:1(IDX:0), and the job's request like gres/gpu:a100:3,gres/nic:1.
NODE_RESOURCES = re.compile(r"(?m)^\s+Nodes=.* GRES=(\S*)")
HELD_GPUS = re.compile(r"(?:^|,)gpu:(?:[^:(,]+:)?([0-9]+)\(")
REQUEST_PER_NODE = re.compile(r"TresPerNode=(\S+)")
REQUESTED_GPUS = re.compile(r"gpu:(?:[^:,]+:)?([0-9]+)(?=,|$)")
# A variable such as SLURM_GPUS looks like `4`, `a100:4` or `a100:2,v100:2`.
GPUS_IN_VARIABLE = re.compile(r"(?:^|[,:])([0-9]+)(?=,|$)")


def job_number() -> str | None:
    """Return the number of the allocation's job, or None outside an allocation."""
    return os.environ.get("SLURM_JOB_ID") or None


def nodes() -> int | None:
    return _smallest("SLURM_JOB_NUM_NODES") or _smallest("SLURM_NNODES")


def cpus_per_node() -> int | None:
    return _smallest("SLURM_JOB_CPUS_PER_NODE")


def tasks_per_node() -> int | None:
    return _smallest("SLURM_NTASKS_PER_NODE")


def gpus_per_node() -> int | None:
    """Ask scontrol first, because no variable has the number after `salloc --gres`."""
    return _gpus_by_scontrol() or _gpus_by_variables()


def _smallest(variable: str) -> int | None:
    """Return the smallest count in a variable with a list such as `72(x2),36`."""
    counts = re.findall(r"(?:^|,)([0-9]+)", os.environ.get(variable, ""))
    return min(map(int, counts), default=0) or None


def _total(pattern: re.Pattern[str], text: str) -> int:
    """Add up the counts that the pattern finds."""
    return sum(int(count) for count in pattern.findall(text))


def _gpus_by_scontrol() -> int | None:
    try:
        job = ask(["scontrol", "--details", "show", "job", os.environ["SLURM_JOB_ID"]])
    except Failure:
        return None
    counts = [_total(HELD_GPUS, resources) for resources in NODE_RESOURCES.findall(job)]
    counts = [count for count in counts if count > 0]
    if not counts:
        return None
    fewest = min(counts)
    most = max(counts)
    if fewest < most:
        log(
            f"the job's nodes have {fewest} to {most} GPUs, so some stay idle: "
            "allocate with --gpus-per-node"
        )
    # With --exclusive a job holds all GPUs of its nodes, but its steps get only the requested ones.
    requested = _total(REQUESTED_GPUS, "".join(REQUEST_PER_NODE.findall(job)))
    return min(fewest, requested) if requested else fewest


def _gpus_by_variables() -> int | None:
    on_this_node = _smallest("SLURM_GPUS_ON_NODE")
    per_node = _total(GPUS_IN_VARIABLE, os.environ.get("SLURM_GPUS_PER_NODE", ""))
    in_all = _total(GPUS_IN_VARIABLE, os.environ.get("SLURM_GPUS", ""))
    even_share = in_all // (_smallest("SLURM_JOB_NUM_NODES") or 1)
    return on_this_node or per_node or even_share or None
