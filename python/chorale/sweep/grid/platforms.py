"""The clusters that a sweep simulates: those of --platform, or the two of the default sweep.

On ChainerMN's network, computation hides nearly all communication, so good algorithms look alike.
The default sweep therefore simulates a slower network too.
"""

from __future__ import annotations

from typing import Any, Mapping, NamedTuple

from chorale.results import layouts

from ..command_line import values

SECOND = "ethernet-10g"
SECOND_PER_NODE = 4  # as on ChainerMN's cluster


class Platform(NamedTuple):
    source: str  # a path, or a bandwidth
    per_node: int | None  # None leaves the workers per node to the platform

    def nodes(self, workers: int) -> str:
        """Return the value of --nodes, or "" if the platform decides."""
        return layouts.filled(workers, self.per_node) if self.per_node else ""


def of_options(options: Mapping[str, Any]) -> list[Platform]:
    """Return the platforms. The first also serves to choose the allreduce of real runs."""
    per_node = options["gpus-per-node"]
    found = [Platform(source, per_node) for source in options["platforms"]]
    if "simulated" not in options["modes"]:
        return found if "peers" in options["modes"] else found[:1]
    has_own_choice = options["given"] & {"allreduce", "entry", "platform"}
    if not has_own_choice:
        second = values.platform(SECOND)
        found.append(Platform(second, per_node or SECOND_PER_NODE))
    return found
