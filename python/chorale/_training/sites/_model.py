"""The model of a site: the trained parameters, followed by the floating-point buffers."""

from __future__ import annotations

import itertools
from typing import Any, Iterator, Sequence

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel as DDP

from ... import Error
from ..context._collectives import uncounted
from ..model._inputs import dense_tensors, may_be_compiling
from ..model._replica import Replica, assign, checksum, digest, flatten, unflatten
from ..model._tensors import equal

_BROADCAST_ELEMENTS = 1 << 24  # A broadcast takes device memory for about so many floats.
_ROUNDING_OF_WIRE = {"f16": 2.0**-11, "bf16": 2.0**-8}  # the largest relative error
NO_INPUTS = 0  # It stands for the checksum of inputs that are unknown.
_COMPARED_BATCHES = 4


def site_size() -> int:
    return dist.get_world_size() if dist.is_initialized() else 1


class FirstPass:
    """Notes the first module that the script trains, and the checksum of its first batches."""

    def __init__(self) -> None:
        self.modules: list[Module] = []
        self._batches: list[int] = []  # one checksum for each step
        self._awaits_batch = True
        self.end = torch.nn.modules.module.register_module_forward_pre_hook(self._note).remove

    def _note(self, module: Module, inputs: tuple) -> None:
        if may_be_compiling() or not torch.is_grad_enabled() or not module.training:
            return
        if not self.modules:
            self.modules.append(module)
        tensors = dense_tensors(inputs) if self._awaits_batch else []
        if tensors:
            self._batches.append(checksum(*tensors))
            self._awaits_batch = False

    def end_step(self) -> None:
        self._awaits_batch = bool(self._batches) and len(self._batches) < _COMPARED_BATCHES
        if not self._awaits_batch:
            self.end()

    def inputs(self) -> int:
        """An input that never changes is no data, so it tells nothing."""
        is_telling = len(self._batches) == _COMPARED_BATCHES and len(set(self._batches)) > 1
        return digest(self._batches) if is_telling else NO_INPUTS


def _in_batches(tensors: Sequence[Tensor]) -> Iterator[list[Tensor]]:
    batch: list[Tensor] = []
    elements = 0
    for tensor in tensors:
        batch.append(tensor)
        elements += tensor.numel()
        if elements >= _BROADCAST_ELEMENTS:
            yield batch
            batch = []
            elements = 0
    if batch:
        yield batch


class Model:
    """A replica, and the script's DDP models."""

    def __init__(self, replica: Replica, models: Sequence[DDP]) -> None:
        trained = [each for each in models if any(map(replica.has, each.parameters()))]
        if any(model.process_group.size() != site_size() for model in trained):
            raise Error("--sites: DDP's group is not the whole site: remove its process_group")
        self._replica = replica
        self._group = trained[0].process_group if trained else None
        self._works: list[Any] = []
        # The job accepts only finite values. A buffer such as an additive mask stays out of it.
        self._is_sent = [bool(buffer.isfinite().all()) for buffer in replica.statistics()]
        self.count = sum(replica.sizes)
        self.statistics_count = sum(tensor.numel() for tensor in self.statistics())

    def identity(self) -> int:
        return self._replica.signature()

    def statistics(self) -> list[Tensor]:
        return list(itertools.compress(self._replica.statistics(), self._is_sent))

    def _tensors(self) -> list[Tensor]:
        return self._replica.values + self.statistics()

    def write_to(self, flat: Tensor) -> None:
        tensors = self._tensors()
        assign(unflatten(flat, [tensor.shape for tensor in tensors]), tensors)

    def read_from(self, flat: Tensor) -> None:
        tensors = self._tensors()
        assign(tensors, unflatten(flat, [tensor.shape for tensor in tensors]))

    def has_parameters_of(self, flat: Tensor, wire: str | None) -> bool:
        """The rounding of a 16-bit wire format does not count as a difference."""
        parts = unflatten(flat[: self.count], self._replica.shapes)
        pairs = zip(self._replica.values, parts)
        if wire not in _ROUNDING_OF_WIRE:
            return all(equal(value, part) for value, part in pairs)
        distances = torch.stack([torch.dist(value.to(part), part) for value, part in pairs])
        return bool(distances.norm() <= _ROUNDING_OF_WIRE[wire] * flat[: self.count].norm())

    def _broadcast(self, tensor: Tensor) -> None:
        """Keep the Work until the next round, because the script can end right after this one.

        Otherwise Gloo's thread could be the tensor's last owner. That thread would need the GIL to
        free it, and abort the process if Python is ending by then.
        """
        with uncounted:
            work = dist.broadcast(tensor, 0, group=self._group, async_op=True)
        work.wait()
        self._works.append(work)

    def broadcast_numbers(self, numbers: Sequence[Any]) -> list[float]:
        """Return rank 0's numbers. This is collective."""
        if site_size() == 1:
            return list(numbers)
        tensor = torch.tensor(numbers, dtype=torch.float64, device=self._replica.device)
        self._works.clear()
        self._broadcast(tensor)
        return tensor.tolist()

    def ranks_differ(self, number: int) -> bool:
        """This is collective."""
        if site_size() == 1:
            return False
        extremes = torch.tensor([number, -number], device=self._replica.device)
        with uncounted:
            work = dist.all_reduce(extremes, dist.ReduceOp.MAX, group=self._group, async_op=True)
        work.wait()
        self._works.append(work)
        return bool(extremes.sum() != 0)

    def broadcast(self) -> None:
        """Give all ranks the model of rank 0. This is collective."""
        if site_size() == 1:
            return
        for batch in _in_batches(self._tensors()):
            flat = flatten(batch, torch.float32, self._replica.device)
            self._broadcast(flat)
            assign(batch, unflatten(flat, [tensor.shape for tensor in batch]))
            flat.set_()  # The Work keeps this tensor, but not its memory.
