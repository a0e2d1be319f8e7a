"""Carries a method's exchanges by the script's own backend of torch.distributed, where the tensors are."""

import functools
import itertools
from typing import Any, Callable, Dict, List, Optional, Tuple

import torch
import torch.distributed as dist
from torch import Tensor

from .. import Error
from .._bindings import _turns
from ..results import _record
from . import _job

End = Callable[[], None]  # waits for an exchange, and completes its result
WIRES = {"f32": torch.float32, "bf16": torch.bfloat16}


def is_torch(device: torch.device, default: Optional[str]) -> bool:
    """gloo and chorale's own backend would send other devices' tensors through the host too, or not at all."""
    name = _job.chosen_carrier(default)
    if name == "auto":
        return (
            device.type != "cpu"
            and dist.is_initialized()
            and dist.get_backend() not in ("gloo", "chorale")
        )
    if name == "torch" and not dist.is_initialized():
        raise Error(
            "carrier=torch: the script has no process group: call init_process_group() before the first step"
        )
    if name == "torch" and device.type != "cpu" and dist.get_backend() == "gloo":
        raise Error(
            f"carrier=torch: gloo cannot send tensors on {device.type}: use the backend nccl, or carrier=chorale"
        )
    return name == "torch"


def _timeout(world: Any, device: torch.device) -> Dict[str, Any]:
    """A new group would get torch's default timeout, although the script may have raised its own for long evaluations."""
    try:
        return {
            "timeout": (
                world._get_backend(device) if hasattr(world, "_get_backend") else world
            ).options._timeout
        }
    except (AttributeError, RuntimeError):  # Not all backends have options.
        return {}


@functools.lru_cache(maxsize=None)
def _team(world: Any, ranks: _job.Ranks, device: torch.device) -> Any:
    """The exchanges get their own group, so they do not queue behind the script's calls. All ranks create all groups."""
    size = world.size()
    firsts = _job.gather(_job.group(), ranks[0])[0] if len(ranks) < size else [0] * size
    teams = {
        first: dist.new_group(
            [r for r in range(size) if firsts[r] == first], **_timeout(world, device)
        )
        for first in sorted(set(firsts))
    }
    dist.all_reduce(
        torch.zeros(1, device=device), group=teams[ranks[0]]
    )  # NCCL's first call needs all members.
    return teams[ranks[0]]


class Backend:
    """Exchanges flat float32 tensors in place among `ranks`. Creating it is collective."""

    def __init__(self, ranks: _job.Ranks, device: torch.device) -> None:
        self.ranks, self._world = ranks, dist.group.WORLD
        with _record.current.waiting(_record.IN_METHOD):
            self.team = _team(self._world, ranks, device)

    def __bool__(self) -> bool:
        """A script may destroy its process groups before the final acts. The library then takes over."""
        return dist.is_initialized() and dist.group.WORLD is self._world

    def broadcast(self, flat: Tensor) -> None:
        dist.broadcast(flat, self.ranks[0], self.team)

    def gather(self, own: Tensor, stacked: Tensor) -> None:
        dist.all_gather(list(stacked.view(torch.uint8)), own.view(torch.uint8), self.team)

    def mean(self, flat: Tensor) -> End:
        work = dist.all_reduce(flat, group=self.team, async_op=True)

        def end() -> None:
            work.wait()
            flat.div_(len(self.ranks))

        return end

    def run(self, flat: Tensor, messages: List[_turns.Message], wire: str) -> End:
        """Only the last round stays in flight. A worker can then end the exchange alone, as it must to save a state."""
        end = self._start(flat, [], wire)
        for _, together in itertools.groupby(messages, lambda message: message.round):
            end()
            end = self._start(flat, list(together), wire)
        return end

    def _start(self, flat: Tensor, messages: List[_turns.Message], wire: str) -> End:
        calls = []
        sums: List[Tuple[_turns.Message, Tensor, Tensor]] = []
        for message in messages:
            part = flat[message.offset : message.offset + message.count]
            if message.sends:
                packed = part.to(WIRES[wire])
                part.copy_(packed)
            else:
                packed = torch.empty_like(part, dtype=WIRES[wire])
                sums.append((message, part, packed))
            if message.peer >= 0:
                calls.append(
                    dist.P2POp(
                        dist.isend if message.sends else dist.irecv,
                        packed,
                        self.ranks[message.peer],
                        self.team,
                    )
                )
        works = dist.batch_isend_irecv(calls) if calls else []

        def end() -> None:
            for work in works:
                work.wait()
            for message, part, packed in sums:
                _receive(message, part, packed)

        return end


def _receive(message: _turns.Message, part: Tensor, packed: Tensor) -> None:
    """Separate products and sums give the library's bits."""
    if message.peer < 0:
        part.mul_(message.own)
    elif message.own == 0:
        part.copy_(packed).mul_(message.weight)
    else:
        part.mul_(message.own).add_(packed.float().mul_(message.weight))
    if message.divisor != 1:
        part.div_(message.divisor)
