"""Notices when a backward pass reaches the output of a pass, or anything that is computed from it.

Autograd follows the tensors that require a gradient. Until end(), all others belong to a subclass
of Tensor, which sees each operation on them. Their values stay as they are.
"""

from __future__ import annotations

import weakref
from typing import Any, Callable, FrozenSet

from torch import Tensor

from ..model._inputs import may_be_compiling
from ..model._tensors import leaves

_DEPTH = 5  # of the containers in a call's arguments or its result

Reports = FrozenSet[Callable[[], None]]

_tensors: weakref.WeakValueDictionary[int, Tensor] = weakref.WeakValueDictionary()
_reports: dict[int, Reports] = {}  # of the passes from which each of them stems


class _Traced(Tensor):
    @classmethod
    def __torch_function__(
        cls, function: Callable, types: Any, args: tuple = (), kwargs: dict | None = None
    ) -> Any:
        if may_be_compiling():
            return super().__torch_function__(function, types, args, kwargs or {})
        inputs = [each for each in leaves([args, kwargs], _DEPTH) if isinstance(each, _Traced)]
        for each in inputs:
            each.__class__ = Tensor  # type: ignore[assignment]
        sources = [_reports.pop(id(each), frozenset()) for each in inputs]
        result = function(*args, **(kwargs or {}))
        for each, reports in zip(inputs, sources):
            follow(each, reports)
        # An assignment to elements returns None.
        follow(args[:1] if result is None else result, frozenset().union(*sources))
        return result


def _report_all(reports: Reports) -> None:
    for report in reports:
        report()


def follow(output: Any, reports: Reports) -> None:
    """Trace the tensors in an output. A backward pass that reaches them calls the `reports`."""
    for each in leaves(output, _DEPTH) if reports else ():
        if type(each) is _Traced:
            _reports[id(each)] = reports | _reports.get(id(each), frozenset())
        elif type(each) is Tensor and not each.requires_grad:
            each.__class__ = _Traced
            _tensors[id(each)] = each
            _reports[id(each)] = reports
        elif isinstance(each, Tensor) and each.grad_fn is not None:
            each.grad_fn.register_hook(lambda *_: _report_all(reports))


def end() -> None:
    for tensor in list(_tensors.values()):
        tensor.__class__ = Tensor
    _tensors.clear()
    _reports.clear()
