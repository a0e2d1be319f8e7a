"""Relates the script's modules to the parameters of one training."""

from __future__ import annotations

from typing import Iterable

from torch.nn import Module

from ..context._context import Context
from ..model._replica import Replica
from ..model._tensors import OwnModuleList
from ._rule import COPY, Call, Kind


class Layers:
    """Create it while FSDP2 holds no gathered weights. The script has used the `modules`."""

    def __init__(self, context: Context, replica: Replica, modules: Iterable[Module]) -> None:
        self._claims = context.claims
        self._replica = replica
        # A launcher knows no model of FSDP2, so this also gets each module that has shards.
        self.model = OwnModuleList([replica.model])
        # Their layers' parameters, by id(). FSDP2 shows others while it holds gathered weights.
        self._shards: dict[int, set[int]] = {}
        for module in modules if replica.has_shards else ():
            self._parameter_ids(module)

    def _parameter_ids(self, module: Module) -> set[int]:
        is_new = self._replica.has_shards and id(module) not in self._shards
        if is_new and self._has_trained(module):
            self.model.append(module)
            for layer in filter(self._has_trained, module.modules()):
                self._shards[id(layer)] = set(map(id, layer.parameters()))
        return self._shards.get(id(module)) or set(map(id, module.parameters()))

    def _has_trained(self, module: Module) -> bool:
        return any(map(self._replica.has, module.parameters()))

    def has_part(self, module: Module) -> bool:
        return id(module) in self._shards or self._has_trained(module)

    def is_whole(self, module: Module) -> bool:
        """Return whether the module has all parameters of the optimizer, or of one DDP model."""
        present = self._parameter_ids(module)
        trained = self._replica.trained
        wholes = [map(id, trained), *(claim.parameters for claim in self._claims.covering(trained))]
        return any(map(present.issuperset, wholes))

    def kind_of(self, module: Module, call: Call) -> Kind:
        present = self._parameter_ids(module)
        indices = (index for index, p in enumerate(self._replica.trained) if id(p) in present)
        return Kind(call, next(indices, COPY), len(present))
