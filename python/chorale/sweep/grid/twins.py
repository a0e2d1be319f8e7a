"""Finds twins: algorithms that send the same messages, such as ring and rhd on two workers.

Timing twins separately would rank them by noise, so the sweep trains once and copies the row.
"""

from __future__ import annotations

import collections
import os
import tempfile
from typing import NamedTuple

from ..running import run_query

MOST_WORKERS = 16  # Twins are rare beyond this, and schedules get long.
FLOAT_BYTES = 4
EVEN_FLOATS = 720720  # Every worker count up to MOST_WORKERS divides this.
# Twins must agree on a small and a large vector, because some schedules depend on the size.
VECTOR_BYTES = (FLOAT_BYTES * EVEN_FLOATS, 32 * FLOAT_BYTES * EVEN_FLOATS)


class Send(NamedTuple):
    """One message. Algorithms that differ only in what these fields omit get the same times."""

    rank: str
    peer: str
    size: str
    after_receives: int  # The rank has waited for this many receives before.


def sends_of(trace: str) -> list[Send]:
    """Return the sends of a SimGrid trace.

    The relevant lines are `RANK isend PEER TAG SIZE` and `RANK wait SOURCE DESTINATION TAG`.
    """
    sends = []
    receives: collections.Counter[str] = collections.Counter()
    for line in trace.splitlines():
        if line.startswith("#"):
            continue
        rank, action, *arguments = line.split()
        if action == "isend":
            peer, _tag, size = arguments
            sends.append(Send(rank, peer, size, receives[rank]))
        elif action == "wait":
            source = arguments[0]
            if source != rank:
                receives[rank] += 1
    return sends


def messages(program: str, spec: str, nodes: list[int]) -> tuple[Send, ...] | None:
    """Return all sends of a schedule on nodes of these sizes, or None if they are unknown."""
    workers = sum(nodes)
    # `auto` also chooses by the transport, and may be nested anywhere in the spec.
    if workers > MOST_WORKERS or "auto" in spec:
        return None
    layout = "+".join(map(str, nodes))
    sends = []
    with tempfile.TemporaryDirectory() as folder:
        trace_path = os.path.join(folder, "trace")
        export = [program, "export", f"--allreduce={spec}", "-n", str(workers), f"--nodes={layout}"]
        export += ["--format=simgrid", f"--out={trace_path}"]
        for size in VECTOR_BYTES:
            if run_query([*export, f"--bytes={size}"]).returncode != 0:
                return None
            with open(trace_path, encoding="utf-8") as file:
                sends += sends_of(file.read())
    return tuple(sends)
