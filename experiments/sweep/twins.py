"""Finds algorithms that send the same messages at a worker count, such as ring and rhd on two workers.

Timing such twins separately would rank them by noise, so the sweep trains once and copies the row.
"""

from __future__ import annotations

import collections
import os
import tempfile

from .running import output_of

MOST_WORKERS = 16  # Twins are rare beyond this, and schedules get long.
SIZES = (
    4 * 720720,
    4 * 720720 * 32,
)  # bytes that 1 to 16 workers divide evenly; some schedules depend on the size

Send = collections.namedtuple("Send", "rank peer bytes after_receives")


def sends_of(trace: str) -> list[Send]:
    """Return the sends of a SimGrid trace, each with the number of receives that its rank has waited for by then."""
    sends = []
    received: collections.Counter[str] = collections.Counter()
    for rank, action, *rest in map(str.split, trace.splitlines()):
        if action == "wait" and rest[0] != rank:
            received[rank] += 1
        elif action == "isend":
            sends.append(Send(rank, rest[0], rest[2], received[rank]))
    return sends


def messages(program: str, spec: str, nodes: list[int]) -> tuple[Send, ...] | None:
    """Return all sends of a schedule on nodes of these sizes, or None if they are unknown."""
    if sum(nodes) > MOST_WORKERS or "auto" in spec:  # auto also chooses by the transport
        return None
    sends = []
    with tempfile.TemporaryDirectory() as folder:
        out = os.path.join(folder, "trace")
        words = [
            f"--allreduce={spec}",
            "-n",
            str(sum(nodes)),
            "--nodes=" + "+".join(map(str, nodes)),
        ]
        for size in SIZES:
            if (
                output_of(
                    [
                        program,
                        "export",
                        *words,
                        f"--bytes={size}",
                        "--format=simgrid",
                        f"--out={out}",
                    ]
                )[0]
                != 0
            ):
                return None
            with open(out, encoding="utf-8") as file:
                sends += sends_of(file.read())
    return tuple(sends)
