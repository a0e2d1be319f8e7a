"""Finds all optimizers of a script that a launcher runs, and intercepts their steps.

If an optimizer updates parameters that DDP or FSDP would average, the method makes its step. Any
other optimizer works as usual, and so do all optimizers in a session without a launcher.
"""

from __future__ import annotations

import functools
import sys
from typing import Any, Callable

from torch.optim import Optimizer

from ... import _patches
from .. import _session
from ..attaching._nesting import Nesting
from ..model._inputs import never_traced
from ..model._replica import optimized
from ..model._sharded import is_sharded
from ..stepping._update import Closure
from . import _dcp, _ddp, _optimizer_states

_PATCHED_MARK = "chorale_watches"  # A patched step() has this attribute, and so do its wrappers.


def _closure_in(nesting: Nesting, arguments: tuple, named: dict[str, Any]) -> Closure | None:
    """Return the closure among the arguments of step(), ready to run within an update."""
    first_argument = arguments[0] if arguments else None
    given = named.get("closure", first_argument)
    return functools.partial(nesting.run_closure, given) if callable(given) else None


def _step(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> Any:
    takeover = _session.current().takeover
    if takeover is None:
        return original(optimizer, *arguments, **named)
    nesting = takeover.nesting
    is_step_of_script = not (
        nesting.is_inside_update()
        or takeover.is_wrapped_by_method(optimizer)
        or _dcp.only_initialises.get()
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
        result = update()
    else:
        result = training.step(call=update, closure=closure)
    takeover.check_update(optimizer, training)
    if training is not None:
        training.context.record.stepped(optimizer)
    return result


def _add(optimizer: Optimizer) -> None:
    takeover = _session.current().takeover
    if takeover is None:
        return
    takeover.add_optimizer(optimizer)
    # Each class of optimizers has its own step(), so a patch of the base class would not do.
    if not hasattr(type(optimizer).step, _PATCHED_MARK):
        patched = _patches.around("Optimizer.step", never_traced(_step), type(optimizer))
        setattr(patched, _PATCHED_MARK, True)


def _create(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> None:
    original(optimizer, *arguments, **named)
    _add(optimizer)


def _set_state(original: Callable, optimizer: Optimizer, state: dict) -> None:
    is_copy = not vars(optimizer)  # load_state_dict() calls this method too.
    original(optimizer, state)
    if is_copy:
        _add(optimizer)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install these patches, and those of the optimizers' states. Further calls do nothing."""
    _patches.around("Optimizer.__init__", _create)
    _patches.around("Optimizer.__setstate__", _set_state)
    _optimizer_states.install()


def check_update_beside_methods(optimizer: Optimizer) -> None:
    """Report the optimizer's parameters that no Method exchanges."""
    session = _session.current()
    context = session.context
    running = [each for each in session.trainings.unfinished if each.spec]
    if session.trainings.is_busy or not running or context.world_size() == 1:
        return
    covered = {id(p) for each in session.wrappers.trainings() for p in each.replica.trained}
    if not session.models_can_differ:  # DDP and FSDP then do what the method would.
        covered.update(_ddp.averaged_ids())
        covered.update(id(p) for p in optimized(optimizer) if is_sharded(p))
    session.trainings.coverage.check_update(
        optimizer,
        is_covered=lambda parameter: id(parameter) in covered,
        step=session.trainings.most_steps(),
        cure="give its optimizer a Method while it is not frozen",
    )


@functools.lru_cache(maxsize=None)
def watch_without_launcher() -> None:
    """torch before 2.0 has no hook for the steps of all optimizers."""
    module = sys.modules[Optimizer.__module__]
    if hasattr(module, "register_optimizer_step_post_hook"):
        module.register_optimizer_step_post_hook(never_traced(_after_any_step))


def _after_any_step(optimizer: Optimizer, *_: Any) -> None:
    if _session.current().takeover is None:
        check_update_beside_methods(optimizer)
