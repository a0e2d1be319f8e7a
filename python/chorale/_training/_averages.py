"""Recognises a script's moving average of its model, or any other copy that follows the model.

Such a copy has parameters of the same shapes as the model, and so has a frozen teacher. But a
teacher keeps its values. So the first step notes a checksum of every parameter in the process that
is shaped like the model's last one, and a module is a changing copy if its checksum differs later.
"""

from __future__ import annotations

import gc
from collections import Counter
from typing import NamedTuple

from torch import Tensor
from torch.nn import Module, Parameter
from torch.nn.parameter import is_lazy
from torch.optim.swa_utils import AveragedModel

from ._replica import Replica, checksum


class _Candidate(NamedTuple):
    parameter: Parameter
    first_checksum: int


def is_torch_average(module: Module) -> bool:
    """Return whether the module is torch's own moving average, and has been updated."""
    return isinstance(module, AveragedModel) and bool(module.n_averaged)


def _all_parameters() -> list[Parameter]:
    """Return all parameters of this process, because nothing links a model to its copies."""
    # isinstance() alone would read __class__, which runs code in proxies and in lazy modules.
    tensors = [found for found in gc.get_objects() if issubclass(type(found), Tensor)]
    return [tensor for tensor in tensors if isinstance(tensor, Parameter)]


class AverageFinder:
    """Finds the changing copies of one replica's model."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._has_scanned = False
        self._candidates: list[_Candidate] = []

    def scan_once(self) -> None:
        """Note the first checksums. Call this before the first update."""
        if self._has_scanned:
            return
        shape = self._replica.trained[-1].shape
        trained = {id(parameter) for parameter in self._replica.trained}
        for parameter in _all_parameters():
            if id(parameter) in trained or is_lazy(parameter) or parameter.is_meta:
                continue
            if parameter.shape == shape:
                self._candidates.append(_Candidate(parameter, checksum(parameter)))
        self._has_scanned = True

    def has_all_shapes(self, module: Module) -> bool:
        """Return whether the module has a parameter of the same shape for each trained one."""
        needed = Counter(parameter.shape for parameter in self._replica.trained)
        present = Counter(p.shape for p in module.parameters() if not is_lazy(p))
        missing = needed - present
        return not missing

    def has_changed(self, module: Module, trained: set[int]) -> bool:
        """Return whether the module has changed since the scan, apart from `trained` parameters.

        That set has the id() of the parameters of all trainings.
        """
        untrained = {id(parameter) for parameter in module.parameters()} - trained
        for parameter, first_checksum in self._candidates:
            if id(parameter) in untrained and checksum(parameter) != first_checksum:
                return True
        return False
