"""The rule that the script saves and evaluates no weights that stem from one worker's own.

Such weights are, for example, a moving average that the script computes from parameters() and keeps
in a dictionary. The other workers cannot find their counterparts, so nothing can average them.

An average lies within the range of its terms, and in their span. So a tensor breaks the rule if it
lies within the range of this worker's own weights, but is no average of the common models so far.
A sample of the model's largest parameter stands for the whole model.
"""

from __future__ import annotations

from typing import Sequence

import torch
from torch import Tensor

from ..context._context import Context
from ..context._findings import Rule
from ..model._replica import Replica

_SAMPLE_SIZE = 512
_ROWS = 64  # So many samples are taken before the range is updated, so that steps stay cheap.
_MOST_MODELS = 256  # A script that reads more common models is not checked any more.
_LEAST_ROUNDING = 1e-4  # relative; the errors of a moving average add up
_LEAST_REPLACED = 0.9  # With a smaller share of new elements, the script has only edited its model.


def _indices_in(tensor: Tensor) -> Tensor:
    stride = (tensor.numel() // _SAMPLE_SIZE) | 1
    return torch.arange(0, tensor.numel(), stride, device=tensor.device)


def _is_within(values: Tensor, low: Tensor, high: Tensor, rounding: Tensor) -> bool:
    return bool((values >= low - rounding).all() and (values <= high + rounding).all())


class Origin:
    """The rule in one training. Create it before the first update."""

    def __init__(self, context: Context, replica: Replica) -> None:
        self._context = context
        self.position = replica.sizes.index(max(replica.sizes))
        self._parameter = replica.trained[self.position]
        self._shape = replica.shapes[self.position]
        own = replica.values[self.position].data
        self._indices = _indices_in(own)
        # The lowest and the highest values so far, and then the samples of the latest steps.
        self._own = own.take(self._indices).float().repeat(_ROWS, 1)
        self._row = 1
        self._initial = self._own[0].clone()
        self._common: list[Tensor] = []
        self._has_differed = False
        self.is_broken = False
        self.is_superseded = False  # A model of the same shapes has made a later step.
        self.cleared: list[Tensor] = []  # the moving averages that have got their final means

    def _sample(self, tensor: Tensor) -> Tensor:
        return tensor.data.take(_indices_in(tensor)).to("cpu", torch.float64)

    def note_own(self, model: Sequence[Tensor], is_common: bool) -> None:
        """Call this after each step."""
        self._row += 1
        if self._row == _ROWS:
            self._own[:2] = torch.stack(self._own.aminmax(dim=0))
            self._row = 2
        self._own[self._row] = model[self.position].data.take(self._indices)
        self._has_differed |= not is_common

    def note_common(self, model: Sequence[Tensor]) -> None:
        """Any thread may call this for a model in host memory."""
        self.note_parameter(model[self.position])

    def note_parameter(self, common: Tensor) -> None:
        """Note a common value of the parameter at `position`."""
        if len(self._common) < _MOST_MODELS:
            values = self._sample(common)
            if not self._common or not torch.equal(values, self._common[-1]):
                self._common.append(values)

    def check(self, tensors: Sequence[Tensor]) -> None:
        """The script may still save its work, so only the next step or the end raises an error."""
        can_tell = self._has_differed and self._context.tally.replicas.differed is not False
        is_over = self.is_broken or self.is_superseded or len(self._common) == _MOST_MODELS
        if is_over or not can_tell:
            return
        alike = [each for each in tensors if each.shape == self._shape]
        cleared = {each.data_ptr() for each in self.cleared}
        if any(self._is_own(each) for each in alike if each.data_ptr() not in cleared):
            self.is_broken = True
            with self._context.findings.deferred():
                self._context.findings.stop(
                    Rule.COMMON_READS,
                    "the script saves or evaluates weights that it has computed from one worker's "
                    "parameters(), such as a moving average: compute them from model.state_dict(), "
                    "or use torch's AveragedModel",
                )

    def _is_own(self, tensor: Tensor) -> bool:
        values = self._sample(tensor)
        own = self._own.to(values)
        low, high = own.aminmax(dim=0)
        precision = max(torch.finfo(each.dtype).eps for each in (tensor, self._parameter))
        rounding = max(precision, _LEAST_ROUNDING) * values.abs()
        is_replaced = (values != own[self._row])[low < high].double().mean() > _LEAST_REPLACED
        if not is_replaced or not _is_within(values, low, high, rounding):
            return False
        common = torch.stack([self._initial.to(values), *self._common], dim=1)
        nearest = common @ torch.linalg.lstsq(common, values[:, None], driver="gelsd").solution
        is_in_span = (values - nearest[:, 0]).norm() <= rounding.norm()
        return not (is_in_span and _is_within(values, common.amin(1), common.amax(1), rounding))
