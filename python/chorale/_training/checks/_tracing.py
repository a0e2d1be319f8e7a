"""Notices what becomes of the output of a pass, and of anything that is computed from it.

Until end(), such tensors belong to a subclass of Tensor, which sees each operation on them. Their
values stay as they are.
"""

from __future__ import annotations

import enum
import weakref
from typing import Any, Callable, NamedTuple

from torch import Tensor
from torch.nn import Parameter

from ..model._inputs import Place, may_be_compiling
from ..model._tensors import leaves

_DEPTH = 5  # of the containers in a call's arguments or its result
# By these methods of a tensor, its values leave torch.
_EXITS = "item tolist numpy __array__ __float__ __int__ __index__ __format__ __repr__".split()


class Use(enum.Enum):
    GRADIENT = "A backward pass has reached the output."
    SCORE = "A single number has left torch, which also depends on other data, such as labels."
    PREDICTIONS = "Any other values have left torch."


class Source(NamedTuple):
    """A pass from which a tensor stems."""

    place: Place
    report: Callable[[Place, Use], None]
    traces_all: bool = False  # Otherwise only autograd follows tensors that require a gradient.
    has_met_data: bool = False


_tensors: weakref.WeakValueDictionary[int, Tensor] = weakref.WeakValueDictionary()
_sources: dict[int, frozenset[Source]] = {}


class _Traced(Tensor):
    def backward(self, *args: Any, **kwargs: Any) -> Any:
        """torch's dispatch would call the patches of Tensor.backward twice, and they count."""
        self.__class__ = Tensor  # type: ignore[assignment]
        return Tensor.backward(self, *args, **kwargs)

    @classmethod
    def __torch_function__(
        cls, function: Callable, types: Any, args: tuple = (), kwargs: dict | None = None
    ) -> Any:
        if may_be_compiling():
            return super().__torch_function__(function, types, args, kwargs or {})
        tensors = [each for each in leaves([args, kwargs], _DEPTH) if isinstance(each, Tensor)]
        inputs = [each for each in tensors if isinstance(each, _Traced)]
        meets_data = any(not isinstance(each, (_Traced, Parameter)) for each in tensors)
        for each in inputs:
            each.__class__ = Tensor  # type: ignore[assignment]
        of_inputs = [_sources.pop(id(each), frozenset()) for each in inputs]
        sources = frozenset().union(*of_inputs)
        if meets_data:
            sources = frozenset(each._replace(has_met_data=True) for each in sources)
        result = function(*args, **(kwargs or {}))
        for source in sources if getattr(function, "__name__", "") in _EXITS else ():
            is_score = source.has_met_data and inputs[0].numel() == 1
            source.report(source.place, Use.SCORE if is_score else Use.PREDICTIONS)
        for each, own in zip(inputs, of_inputs):
            follow(each, own)
        follow(args[:1] if result is None else result, sources)  # An assignment returns None.
        return result


def _report_gradient(sources: frozenset[Source]) -> None:
    for source in sources:
        source.report(source.place, Use.GRADIENT)


def follow(output: Any, sources: frozenset[Source]) -> None:
    """Trace the tensors in an output, and report each use to their sources."""
    traces_all = any(source.traces_all for source in sources)
    for each in leaves(output, _DEPTH) if sources else ():
        if type(each) is _Traced:
            _sources[id(each)] = sources | _sources.get(id(each), frozenset())
        elif isinstance(each, Tensor):
            if each.grad_fn is not None:
                each.grad_fn.register_hook(lambda *_: _report_gradient(sources))
            if type(each) is Tensor and (traces_all or not each.requires_grad):
                each.__class__ = _Traced
                _tensors[id(each)] = each
                _sources[id(each)] = sources


def end() -> None:
    for tensor in list(_tensors.values()):
        tensor.__class__ = Tensor
    _tensors.clear()
    _sources.clear()
