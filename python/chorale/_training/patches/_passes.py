"""Counts the script's backward passes, for the summary."""

from __future__ import annotations

import functools
from typing import Any, Callable

from ... import _patches
from .. import _session
from ..model._inputs import may_be_compiling


def _backward(original: Callable, *arguments: Any, **named: Any) -> Any:
    if not may_be_compiling():  # Each new count would compile the function again.
        _session.current().context.tally.passes += 1
    return original(*arguments, **named)


@functools.lru_cache(maxsize=None)
def install() -> None:
    _patches.around("Tensor.backward", _backward)
