"""Finds all optimizers of a script that a launcher runs, and intercepts their steps.

If an optimizer updates parameters that DDP or FSDP would average, the method makes its step. Any
other optimizer works as usual, and so do all optimizers in a session without a launcher.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

import torch
from torch.optim import Optimizer

from ... import _patches
from .. import _session
from ..attaching._nesting import Nesting
from ..stepping._update import Closure
from . import _dcp, _optimizer_states

_PATCHED_MARK = "chorale_watches"  # A patched step() has this attribute, and so do its wrappers.


def given_closure(arguments: tuple, named: dict[str, Any]) -> Closure | None:
    """Return the closure among the arguments of step()."""
    first_argument = arguments[0] if arguments else None
    given = named.get("closure", first_argument)
    return given if callable(given) else None


def _closure_in(nesting: Nesting, arguments: tuple, named: dict[str, Any]) -> Closure | None:
    """Return that closure, ready to run within an update."""
    given = given_closure(arguments, named)
    return None if given is None else functools.partial(nesting.run_closure, given)


def _step(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> Any:
    takeover = _session.current().takeover
    if takeover is None:
        return original(optimizer, *arguments, **named)
    nesting = takeover.nesting
    is_step_of_script = not (
        nesting.is_inside_update()
        or takeover.is_wrapped_by_method(optimizer)
        or _dcp.only_initialises(optimizer)
    )
    if not is_step_of_script:
        return nesting.run_update(lambda: original(optimizer, *arguments, **named))
    closure = _closure_in(nesting, arguments, named)

    def repeat_call(new_closure: Closure | None) -> Any:
        """Repeat the script's call, with another closure in the place of its own."""
        if new_closure is None:
            return original(optimizer, *arguments, **named)
        if "closure" in named:
            return original(optimizer, *arguments, **{**named, "closure": new_closure})
        return original(optimizer, new_closure, *arguments[1:], **named)

    def update(new_closure: Closure | None = closure) -> Any:
        return nesting.run_update(lambda: repeat_call(new_closure))

    training = takeover.attach(optimizer)
    if training is None:
        takeover.check_method_takes_effect()
        return update()
    return training.step(call=update, closure=closure)


def patch_step(optimizer_class: Any, step: Callable) -> None:
    """Each class of optimizers has its own step(), so a patch of the base class would not do."""
    if hasattr(optimizer_class.step, _PATCHED_MARK):
        return
    if hasattr(torch, "_disable_dynamo"):
        step = torch._disable_dynamo(step)  # torch.compile cannot trace the library.
    patched = _patches.around("Optimizer.step", step, optimizer_class)
    setattr(patched, _PATCHED_MARK, True)


def _create(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> None:
    original(optimizer, *arguments, **named)
    takeover = _session.current().takeover
    if takeover is not None:
        takeover.add_optimizer(optimizer)
        patch_step(type(optimizer), _step)
        _optimizer_states.add_hooks(optimizer)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install these patches, and those of the optimizers' states. Further calls do nothing."""
    _patches.around("Optimizer.__init__", _create)
    _optimizer_states.install()
