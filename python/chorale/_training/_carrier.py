"""Carries a method's exchanges by the script's own backend of torch.distributed.

The tensors stay on their device. A mean is one allreduce. For any other exchange the library lists
point-to-point messages in rounds, and this module sends them and combines what it receives.
"""

from __future__ import annotations

import functools
import itertools
from typing import Any, Callable, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from .. import Error
from .._bindings import _turns
from ..results import _record
from . import _host, _job

End = Callable[[], None]  # waits for an exchange, and completes its result
WIRES = {"f32": torch.float32, "bf16": torch.bfloat16}  # the wire formats that torch can carry

# These backends would send a device's tensors through the host too, or not at all.
_HOST_BACKENDS = ("gloo", "chorale")


def is_torch(device: torch.device, default: str | None) -> bool:
    """Return whether torch carries the exchanges. `default` is the script's own choice."""
    name = _job.chosen_carrier(default)
    on_host = device.type == "cpu"
    if name == "chorale":
        return False
    if name == "auto":
        return not on_host and dist.is_initialized() and dist.get_backend() not in _HOST_BACKENDS
    if not dist.is_initialized():
        raise Error(
            "carrier=torch: the script has no process group: "
            "call init_process_group() before the first step"
        )
    if not on_host and dist.get_backend() == "gloo":
        raise Error(
            f"carrier=torch: gloo cannot send tensors on {device.type}: "
            "use the backend nccl, or carrier=chorale"
        )
    return True


def _timeout_option(world: Any, device: torch.device) -> dict[str, Any]:
    """Return the keyword for new_group() that passes the script's timeout on.

    The script may have raised its timeout for long evaluations. A new group would get the default.
    """
    try:
        backend = world._get_backend(device) if hasattr(world, "_get_backend") else world
        return {"timeout": backend.options._timeout}
    except (AttributeError, RuntimeError):  # Not all backends have options.
        return {}


@functools.lru_cache(maxsize=None)
def _process_group(world: Any, ranks: _job.Ranks, device: torch.device) -> Any:
    """Give the exchanges a group of their own, so they do not queue behind the script's calls.

    The first call with these arguments is collective among all workers, not only among `ranks`.
    """
    # A group's leader is its first rank.
    if len(ranks) < world.size():
        leaders = list(_host.gather_one(_job.group(), ranks[0]))
    else:
        leaders = [0] * world.size()
    # torch requires that all workers create all groups, in the same order.
    groups = {}
    for leader in sorted(set(leaders)):
        members = [rank for rank, its_leader in enumerate(leaders) if its_leader == leader]
        groups[leader] = dist.new_group(members, **_timeout_option(world, device))
    own = groups[ranks[0]]
    # NCCL's first call needs all members, and an exchange may involve only some.
    dist.all_reduce(torch.zeros(1, device=device), group=own)
    return own


class _Arrival(NamedTuple):
    """A message that changes `part` of the vector once its `payload` has been received."""

    message: _turns.Message
    part: Tensor
    payload: Tensor

    def combine(self) -> None:
        """Compute part = (own * part + weight * payload) / divisor.

        Separate products and sums give the library's bits.
        """
        message, part, payload = self
        if not _has_peer(message):
            part.mul_(message.own)
        elif message.own == 0:
            part.copy_(payload).mul_(message.weight)
        else:
            part.mul_(message.own).add_(payload.float().mul_(message.weight))
        if message.divisor != 1:
            part.div_(message.divisor)


def _has_peer(message: _turns.Message) -> bool:
    """A message without a peer only scales the worker's own part."""
    return message.peer >= 0


def _end_nothing() -> None:
    """The End of an exchange that has no round yet."""


class Backend:
    """Exchanges flat float32 tensors in place among `ranks`. Creating it is collective."""

    def __init__(self, ranks: _job.Ranks, device: torch.device) -> None:
        self._ranks = ranks
        self._world = dist.group.WORLD
        with _record.current.waiting(_record.IN_METHOD):
            self._group = _process_group(self._world, ranks, device)

    def is_open(self) -> bool:
        """Return False once the script has destroyed its process groups."""
        return dist.is_initialized() and dist.group.WORLD is self._world

    def broadcast(self, flat: Tensor) -> None:
        dist.broadcast(flat, self._ranks[0], self._group)

    def gather(self, own: Tensor, stacked: Tensor) -> None:
        """Fill row r of `stacked` with rank r's tensor. It travels as bytes, so any type works."""
        dist.all_gather(list(stacked.view(torch.uint8)), own.view(torch.uint8), self._group)

    def start_mean(self, flat: Tensor) -> End:
        work = dist.all_reduce(flat, group=self._group, async_op=True)

        def end() -> None:
            work.wait()
            flat.div_(len(self._ranks))

        return end

    def start_messages(self, flat: Tensor, messages: list[_turns.Message], wire: str) -> End:
        """Complete all rounds but the last, which stays in flight.

        A worker can then end the exchange alone, as it must to save a state.
        """
        end: End = _end_nothing
        # The library lists the messages in the order of their rounds.
        for _, one_round in itertools.groupby(messages, lambda message: message.round):
            end()
            end = self._start_round(flat, list(one_round), wire)
        return end

    def _start_round(self, flat: Tensor, messages: list[_turns.Message], wire: str) -> End:
        operations = []
        arrivals = []
        for message in messages:
            part = flat[message.offset : message.offset + message.count]
            if message.sends:
                payload = part.to(WIRES[wire])
                part.copy_(payload)  # The sender keeps the rounded values that its peers get.
            else:
                payload = torch.empty_like(part, dtype=WIRES[wire])
                arrivals.append(_Arrival(message, part, payload))
            if _has_peer(message):
                transfer = dist.isend if message.sends else dist.irecv
                peer = self._ranks[message.peer]
                operations.append(dist.P2POp(transfer, payload, peer, self._group))
        works = dist.batch_isend_irecv(operations) if operations else []

        def end() -> None:
            for work in works:
                work.wait()
            for arrival in arrivals:
                arrival.combine()

        return end


def if_open(backend: Backend | None) -> Backend | None:
    """Return the backend if it can still carry an exchange. Ask before each exchange.

    A script may destroy its process groups before the final acts. The library then takes over.
    """
    if backend is not None and backend.is_open():
        return backend
    return None
