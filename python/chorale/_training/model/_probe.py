"""Reads a sample of several tensors in one operation, so that a check can do it in every step."""

from __future__ import annotations

import math
from typing import Callable, Sequence

import torch
from torch import Tensor

from ._replica import flatten
from ._sharded import local
from ._tensors import SAMPLE_SIZE, sample_stride

_INTEGER_OF_SIZE = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}


def _sample_view(value: Tensor) -> Tensor:
    """Return a view of evenly spaced elements in the tensor's memory."""
    stride = sample_stride(value)
    count = min(SAMPLE_SIZE, math.ceil(value.numel() / stride))
    return value.detach().as_strided((count,), (stride,))


class Probe:
    """A sample of some `parameters`, of which there must be at least one."""

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        self.parameters = parameters
        # New views would slow each step, so they are kept until the parameters move.
        self._views: list[Tensor] = []
        self._addresses: list[int] = []
        self._are_alike = False  # The views have one device and one type.

    def read(self) -> Tensor:
        """Return a float32 copy of the sample, on the device of the first parameter."""
        values = [local(parameter) for parameter in self.parameters]
        addresses = [value.data_ptr() for value in values]
        if addresses != self._addresses:
            self._addresses = addresses
            self._views = [_sample_view(value) for value in values]
            self._are_alike = len({(value.device, value.dtype) for value in values}) == 1
        if self._are_alike:
            return torch.cat(self._views).float()
        return flatten(self._views, torch.float32, values[0].device)

    def lengths(self) -> list[int]:
        """Return each parameter's number of elements in the latest sample."""
        return [len(view) for view in self._views]

    def owner_of(self, element: int) -> Tensor:
        """Return the parameter that has this element of a sample."""
        for parameter, view in zip(self.parameters, self._views):
            element -= len(view)
            if element < 0:
                return parameter
        raise IndexError(element)


class Changes:
    """Notices changes of the float32 values that `read` returns. It never waits for a GPU."""

    def __init__(self, read: Callable[[], Tensor]) -> None:
        self._read = read
        self.remembered: Tensor | None = None
        self.found: Tensor | None = None  # a truth value on the device

    def remember(self) -> None:
        self.remembered = self._read().view(torch.int32)  # As an integer, a NaN equals itself.

    def differing(self) -> Tensor:
        return self._read().view(torch.int32) != self.remembered

    def compare(self) -> None:
        has_changed = self.differing().any()
        self.found = has_changed if self.found is None else has_changed | self.found


def fingerprint(parameters: Sequence[Tensor]) -> Tensor:
    """Reduce floating-point tensors to a few integers, without a copy or a wait for a GPU.

    The sum of a tensor's bits shows a change of any element, and a sample shows a permutation.
    """
    sample = Probe(parameters).read().view(torch.int32)
    bits = [local(each).detach().view(_INTEGER_OF_SIZE[each.element_size()]) for each in parameters]
    sums = [each.sum(dtype=each.dtype).to(sample.device) for each in bits]
    return torch.cat([torch.stack(sums).int(), sample])
