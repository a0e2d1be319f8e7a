"""Finds out whether the script only scores the output of a pass, or uses it for its training.

Until the trace ends, the output and all tensors that are computed from it belong to a subclass of
Tensor, which sees each operation on them. Their values stay as they are.
"""

from __future__ import annotations

import re
import weakref
from typing import Any, Callable

from torch import Tensor

from ..model._inputs import may_be_compiling
from ..model._tensors import leaves

_DEPTH = 5  # of the containers in a call's arguments
_REDUCTIONS = re.compile("sum|mean|norm|loss|entropy|count_nonzero|kl_div")
# After these operations, the trace cannot follow the values.
_EXITS = re.compile("item|tolist|numpy|__(array|bool|float|index|int|setitem|reduce_ex)__")


class _Traced(Tensor):
    owner: Trace
    is_score = False

    @classmethod
    def __torch_function__(
        cls, function: Callable, types: Any, args: tuple = (), kwargs: dict | None = None
    ) -> Any:
        if may_be_compiling():
            return super().__torch_function__(function, types, args, kwargs or {})
        inputs = [each for each in leaves([args, kwargs], _DEPTH) if isinstance(each, _Traced)]
        kinds = [type(each) for each in inputs]
        for each in inputs:
            each.__class__ = Tensor  # type: ignore[assignment]
        result = function(*args, **(kwargs or {}))
        for each, kind in zip(inputs, kinds):
            kind.owner.follow(each, kind.is_score)
        for trace in {kind.owner for kind in kinds}:
            are_scores = all(kind.is_score for kind in kinds if kind.owner is trace)
            trace.note_operation(getattr(function, "__name__", ""), are_scores, result)
        return result


class Trace:
    """The fate of some outputs. A score is one number that sums them up, such as a loss."""

    def __init__(self) -> None:
        self.only_scores = False
        self._has_ended = False
        self._tensors: weakref.WeakValueDictionary[int, Tensor] = weakref.WeakValueDictionary()
        self._values = type("Values", (_Traced,), {"owner": self})
        self._scores = type("Scores", (_Traced,), {"owner": self, "is_score": True})

    def follow(self, tensor: Any, is_score: bool) -> None:
        if type(tensor) is Tensor and not self._has_ended:
            tensor.__class__ = self._scores if is_score else self._values
            self._tensors[id(tensor)] = tensor
            self.only_scores |= is_score

    def note_operation(self, name: str, takes_scores: bool, result: Any) -> None:
        outputs = [each for each in leaves(result) if type(each) is Tensor]
        reaches_gradient = any(each.requires_grad for each in outputs)
        if reaches_gradient or (_EXITS.fullmatch(name) and not takes_scores):
            self.only_scores = False
            self.end()
        for each in outputs:
            is_total = each.numel() == 1 and bool(_REDUCTIONS.search(name))
            self.follow(each, takes_scores or is_total)

    def end(self) -> None:
        self._has_ended = True
        for tensor in list(self._tensors.values()):
            tensor.__class__ = Tensor
