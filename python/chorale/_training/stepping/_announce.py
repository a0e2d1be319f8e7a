"""Tells the user and the recorder which method trains the model, and how its exchanges travel.

The wire format, the schedule and the carrier come from the routes that DDP's hook or the engine has
noted, and never from the options. Rank 0 prints a banner at the first step. A route that appears
only later gets a line of its own. A training that begins beside another, or follows one, prints
nothing, and only tells the recorder.
"""

from __future__ import annotations

import re
from typing import Iterable

from ..context._console import say
from ..context._context import Context
from ..context._record import BY_TORCH, Route
from ..engines._engines import Engine
from ..model._replica import Replica

_BY_FSDP = Route(BY_TORCH, wire=None, schedule="FSDP2's own collectives")
# These parts of a group's description are internal, or do not apply to a method's exchanges.
_INTERNAL_SETTINGS = re.compile(
    r", (?:node memory \w+|CMA \w+|no libfabric|in order|segment .*)"
    r"|: node memory .*? between hosts [^,]*"
)


def _joined(names: Iterable[str | None]) -> str:
    return " and ".join(sorted({name for name in names if name}))


def _fields(routes: list[Route]) -> tuple[str, str, str]:
    """Return the texts for the wire format, the schedule and the carrier. Each can be empty."""
    wires = _joined(route.wire for route in routes)
    schedules = _joined(route.schedule for route in routes)
    carriers = _joined(route.carrier for route in routes)
    return wires and f"wire={wires}", schedules, carriers and f"carrier={carriers}"


class Announcer:
    """Reports the routes of the training that has this `number`. Create it at the first step.

    The simulator prints its own table, so a simulated worker prints nothing.
    """

    def __init__(self, context: Context, replica: Replica, number: int) -> None:
        self._context = context
        self._replica = replica
        self._number = number
        self._claims = context.claims.covering(replica.trained)
        self._reported: list[Route] = []
        self._has_printed_banner = False

    def print_banner(self, engine: Engine, name: str, replicas: int) -> None:
        context = self._context
        self.report_new_routes(engine, step=0)
        wire, schedule, carrier = _fields(self._reported)
        if context.rank() != 0 or context.record.simulates:
            return
        workers = f"workers={replicas}"
        if context.replica_size() > 1:
            workers += f" replicas of {context.replica_size()}"
        fields = [f"method={name}", wire, workers, schedule]
        if engine.group is not None:
            fields.append("transport=" + _INTERNAL_SETTINGS.sub("", engine.group.description))
        if context.world_size() > 1:
            fields.append(carrier)
        say(", ".join(filter(None, fields)))
        self._has_printed_banner = True

    def report_new_routes(self, engine: Engine, step: int) -> None:
        """Call this after each step, and after the final acts."""
        new = [route for route in self._routes(engine) if route not in self._reported]
        if not new:
            return
        self._reported += new
        is_left_to_ddp = any(claim.is_left_to_ddp for claim in self._claims)
        if is_left_to_ddp or any(route.wire is None for route in new):
            self._context.tally.has_unseen_exchanges = True
        self._context.record.routed(self._number, new)
        if self._has_printed_banner:
            say(f"step {step}: an exchange uses {', '.join(filter(None, _fields(new)))}")

    def _routes(self, engine: Engine) -> list[Route]:
        if not engine.is_plain:
            return engine.routes
        routes = [route for claim in self._claims for route in claim.routes]
        if self._replica.has_shards:
            routes.append(_BY_FSDP)
        return list(dict.fromkeys(routes))
