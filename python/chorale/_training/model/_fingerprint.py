"""Reduces tensors to a few integers on their device, so that a change of any element shows.

A fingerprint has the sum of each tensor's bits, which takes one pass over the tensors and no copy.
A sum misses a permutation, so a sample of each tensor follows.
"""

from __future__ import annotations

from typing import Sequence

import torch
from torch import Tensor

from ._probe import Probe
from ._sharded import local
from ._tensors import can_hash

_INTEGER_OF = {
    torch.float16: torch.int16,
    torch.bfloat16: torch.int16,
    torch.float32: torch.int32,
    torch.float64: torch.int64,
}


def _sum_of_bits(value: Tensor) -> Tensor:
    integer = _INTEGER_OF[value.dtype]
    return value.detach().view(integer).sum(dtype=integer)


class Fingerprint:
    """Reads those of the parameters that have plain floats in memory, which are `parameters`."""

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        self.parameters = [p for p in parameters if p.dtype in _INTEGER_OF and can_hash(p)]
        self._probe = Probe(self.parameters)

    def read(self) -> Tensor:
        """This does not wait for a GPU."""
        if not self.parameters:
            return torch.zeros(0, dtype=torch.int32, device="cpu")
        sample = self._probe.read().view(torch.int32)
        sums = [_sum_of_bits(local(p)).to(sample.device) for p in self.parameters]
        return torch.cat([torch.stack(sums).int(), sample])
