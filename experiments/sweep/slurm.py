"""Asks Slurm about jobs and partitions.

A site may have several Slurm clusters. An empty name of a cluster means the local one.
"""

from __future__ import annotations

import collections
import os
import re
from typing import NamedTuple, Sequence

from chorale._common.errors import Failure

from .site_commands import ask

CURE_IF_MISSING = "run the sweep on a login node of a Slurm cluster, or use another --launcher"
CURE_IF_BROKEN = "check that Slurm works on this host, and run the same command again"
GPU_OPTION = re.compile(r"--gres(=|$)|--gpus|-G")
CLUSTER_OPTIONS = ("--clusters", "--cluster", "-M")
CLUSTER_OPTION_WITH_VALUE = re.compile(r"(?:--clusters?=|-M)(?P<value>.+)", re.DOTALL)


class Partition(NamedTuple):
    name: str
    nodes: int
    is_default: bool


def requests_gpus(options: Sequence[str]) -> bool:
    """True if these options of srun or sbatch ask for GPUs."""
    return any(GPU_OPTION.match(word) for word in options)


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
