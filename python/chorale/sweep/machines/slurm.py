"""Asks Slurm about jobs and partitions.

A site may have several Slurm clusters. An empty name of a cluster means the local one.
"""

from __future__ import annotations

import collections
import math
import os
import re
from typing import NamedTuple, Sequence

from chorale._common.errors import Failure

from .site_commands import ask

CURE_IF_MISSING = "run the sweep on a login node of a Slurm cluster, or use another --launcher"
CURE_IF_BROKEN = "check that Slurm works on this host, and run the same command again"
GPU_OPTION = re.compile(r"--gpus|-G")
# This matches an entry of --gres that asks for GPUs or for parts of one, or that rules them out.
GPU_RESOURCE = re.compile(r"(gres[:/])?(gpu|mps|shard|none)([:=]|$)", re.IGNORECASE)
MEMORY_OPTION = re.compile(r"--mem(-per-[cg]pu)?(=|$)")
MEMORY_VARIABLES = ("SBATCH_MEM_PER_NODE", "SBATCH_MEM_PER_CPU", "SBATCH_MEM_PER_GPU")
CLUSTER_OPTIONS = ("--clusters", "--cluster", "-M")
CLUSTER_OPTION_WITH_VALUE = re.compile(r"(?:--clusters?=|-M)(?P<value>.+)", re.DOTALL)


class Partition(NamedTuple):
    name: str
    nodes: int
    is_default: bool


def resources_in(options: Sequence[str], flag: str = "--gres") -> list[str]:
    """Return the entries of the last such option, because Slurm ignores the earlier ones."""
    value = ""
    for previous, word in zip(["", *options], options):
        if previous == flag:
            value = word
        elif word.startswith(f"{flag}="):
            value = word.partition("=")[2]
    return value.split(",") if value else []


def requests_gpus(options: Sequence[str]) -> bool:
    """True if these options of srun or sbatch ask for GPUs."""
    resources = [*resources_in(options), *resources_in(options, "--tres-per-task")]
    return any(map(GPU_OPTION.match, options)) or any(map(GPU_RESOURCE.match, resources))


def requests_memory(options: Sequence[str]) -> bool:
    """True if these options of sbatch, or its environment, ask for an amount of memory."""
    return any(map(MEMORY_OPTION.match, options)) or any(map(os.environ.get, MEMORY_VARIABLES))


def clusters_in(options: Sequence[str]) -> str:
    """Return the last value of --clusters or -M among sbatch's options, or an empty string."""
    clusters = ""
    previous = ""
    for word in options:
        joined = CLUSTER_OPTION_WITH_VALUE.fullmatch(word)
        if previous in CLUSTER_OPTIONS:
            clusters = word
        elif joined:
            clusters = joined["value"]
        previous = word
    return clusters


def cluster_option(cluster: str) -> list[str]:
    """Return the words that send a Slurm command to this cluster."""
    return [f"--clusters={cluster}"] if cluster else []


def final_state(number: str, cluster: str) -> str | None:
    """Return the state of an ended job, such as FAILED, or None if Slurm has forgotten the job."""
    # squeue remembers a job only for minutes, and sacct works only at sites with accounting.
    queries = (
        ["squeue", "--states=all", "--format=%T"],
        ["sacct", "--allocations", "--parsable2", "--format=State"],
    )
    for query in queries:
        try:
            answer = ask([*query, *cluster_option(cluster), "--noheader", f"--jobs={number}"])
        except Failure:
            continue
        # With --clusters, the answer has a heading despite --noheader.
        words = re.sub("(?m)^CLUSTER: .*", "", answer).split()
        if words:
            return words[0]
    return None


def queue(cluster: str) -> dict[str, str]:
    """Return {name: state} for this user's jobs that have not ended. Raises Failure."""
    command = ["squeue", *cluster_option(cluster), "--noheader", "--all"]
    command += [f"--user={os.getuid()}", "--format=%j|%T|%r"]
    states = {}
    for line in ask(command, CURE_IF_BROKEN).splitlines():
        if line.count("|") < 2:
            continue
        name, state, reason = line.rsplit("|", 2)
        states[name] = state.lower()
        if reason != "None":
            states[name] += f" ({reason})"
    return states


def partitions() -> list[Partition]:
    """Return the partitions of the local cluster. Raises Failure."""
    answer = ask(["sinfo", "--noheader", "--all", "--format=%P %D"], CURE_IF_BROKEN)
    sizes: collections.Counter[str] = collections.Counter()
    for name, nodes in re.findall(r"(?m)^(\S+) ([0-9]+)$", answer):
        sizes[name] += int(nodes)
    # sinfo marks the default partition with a star.
    return [Partition(name.rstrip("*"), nodes, name.endswith("*")) for name, nodes in sizes.items()]


def minutes_of(limit: str) -> float:
    """Read a value of sbatch's --time, such as 90, 1:30:00 or 2-12. Zero means no limit."""
    days, has_days, clock = limit.rpartition("-")
    if not clock[0].isdecimal():
        return math.inf
    fields = [int(field) for field in clock.split(":")]
    begins_with_hours = has_days or len(fields) == 3
    units = (60, 1, 1 / 60) if begins_with_hours else (1, 1 / 60)
    minutes = int(days or 0) * 24 * 60 + sum(field * unit for field, unit in zip(fields, units))
    return minutes or math.inf
