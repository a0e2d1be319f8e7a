"""The model of a site: the parameters of one optimizer, followed by the floating-point buffers."""

from __future__ import annotations

from typing import Any, Iterator, Sequence

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Module, ModuleList, Parameter
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

from ... import Error
from ..context._claims import parameters_of
from ..model._replica import Replica, assign, checksum, flatten, optimized, unflatten
from ..model._sharded import is_sharded

_BROADCAST_ELEMENTS = 1 << 24  # A broadcast takes device memory for about so many floats.
_COMPARED_ELEMENTS = 1024  # of each frozen parameter


def site_size() -> int:
    return dist.get_world_size() if dist.is_initialized() else 1


def _shared_ids(optimizer: Optimizer, models: Sequence[DDP]) -> set[int]:
    ids = {id(parameter) for parameter in optimized(optimizer) if parameter.requires_grad}
    if not models and site_size() == 1:  # A single rank needs no DDP.
        return ids
    return {each for model in models for each in parameters_of(model) if each in ids}


def is_shared(optimizer: Optimizer, models: Sequence[DDP]) -> bool:
    """Return whether the optimizer has parameters that are equal on all ranks of the site."""
    if any(is_sharded(parameter) for parameter in optimized(optimizer)):
        raise Error("--sites: a site cannot shard its model with FSDP2: use DDP")
    return bool(_shared_ids(optimizer, models))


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
    """`models` are the script's DDP models. A script without any has run the modules `seen`."""

    def __init__(
        self, spec: str, optimizer: Optimizer, models: Sequence[DDP], seen: Sequence[Module]
    ) -> None:
        shared = _shared_ids(optimizer, models)
        trained = [model for model in models if not shared.isdisjoint(parameters_of(model))]
        modules = [model.module for model in trained] or [
            module for module in seen if not shared.isdisjoint(map(id, module.parameters()))
        ]
        self._replica = Replica(ModuleList(modules), optimizer, clip=None, shared=shared)
        self._replica.check(spec)
        self._group = trained[0].process_group if trained else None
        if any(model.process_group.size() != site_size() for model in trained):
            raise Error("--sites: DDP's group is not the whole site: remove its process_group")
        self._models = models
        self._shared = shared
        self._works: list[Any] = []
        self.frozen_checksum = self._checksum_of_frozen()
        self.count = sum(self._replica.sizes)
        self.statistics_count = sum(tensor.numel() for tensor in self.statistics())

    def _checksum_of_frozen(self) -> int:
        """Subclasses, such as quantized weights, need not have their values in plain memory."""
        frozen = [each for each in self._replica.model.parameters() if id(each) not in self._shared]
        plain = [each for each in frozen if type(each) is Parameter and not each.is_meta]
        dense = [each.detach() for each in plain if each.layout == torch.strided]
        return checksum(*(each.flatten()[:_COMPARED_ELEMENTS].clone() for each in dense))

    def check_parameters(self) -> None:
        if not _shared_ids(self._replica.optimizer, self._models) <= self._shared:
            raise Error(
                "--sites: a parameter was added or unfrozen after the first step, so the sites "
                "would not exchange it: let it be trainable in the first step"
            )

    def identity(self) -> int:
        return self._replica.signature()

    def statistics(self) -> list[Tensor]:
        return self._replica.statistics()

    def _tensors(self) -> list[Tensor]:
        return self._replica.values + self.statistics()

    def write_to(self, flat: Tensor) -> None:
        tensors = self._tensors()
        assign(unflatten(flat, [tensor.shape for tensor in tensors]), tensors)

    def read_from(self, flat: Tensor) -> None:
        tensors = self._tensors()
        assign(tensors, unflatten(flat, [tensor.shape for tensor in tensors]))

    def has_parameters_of(self, flat: Tensor) -> bool:
        parts = unflatten(flat[: self.count], self._replica.shapes)
        pairs = zip(self._replica.values, parts)
        return all(torch.equal(value, part.to(value)) for value, part in pairs)

    def _broadcast(self, tensor: Tensor) -> None:
        """Keep the Work until the next round, because the script can end right after this one.

        Otherwise Gloo's thread could be the tensor's last owner. That thread would need the GIL to
        free it, and abort the process if Python is ending by then.
        """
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

    def broadcast(self) -> None:
        """Give all ranks the model of rank 0. This is collective."""
        if site_size() == 1:
            return
        for batch in _in_batches(self._tensors()):
            flat = flatten(batch, torch.float32, self._replica.device)
            self._broadcast(flat)
            assign(batch, unflatten(flat, [tensor.shape for tensor in batch]))
            flat.set_()  # The Work keeps this tensor, but not its memory.
