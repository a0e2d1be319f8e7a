"""Inspects a cluster's nodes by starting a short shell script in place of each worker."""

from __future__ import annotations

import os
import re
import secrets
import shlex
from dataclasses import dataclass, field
from typing import Iterable

from chorale._common import program
from chorale._common.errors import Failure
from chorale._common.text import plural

from .launchers import Launcher
from .site_commands import gist

TIMEOUT_S = 180
MOST_DIGITS_IN_NAME = 12

# The script needs no file of ours, because the node may not see any. It prints one line, with the
# FIELD_COUNT fields that _parse_nodes() reads by position. The error is last, as it may hold a `|`.
SCRIPT = r"""
marker=$1 program=$2 data=$3

# Listing the marker's folder makes NFS refresh its entries.
for try in 1 2 3; do
    [ ! -e "$marker" ] || break
    ls "${marker%/*}" >/dev/null 2>&1 || break
    sleep 1
done
if [ -e "$marker" ]; then sees_results=yes; else sees_results=no; fi
if [ -z "$data" ] || [ -e "$data" ]; then sees_data=yes; else sees_data=no; fi

cores=$(sed -n 's/^Cpus_allowed_list:[[:space:]]*//p' /proc/self/status)
siblings=$(cat /sys/devices/system/cpu/cpu*/topology/thread_siblings_list 2>/dev/null |
    sort -u | tr '\n' ' ')
processor=$(sed -n 's/^model name[^:]*: *//p' /proc/cpuinfo | head -n 1)
[ -n "$processor" ] || processor=$(uname -m)
gpus=$(nvidia-smi --query-gpu=name --format=csv,noheader 2>/dev/null) || gpus=
gpu=$(echo "$gpus" | head -n 1)
adapter=$(ls /sys/class/infiniband 2>/dev/null | head -n 1)

if message=$("$program" --version 2>&1 >/dev/null); then
    error=
else
    error="exit code $?, ${message:-no message}"
fi
error=$(echo "$error" | head -n 1)

printf 'chorale-node|%s|%s|%s|%s|%s|%s|%s|%s|%s\n' "$(uname -n)" "$sees_results" "$sees_data" \
    "$cores" "$siblings" "$processor" "$gpu" "$adapter" "$error"
"""
LINE_START = "chorale-node|"
FIELD_COUNT = 9


@dataclass
class Node:
    """What the probe found on one node. A text is empty if the node has no such thing."""

    name: str
    sees_results: bool
    sees_data: bool
    processor: str
    gpu: str
    adapter: str  # its first RDMA adapter
    error: str  # why the program does not start
    workers: int = 0
    cores: set[int] = field(default_factory=set)  # the CPUs on which its workers may run
    siblings: list[set[int]] = field(default_factory=list)  # the CPUs of each physical core

    def physical_cores(self) -> int:
        """Count the workers' cores without their hyperthreads, as far as the kernel shows them."""
        used = [group for group in self.siblings if group & self.cores]
        return len(used) or len(self.cores)


def sorted_hosts(names: Iterable[str]) -> list[str]:
    """Sort host names so that node9 comes before node10, and drop duplicates."""

    def with_padded_numbers(name: str) -> str:
        return re.sub("[0-9]+", lambda digits: digits[0].zfill(MOST_DIGITS_IN_NAME), name)

    return sorted(set(names), key=with_padded_numbers)


def inspect_nodes(launcher: Launcher, workers: int, program_path: str, data: str) -> list[Node]:
    """Return the nodes on which these workers start. Raises Failure if one of them is unfit.

    `program_path` is the sweep's copy of chorale, in a subfolder of the results folder. `data` is
    a path that the nodes must see, or empty.
    """
    program_folder = os.path.dirname(program_path)
    # A node that sees this new file shares the folder, and does not just have one of that name.
    marker = os.path.join(program_folder, f"probe-{secrets.token_hex(8)}")
    with open(marker, "w", encoding="ascii"):
        pass
    prefix = launcher.prefix(workers)
    command = [*prefix, "sh", "-c", SCRIPT, "sh", marker, program_path, data]
    done = program.run(command, timeout_s=TIMEOUT_S)
    os.remove(marker)

    nodes = _parse_nodes(done.stdout)
    started = sum(node.workers for node in nodes)
    if done.returncode == program.TIMED_OUT:
        raise _cannot_start(prefix, workers, f"no answer within {TIMEOUT_S} s")
    if done.returncode != 0:
        raise _cannot_start(prefix, workers, gist(done.stderr))
    if started != workers:
        raise _cannot_start(prefix, workers, f"it started {started}")
    _check_nodes(nodes, os.path.dirname(program_folder), data)
    return nodes


def _cannot_start(prefix: list[str], workers: int, cause: str) -> Failure:
    cure = f"check `{shlex.join(prefix)} hostname`"
    return Failure(f"{prefix[0]} cannot start {plural(workers, 'worker')} ({cause}): {cure}")


def _check_nodes(nodes: list[Node], results: str, data: str) -> None:
    """Raise Failure unless every node sees the results and the data, and can start chorale."""
    without_results = [node for node in nodes if not node.sees_results]
    if without_results:
        cure = "use --out=FOLDER on a file system that all nodes share"
        raise Failure(f"{results}: not visible on {_names(without_results)}: {cure}")
    broken = [node for node in nodes if node.error]
    if broken:
        cure = "build it for the nodes, or load its libraries"
        raise Failure(f"chorale does not start on {_names(broken)} ({broken[0].error}): {cure}")
    without_data = [node for node in nodes if not node.sees_data]
    if without_data:
        cure = "use --data=PATH on a shared disk, or --data=synthetic"
        raise Failure(f"{data}: not visible on {_names(without_data)}: {cure}")


def _names(nodes: list[Node]) -> str:
    """Name the first node, and count the others."""
    if len(nodes) == 1:
        return nodes[0].name
    return f"{nodes[0].name} and {plural(len(nodes) - 1, 'other node')}"


def _parse_nodes(output: str) -> list[Node]:
    """Parse the lines of all workers. A launcher may label them, and add lines of its own."""
    nodes: dict[str, Node] = {}
    for line in output.splitlines():
        fields = line.partition(LINE_START)[2].split("|", FIELD_COUNT - 1)
        if len(fields) != FIELD_COUNT:
            continue
        name, sees_results, sees_data, cores, siblings, processor, gpu, adapter, error = fields
        if name not in nodes:
            nodes[name] = Node(
                name=name,
                sees_results=sees_results == "yes",
                sees_data=sees_data == "yes",
                processor=processor,
                gpu=gpu,
                adapter=adapter,
                error=error,
                siblings=[_parse_cores(group) for group in siblings.split()],
            )
        nodes[name].workers += 1
        nodes[name].cores |= _parse_cores(cores)
    return [nodes[name] for name in sorted_hosts(nodes)]


def _parse_cores(text: str) -> set[int]:
    """Parse a list such as `0-3,8`."""
    cores: set[int] = set()
    for first, last in re.findall(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text):
        cores.update(range(int(first), int(last or first) + 1))
    return cores
