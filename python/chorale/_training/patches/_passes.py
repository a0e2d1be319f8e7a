"""Counts the script's backward passes, for the summary and for a script that never steps."""

from __future__ import annotations

import functools
from typing import Any, Callable

from ... import _patches
from .. import _session
from ..model._inputs import may_be_compiling


def _backward(original: Callable, *arguments: Any, **named: Any) -> Any:
    if may_be_compiling():  # Each new count would compile the function again.
        return original(*arguments, **named)
    session = _session.current()
    session.context.tally.passes += 1
    if session.takeover and session.models_can_differ and not session.trainings.any_began:
        session.takeover.check_pass_before_steps()
    with session.trainings.watch.unwatched():  # checkpoint() repeats passes in here.
        return original(*arguments, **named)


@functools.lru_cache(maxsize=None)
def install() -> None:
    _patches.around("Tensor.backward", _backward)
