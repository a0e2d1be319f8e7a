"""Chooses the patches that a session needs. A process gets no patch that none of its sessions uses.

Each function may be called again, also for a later session. Patches are never removed. Two flags
of the session turn some of them on, for all its models, including those that are training already.
A flag stays set if the Method that has set it then fails to start.
"""

from __future__ import annotations

import functools
import os

from ... import Error, _backend
from .._session import Session
from ..attaching._fsdp import can_separate_replicas
from ..stepping._training import Training
from . import (
    _collectives,
    _dcp,
    _ddp,
    _fsdp,
    _modules,
    _optimizer_steps,
    _passes,
    _processes,
    _samplers,
    _scalers,
)


def for_method(session: Session, spec: str) -> None:
    """Patch torch for a training by this method. A wrong spec raises Error.

    Call this before the training takes over a DDP model, so that all claims are earlier methods'.
    """
    is_synchronous = session.context.is_synchronous(spec)
    _ddp.install()
    _scalers.install()
    _processes.install_draining()
    _collectives.install()
    _passes.install()
    session.context.board.clean_once()
    session.context.wait_watch.start_once()
    if session.takeover is None:
        _optimizer_steps.watch_without_launcher()
    may_replace_a_method = bool(session.context.claims.every())
    if may_replace_a_method or not is_synchronous:
        _ddp.install_no_sync()
    if is_synchronous:
        _ddp.install_join()
        return
    session.models_can_differ = True
    _dcp.install()
    _modules.install()
    session.trainings.watch.start()


def for_fsdp(session: Session, spec: str) -> None:
    """Unless the method is synchronous, stop FSDP2 from averaging between replicas.

    This imports FSDP2. If that lacks the names to patch, attaching/_fsdp.py refuses its models.
    """
    if session.context.is_synchronous(spec):
        _rejoin_replicas(session, spec)
    elif can_separate_replicas():
        _separate_replicas(session, spec)


def _sharded_trainings(session: Session) -> list[Training]:
    trainings = session.wrappers.trainings()
    return [each for each in trainings if each.replica.has_shards and not each.finished]


def _separate_replicas(session: Session, spec: str) -> None:
    """An earlier synchronous Method may be over without finish(), so only its next step fails."""
    for training in _sharded_trainings(session):
        if training.is_averaged() and len(training.ranks) > 1:
            training.callbacks.before_next_step.append(
                functools.partial(_check_joined, session, spec)
            )
    session.separates_fsdp_replicas = True
    _fsdp.install()


def _check_joined(session: Session, separating_spec: str) -> None:
    if session.separates_fsdp_replicas:
        raise Error(
            f"step: FSDP2 has stopped averaging between replicas for {separating_spec}: "
            "give all sharded models the same method, or create a new synchronous Method"
        )


def _rejoin_replicas(session: Session, spec: str) -> None:
    """An earlier Method may have separated them, and the patch serves all models alike."""
    if not session.separates_fsdp_replicas:
        return
    for training in _sharded_trainings(session):
        if not training.is_averaged():
            raise Error(
                f"{spec}: FSDP2 cannot average between replicas while {training.spec} trains a "
                "sharded model: call finish() on that Method first"
            )
    session.separates_fsdp_replicas = False


def for_launcher(session: Session, spec: str) -> None:
    """Patch torch before the script starts, because it may import a function by its name."""
    for_method(session, spec)
    _backend.register()
    _dcp.install_initialiser()
    _optimizer_steps.install()
    _processes.install_spawn_refusal()
    if session.context.settings.sites:
        _samplers.install()
        return
    for_fsdp(session, spec)
    if not session.context.is_synchronous(spec):
        # An exchange can be in flight while the script uses other groups. With this variable,
        # NCCL 2.26 and later start the calls of all groups in the host's order.
        os.environ.setdefault("NCCL_LAUNCH_ORDER_IMPLICIT", "1")
