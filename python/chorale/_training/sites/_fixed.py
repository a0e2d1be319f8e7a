"""Compares the tensors that sites never exchange, such as frozen parameters.

A site's note has room for only a few bytes. So a digest is one checksum of all those tensors,
followed by a byte for each of a few runs of them, which shows where a difference is.
"""

from __future__ import annotations

import math

from torch import Tensor

from ..checks._sameness import is_counter
from ..context._findings import is_personal
from ..model._replica import Replica, checksum, digest, saved_buffers
from ..model._tensors import can_hash
from ._model import Model

_TOTAL_BYTES = 4
_RUNS = 10
DIGEST_BYTES = _TOTAL_BYTES + _RUNS


class FixedTensors:
    """Those of one replica. Creating this reads all of them."""

    def __init__(self, replica: Replica, model: Model) -> None:
        self._model = model
        self._replica = replica
        self._checksums = {name: checksum(tensor) for name, tensor in self._tensors().items()}
        names = list(self._checksums)
        length = math.ceil(len(names) / _RUNS)
        self._runs = [names[run * length : (run + 1) * length] for run in range(_RUNS)]

    def _tensors(self) -> dict[str, Tensor]:
        replica = self._replica
        exchanged = set(map(id, replica.trained + self._model.statistics()))
        return {
            name: tensor
            for name, tensor in (*replica.model.named_parameters(), *replica.model.named_buffers())
            if id(tensor) not in exchanged and can_hash(tensor) and not is_counter(tensor)
            if not is_personal(name)
        }

    def read_again(self) -> None:
        """A buffer that is not saved keeps its first checksum, because it may be a cache."""
        saved = set(map(id, saved_buffers(self._replica.model.modules())))
        saved.update(map(id, self._replica.model.parameters()))
        for name, tensor in self._tensors().items():
            if id(tensor) in saved and name in self._checksums:
                self._checksums[name] = checksum(tensor)

    def digest(self) -> bytes:
        of_runs = [digest([self._checksums[name] for name in run]) for run in self._runs]
        total = digest(of_runs).to_bytes(_TOTAL_BYTES, "little")
        return total + bytes(each & 0xFF for each in of_runs)

    def suspects(self, other: bytes) -> list[str]:
        """Return the names among which this site differs from one with the `other` digest."""
        pairs = zip(self._runs, self.digest()[_TOTAL_BYTES:], other[_TOTAL_BYTES:])
        names = [name for run, own, theirs in pairs if own != theirs for name in run]
        return names or list(self._checksums)
