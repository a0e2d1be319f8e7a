"""Trains an unchanged DDP or FSDP2 script by the chosen method.

chorale.launch and chorale.simulate call start() and then run(). The take-over has three parts:

1. DDP and FSDP2 stop averaging the gradients between replicas. In synchronous training they go on.
2. The method makes the step of each optimizer that has their parameters.
3. When the script ends, its trainings are finished, and rank 0 prints their summary.

In a job that is one of several sites, DDP goes on averaging too. sites/ has its engine.
"""

from __future__ import annotations

import contextlib
import os
import runpy
import sys
from typing import Sequence

from .. import Error, PeerLost, Timeout
from . import _session
from ._session import Session
from .context._context import load_wire
from .context._record import Recorder
from .context._settings import Settings
from .patches import _install


def start(settings: Settings, record: Recorder | None = None) -> Session:
    """Start a session with the launcher's method, and patch torch. A wrong spec raises Error."""
    assert settings.method
    session = _session.start(settings, record)
    _install.for_launcher(session, settings.method)
    load_wire(settings.chosen_wire())
    return session


def run(session: Session, command: Sequence[str], module: bool) -> None:
    """Run the script as Python would, and finish its trainings.

    A worker that chorale stops breaks the others' collectives, of which torch tells only that a
    connection has closed. They raise that worker's cause instead, if torch's store still exists.
    """
    board = session.context.board
    try:
        _run_and_finish(session, command, module)
    except Error as error:
        board.first_error(str(error))
        raise
    except RuntimeError as error:
        # Before the first model, the board may still show the run before a restart by torchrun.
        has_model = session.trainings.any_began or session.context.claims.every()
        cause = board.first_error() if has_model else ""
        if cause:
            raise PeerLost(cause, "peer-lost") from error
        raise


def _run_and_finish(session: Session, command: Sequence[str], module: bool) -> None:
    has_failed = True
    try:
        _run_script(command, module)
        has_failed = False
    finally:
        session.script_has_ended = True
        assert session.takeover
        session.takeover.note_end_of_script(has_failed)
    _finish_all(session)
    session.compare_last_weights()
    if session.context.findings.fault:  # It was deferred, or the script has caught it.
        raise session.context.findings.fault
    if not session.trainings.any_began:
        raise Error(
            f"{session.context.settings.method}: {command[0]} made no step with DDP or Method, so "
            "the method never took effect: check that it trains",
            "script",
        )
    session.summarize()


def _run_script(command: Sequence[str], module: bool) -> None:
    script = command[0]
    sys.argv = list(command)
    try:
        if module:
            runpy.run_module(script, run_name="__main__", alter_sys=True)
        else:
            sys.path[0] = os.path.dirname(os.path.realpath(script))
            runpy.run_path(os.path.abspath(script), run_name="__main__")
    except SystemExit as request:
        if request.code:  # After a successful exit, the trainings still need to be finished.
            raise


def _finish_all(session: Session) -> None:
    for training in [each for each in session.trainings.unfinished if not each.phase.failed]:
        # The script's work is done, and rank 0 may go on alone for long.
        with contextlib.suppress(Timeout):
            training.finish()
