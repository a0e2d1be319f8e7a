"""Passes the optimizer steps of a site's script to the session's Site, and nothing else.

An optimizer's state_dict() gets an entry of checkpoints/_checkpoint.py that has only the site's
Progress.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

from torch.optim import Optimizer

from ... import _patches
from .. import _session
from ..checkpoints import _checkpoint
from ..sites._site import Progress
from . import _dcp, _optimizer_steps, _scalers


def _step(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> Any:
    site = _session.current().site
    update = functools.partial(original, optimizer, *arguments, **named)
    if site is None or site.is_stepping or _dcp.only_initialises(optimizer):
        return update()
    if not site.trains_with(optimizer):
        return update()
    return site.step(optimizer, update, _optimizer_steps.given_closure(arguments, named))


def _scaler_step(
    original: Callable, scaler: Any, optimizer: Optimizer, *arguments: Any, **named: Any
) -> Any:
    """After an overflow, GradScaler omits the optimizer's step(). The round must still count it."""
    site = _session.current().site
    if site is None:
        return original(scaler, optimizer, *arguments, **named)
    before = (site.has_begun, site.steps)
    result = original(scaler, optimizer, *arguments, **named)
    if (site.has_begun, site.steps) == before and site.trains_with(optimizer):
        site.step(optimizer, None)
    return result


def _state_dict(original: Callable, optimizer: Optimizer) -> dict:
    session = _session.current()
    state = original(optimizer)
    if session.site is None:
        return state
    progress = session.site.progress_of(optimizer)
    entry = {**_checkpoint.entry_of(None, optimizer), **progress._asdict()}
    return _checkpoint.insert(state, entry, session.context.rank())


def _progress_in(entry: dict) -> Progress:
    """The entry of an ordinary job has only the steps."""
    steps = entry["steps"]
    stored = {field: entry[field] for field in Progress._fields if field in entry}
    return Progress(steps, job_steps=steps, position=steps)._replace(**stored)


def _load_state_dict(original: Callable, optimizer: Optimizer, state_dict: dict) -> None:
    session = _session.current()
    if session.site is None:
        original(optimizer, state_dict)
        return
    plain_state, entry = _checkpoint.split(state_dict, session.context.rank())
    session.site.note_load(optimizer, _progress_in(entry) if entry else Progress())
    original(optimizer, plain_state)


def _create(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> None:
    original(optimizer, *arguments, **named)
    if _session.current().site is not None:
        _optimizer_steps.patch_step(type(optimizer), _step)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches. Further calls do nothing."""
    _patches.around("Optimizer.__init__", _create)
    _patches.around("Optimizer.state_dict", _state_dict)
    _patches.around("Optimizer.load_state_dict", _load_state_dict)
    _patches.around("GradScaler.step", _scaler_step, _scalers.scaler_class())
    _dcp.install()
