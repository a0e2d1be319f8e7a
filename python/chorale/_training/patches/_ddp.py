"""Finds each DistributedDataParallel (DDP) model, and enforces the claims of attaching/_ddp.py.

A script may create its DDP model before its Method, and therefore before any session. So importing
chorale.torch installs these patches, and they work without a session too.
"""

from __future__ import annotations

import contextlib
import functools
import os
import weakref
from typing import Any, Callable, ContextManager

import torch.distributed as dist
from torch import Tensor
from torch.distributed.algorithms.join import Join
from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel as DDP

from ... import Error, _patches
from .. import _session
from ..attaching._ddp import BY_SCRIPTS_HOOK, own_hook_error
from ..context._claims import Claim, CommHook, parameters_of
from ..context._collectives import uncounted
from ..context._settings import SYNCHRONOUS_NAMES
from ..exchanging import _backend_buckets, _reducer
from ..reads._followers import following_broadcast
from . import _feedback

# The models of this process in their order, each with the id() of the parameters that it averages.
_created: weakref.WeakKeyDictionary[DDP, set[int]] = weakref.WeakKeyDictionary()


def models() -> list[DDP]:
    """Return the models that exist, in the order of their creation."""
    return list(_created)


def averaged_ids() -> set[int]:
    return set().union(*_created.values())


def _claim_on(model: DDP) -> Claim | None:
    if not _session.has_started():
        return None
    return _session.current().context.claims.by_model.get(model)


def _refuse_unused_variable(model: DDP, spec: str) -> None:
    """Fail if nothing applies CHORALE_METHOD. Only the first backward shows that no Method does."""

    def check(_gradient: Tensor) -> None:
        handle.remove()
        is_applied = _session.has_started() and _session.current().context.claims.every()
        if not is_applied:
            raise Error(
                f"CHORALE_METHOD={spec}: nothing applies it, so DDP would train as usual: "
                "start the script with -m chorale.launch, or unset the variable"
            )

    first_parameter = next(iter(parameters_of(model).values()))
    handle = first_parameter.register_hook(check)


def _create(original: Callable, model: DDP, *arguments: Any, **named: Any) -> None:
    """This serves both for the constructor, and for a model that is copied or unpickled."""
    if _session.has_started():
        session = _session.current()
        session.context.board.clean_once()
        module = arguments[0] if arguments else named.get("module")
        following: ContextManager = contextlib.nullcontext()
        reads_own_model = session.context.settings.reads_own_model()
        if isinstance(module, Module) and not session.trainings.any_began and not reads_own_model:
            following = following_broadcast(module, session.trainings.watch.modules.values())
        with session.context.record.waiting(), uncounted, following:
            original(model, *arguments, **named)
        session.add_model(model)
    else:
        original(model, *arguments, **named)
    _created[model] = set(parameters_of(model))
    claim = _claim_on(model)
    if claim is None or claim.is_left_to_ddp:
        _backend_buckets.attach(model)
    if model in _reducer.slots:
        install_join()
    _feedback.install_if_needed()
    spec = os.environ.get("CHORALE_METHOD", "")
    expects_method = spec not in ("", *SYNCHRONOUS_NAMES)
    if expects_method and claim is None:
        _refuse_unused_variable(model, spec)


def _get_state(original: Callable, model: DDP) -> Any:
    """torch copies only a model of the default group, which the script's had before --replica."""
    group = model.process_group
    is_replica = _session.has_started() and any(
        group is each for each in _session.current().context.process_groups.replicas.values()
    )
    if is_replica:
        model.process_group = dist.group.WORLD
    try:
        return original(model)
    finally:
        model.process_group = group


def _register_comm_hook(original: Callable, model: DDP, state: Any, hook: Callable) -> None:
    claim = _claim_on(model)
    is_taken_over = claim is not None and not claim.is_left_to_ddp
    if claim and is_taken_over:
        if not _session.current().context.settings.allows_own_exchange(claim.spec):
            raise own_hook_error(claim.spec)
    if _reducer.has_scripts_hook(model):
        original(model, state, hook)  # torch refuses a second hook in its own words.
        return
    running = _backend_buckets.in_place_of(model, CommHook(state, hook))
    if running.function is hook and model not in _reducer.slots:
        original(model, state, hook)
    else:
        name = getattr(hook, "__qualname__", type(hook).__name__)
        _patches.private(model.logger, "_set_comm_hook_name")(name)
        if claim and is_taken_over:
            claim.hook = running  # chorale's hook calls it, and tells the simulator.
        else:
            _reducer.slot_of(model).hook = running
    if claim is not None:
        claim.routes[:] = [BY_SCRIPTS_HOOK]
    _feedback.install_if_needed()


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Install the patches. Further calls do nothing."""
    _patches.around("DistributedDataParallel.__init__", _create)
    _patches.around("DistributedDataParallel.__setstate__", _create)
    _patches.around("DistributedDataParallel.__getstate__", _get_state)
    _patches.around("DistributedDataParallel.register_comm_hook", _register_comm_hook)


def _notify_join_context(original: Callable, joinable: Any) -> Any:
    """DDP calls this in each forward pass, but passes the count only to its own allreduce."""
    counting = original(joinable)
    if not isinstance(joinable, DDP):
        return counting
    if counting is not None and joinable in _reducer.slots:
        divides_by_all = _patches.private(joinable, "_divide_by_initial_world_size")
        _reducer.slots[joinable].counting_active_workers = None if divides_by_all else counting
    return counting


@functools.lru_cache(maxsize=None)
def install_join() -> None:
    """Let chorale's hook divide by the workers that still have data, if join() asks for that."""
    original = Join.notify_join_context
    notify = _patches.wrapped(original, _notify_join_context)
    _patches.replace("Join.notify_join_context", staticmethod(notify))


def _get_sync(model: DDP) -> bool:
    """The property serves all DDP models. Each one's own value stays in its __dict__."""
    claim = _claim_on(model)
    is_allowed = claim is None or claim.syncs_gradients
    return vars(model)["require_backward_grad_sync"] and is_allowed


def _set_sync(model: DDP, value: bool) -> None:
    vars(model)["require_backward_grad_sync"] = value


@functools.lru_cache(maxsize=None)
def install_no_sync() -> None:
    """Keep a model in no_sync() unless its claim syncs the gradients.

    Scripts and trainers assign this attribute themselves, so only a property keeps it off.
    """
    sync = property(_get_sync, _set_sync)
    _patches.replace("DistributedDataParallel.require_backward_grad_sync", sync)
