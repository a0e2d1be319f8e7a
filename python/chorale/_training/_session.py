"""The one owner of a worker's state: its settings, its recorder and all its registries.

chorale.launch and chorale.simulate start a session before they run the script. Without a launcher,
the script's first Method starts one, and its later Methods join that. The session hands each of
its parts what that part needs, so only a patch of torch has to ask for the session: by current().

A session stays current until the next one starts, because a script's threads and exit handlers can
still save a checkpoint after its last line.
"""

from __future__ import annotations

import contextlib
import multiprocessing.util
import os
import weakref
from typing import Any

from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel as DDP

from .. import _active
from .._backend import _totals
from .._bindings import _exit
from .attaching._takeover import Takeover
from .attaching._wrapped import Wrappers
from .checkpoints._checkpoint import LoadedEntries
from .context._context import Context
from .context._record import Recorder
from .context._settings import Settings
from .sites._takeover import SiteTakeover
from .stepping import _summary
from .stepping._training import Training
from .stepping._trainings import Trainings

_EXIT_PRIORITY = 101  # The summary follows the final acts, and precedes the closing of the groups.


class Session:
    """Use start() to create one. `number` counts the sessions of this process."""

    def __init__(self, settings: Settings, record: Recorder, number: int) -> None:
        self.number = number
        self.context = Context(settings, record, number)
        self.trainings: Trainings[Training] = Trainings(self.context)
        self.loaded: LoadedEntries = weakref.WeakKeyDictionary()
        self.wrappers = Wrappers()
        self.takeover: Takeover | None = None  # Only a launcher's session has one.
        if settings.method:
            kind = SiteTakeover if settings.sites else Takeover
            self.takeover = kind(self.context, self.trainings, self.loaded, settings.method)

        # The functions of patches/ turn these two on, and their patches act only then.
        self.models_can_differ = False  # Some method of this session is not synchronous.
        self.separates_fsdp_replicas = False
        # _first_pass.py notes the checksum of each watched model's first inputs, or None until a
        # pass has shown them.
        self.first_inputs: weakref.WeakKeyDictionary[Module, int | None]
        self.first_inputs = weakref.WeakKeyDictionary()
        self.script_has_ended = False  # _launcher.py sets this.
        self._pid = os.getpid()
        # A launcher calls this earlier. It runs at most once, and never in a forked process.
        self.summarize = multiprocessing.util.Finalize(
            None, self._summarize, exitpriority=_EXIT_PRIORITY
        )

    def add_model(self, model: DDP) -> None:
        """Put a new DDP model under the method that trains it, if any. This is collective."""
        # A Method comes before the launcher, because it knows the script's choice of a carrier.
        for training in self.wrappers.trainings():
            training.take_over(model)
        if self.takeover is not None:
            self.takeover.add_model(model)

    def training_of(self, optimizer: Any) -> Training | None:
        """Return the training that the optimizer's step() drives. This can be collective."""
        training = self.wrappers.training_of(optimizer)
        if training is None and self.takeover is not None:
            return self.takeover.attach(optimizer)
        return training

    def log(self, values: dict[str, Any]) -> None:
        """chorale.log() calls this."""
        watch = self.trainings.watch
        results = self.trainings.idle_steps.results_among(values, watch.has_evaluated())
        self.context.record.log(results, watch.scored_model())

    def compare_last_weights(self) -> None:
        """Complete the comparisons on the board, while torch's store still exists."""
        self.context.rank()  # The summary needs it later.
        for training in self.trainings.unfinished:
            training.compare_ranks(follows_step=False)
        with self.context.findings.deferred():
            self.context.readings.deliver(waits=True)
            self.context.board.collect_last()

    def _summarize(self) -> None:
        if self.context.tally.steps == 0 or _exit.closer()._cause():
            return
        _totals.silence()
        # The script may have closed standard error, or have survived a failure of its device.
        with contextlib.suppress(OSError, ValueError, RuntimeError):
            self.compare_last_weights()
            if self.context.rank() == 0:
                _summary.report(self.context)

    def _close(self) -> None:
        if self._pid == os.getpid():  # A forked process leaves its parent's session alone.
            self.trainings.shut_down()
            self.summarize()
            self.context.close()


def has_started() -> bool:
    return _active.session is not None


def current() -> Session:
    """Return this process's session. One exists before any patch but DDP's is installed."""
    assert has_started()
    return _active.session


def start(settings: Settings, record: Recorder | None = None) -> Session:
    """End the current session, which is collective, and return a new one."""
    number = 0
    if has_started():
        current()._close()
        number = current().number + 1
    _exit.closer().ignore_earlier_error()
    _active.session = Session(settings, record or Recorder(), number)
    return current()


def join_or_start() -> Session:
    """Return the session of the running script. Without a launcher, it has the default settings."""
    if has_started() and not current().script_has_ended:
        return current()
    return start(Settings())
