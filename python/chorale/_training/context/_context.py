"""The part of a session that every layer may use: its settings, its recorder and its groups."""

from __future__ import annotations

import contextlib
import os
from typing import Any, Sequence

import chorale

from ... import Error
from ..._bindings import _turns
from . import _command, _console
from ._background import Backgrounds
from ._board import Board
from ._claims import Claims
from ._collectives import ScriptCollectives
from ._findings import Findings
from ._groups import Groups
from ._process_groups import ProcessGroups
from ._readings import Readings
from ._record import Recorder
from ._settings import Settings, python_file
from ._tally import Tally
from ._waits import WaitWatch

_TRIAL_SIZES = [1] * 64  # the tensors of a model that serves only to check a spec


def _facts_of(spec: str, workers: int, wire: str | None = None) -> Any:
    with _turns.Loop(None, _TRIAL_SIZES, method=spec, workers=workers, wire=wire) as loop:
        return loop.facts


def load_wire(wire: str | None) -> None:
    """Load a format's plug-in before the script can change the folder. Raises Error."""
    if wire and wire.partition(":")[0].strip().endswith((".c", ".so")):
        _facts_of("one-shot", 1, wire)


def allreduce_of(spec: str, workers: int, wire: str | None = None) -> str | None:
    """Return the schedule of plain synchronous training, or None for any other method.

    The default schedule depends on the wire format. An invalid spec raises Error.
    """
    if python_file(spec):
        return None
    try:
        facts = _facts_of(spec, workers)
    except Error as error:
        # The replicas may be fewer than the workers, so a spec that suits two is valid too.
        try:
            facts = _facts_of(spec, 2)
        except Error:
            raise error from None
    if not facts.exact or facts.allreduce in ("", "none"):
        return None
    if wire:
        with contextlib.suppress(Error):  # The exchange reports a format that it cannot use.
            facts = _facts_of(spec, facts.workers, wire)
    return str(facts.allreduce)


class Context:
    """A Session creates one, and hands it to all its parts. Creating it sends nothing.

    `number` counts the sessions of this process, so it is the same on all workers.
    """

    def __init__(self, settings: Settings, record: Recorder, number: int) -> None:
        self.settings = settings
        self.record = record
        self.groups = Groups(settings, record, number)
        self.process_groups = ProcessGroups(self.groups)
        self.backgrounds = Backgrounds()
        self.readings = Readings()
        self.findings = Findings(self.warn)
        self.claims = Claims()
        self.collectives = ScriptCollectives()
        self.tally = Tally()
        self.board = Board(number)
        self.wait_watch = WaitWatch(record, self.groups, self.board, self.tally)
        # The results of allreduce_of(), by spec and wire format.
        self._allreduces: dict[tuple[str, str | None], str | None] = {}

    def close(self) -> None:
        self.wait_watch.stop()
        self.backgrounds.close()  # The threads still need their groups.
        self.groups.close()

    # ---- the workers ----

    def rank(self) -> int:
        return self.groups.rank()

    def world_size(self) -> int:
        return self.groups.world_size()

    def group(self, ranks: Sequence[int] | None = None) -> chorale.Group:
        """Return the group of these ranks, or of all workers. The first call is collective."""
        return self.groups.of(ranks)

    def warn(self, text: str) -> None:
        """Print a warning on rank 0."""
        if self.rank() == 0:
            _console.say(f"warning: {text}")

    # ---- what follows from the settings ----

    def allreduce_of(self, spec: str) -> str | None:
        """Like the function of this name, for this job. Each step may ask, so this remembers."""
        if self.settings.sites:  # The method does not run between the ranks of this job.
            return None
        wire = self.settings.chosen_wire()
        if (spec, wire) not in self._allreduces:
            self._allreduces[spec, wire] = allreduce_of(spec, self.world_size(), wire)
        return self._allreduces[spec, wire]

    def is_synchronous(self, spec: str) -> bool:
        """Return whether the method only averages the gradients, as DDP does."""
        return self.allreduce_of(spec) is not None

    def replica_size(self) -> int:
        """Return the number of ranks in a replica. Synchronous training has no replicas."""
        settings = self.settings
        if settings.replica == "1":
            return 1
        if self.is_synchronous(settings.chosen_method() or "synchronous"):
            return 1
        simulated = settings.simulation.node_workers
        node_workers = str(simulated or os.environ.get("LOCAL_WORLD_SIZE", ""))
        if settings.replica == "node" and not node_workers.isdecimal():
            raise Error(
                "--replica=node: LOCAL_WORLD_SIZE is not set: "
                "start the workers by torchrun, or pass a number of ranks"
            )
        return _command.replica_size(settings.replica, int(node_workers or 1), self.world_size())
