"""The rules for the collectives that a script makes itself. patches/_collectives.py applies them.

A call is refused while an asynchronous method runs. Within listed(), it is added to a list, by
which stepping/_update.py learns that an optimizer communicates. It is also counted for the summary.
"""

from __future__ import annotations

import contextlib
import contextvars
import sys
import threading
from typing import Iterator, NamedTuple

from ... import Error
from ._ranks import Ranks


class _Uncounted(threading.local):
    """A context in which this thread's collectives are chorale's, or parts of a counted one."""

    depth = 0

    def __enter__(self) -> None:
        self.depth += 1

    def __exit__(self, *_: object) -> None:
        self.depth -= 1


uncounted = _Uncounted()


class Totals(NamedTuple):
    calls: int = 0
    size_bytes: int = 0  # of this worker's inputs


class ListedCall(NamedTuple):
    """One call of a method of ProcessGroup."""

    name: str  # the method's
    ranks: Ranks


class ScriptCollectives:
    """The rules that hold in one session at this moment."""

    def __init__(self) -> None:
        self._asynchronous_method: str | None = None  # the name of the one that is running
        self._listed: contextvars.ContextVar[list[ListedCall] | None]
        self._listed = contextvars.ContextVar("listed", default=None)
        self.in_training = Totals()  # from the beginning of the first step to the end of the latest
        self._since_first_step: Totals | None = None

    def count(self, size_bytes: int) -> None:
        totals = self._since_first_step
        if totals is not None and uncounted.depth == 0:
            self._since_first_step = Totals(totals.calls + 1, totals.size_bytes + size_bytes)

    def note_step(self) -> None:
        """Call this before the first step, and after each step."""
        self.in_training = self._since_first_step or Totals()
        self._since_first_step = self.in_training

    def refuse_during(self, method: str) -> None:
        """Refuse the script's collectives until allow(), in the name of an asynchronous method."""
        self._asynchronous_method = method

    def allow(self) -> None:
        self._asynchronous_method = None

    def check_allowed(self, name: str) -> None:
        """Raise Error if the script may not call the collective that has this name."""
        if self._asynchronous_method is None:
            return
        cure = "remove the call"
        if "transformers" in sys.modules:
            cure += " (Trainer: average_tokens_across_devices=False, logging_strategy='no')"
        raise Error(
            f"{self._asynchronous_method}: the script calls {name} in its loop, but asynchronous "
            f"workers make different numbers of steps: {cure}, "
            "or use a method that is not asynchronous"
        )

    @contextlib.contextmanager
    def listed(self) -> Iterator[list[ListedCall]]:
        """Yield a list that receives this thread's collectives. An outer list does not get them."""
        calls: list[ListedCall] = []
        token = self._listed.set(calls)
        try:
            yield calls
        finally:
            self._listed.reset(token)

    def open_list(self) -> list[ListedCall] | None:
        """Return the list of this thread's innermost listed(), or None outside of one."""
        return self._listed.get()
