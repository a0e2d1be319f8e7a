"""Rounds tensors to a 16-bit wire format for torch's backend, and counts the lost values.

The library keeps the same counts for the messages that it sends itself. See chorale_traffic.
"""

from __future__ import annotations

import torch
from torch import Tensor

from ..._backend._wire_report import WireReport
from ..._bindings._traffic import Traffic
from ..context._readings import Readings


class Rounding:
    """The rounding of one exchange. Without a `report`, it counts nothing."""

    def __init__(self, readings: Readings, report: WireReport | None) -> None:
        self._readings = readings
        self._report = report
        self._counts: list[Tensor] = []  # on the device; three for each rounded tensor

    def copy(self, target: Tensor, source: Tensor) -> None:
        """Copy a tensor into one of any type."""
        target.copy_(source)
        if target.element_size() < source.element_size():
            self._count(source, target)

    def in_place(self, tensor: Tensor, dtype: torch.dtype) -> None:
        """Give a tensor the precision of that type."""
        if dtype != tensor.dtype:
            rounded = tensor.to(dtype)
            self._count(tensor, rounded)
            tensor.copy_(rounded)

    def submit(self) -> None:
        """Pass the counts so far to the report. This does not wait for the device."""
        if self._counts:
            totals = torch.stack(self._counts).view(-1, 3).sum(dim=0)
            self._counts = []
            self._readings.read(totals, self._add_to_report)

    def _count(self, exact: Tensor, rounded: Tensor) -> None:
        """Rounding keeps every zero and every infinity, so differences of counts suffice."""
        if self._report is None:
            return
        infinite = rounded.isinf().count_nonzero() - exact.isinf().count_nonzero()
        nan = rounded.isnan().count_nonzero()
        flushed = exact.count_nonzero() - rounded.count_nonzero()
        self._counts += [infinite, nan, flushed]

    def _add_to_report(self, totals: list[int]) -> None:
        assert self._report
        infinite, nan, flushed = totals
        self._report.add(Traffic(infinite=infinite, nan=nan, flushed=flushed))
