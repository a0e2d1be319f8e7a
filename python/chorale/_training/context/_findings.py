"""Stops a run that has gone wrong. checks/ has the rules. This module needs no torch.

A broken rule raises Error on the worker that sees it, whose end then fails the other workers' next
exchange. Once the training is over, the script may still save its work, and only the exit code
changes. A rule that the user has named in --allow gives a warning instead.
"""

from __future__ import annotations

import contextlib
import ctypes
import fnmatch
import multiprocessing.util
import os
from typing import Callable, Iterator, Sequence

from ... import Error
from ..._common.errors import FAILED
from ..._common.faults import NAMES, Rule, allowed_names
from ._console import say

_LISTED_NAMES = 4
RULE_NAMES = ", ".join(NAMES)


def listed(names: Sequence[str]) -> str:
    shown = ", ".join(names[:_LISTED_NAMES])
    more = len(names) - _LISTED_NAMES
    return f"{shown} and {more} more" if more > 0 else shown


def check_allowed_names() -> None:
    """Raise Error if --allow has an unknown name."""
    for name in allowed_names():
        if name not in NAMES:
            raise Error(f"--allow={name}: unknown fault: use some of {RULE_NAMES}")


def is_personal(name: str) -> bool:
    """Return whether --personal, which sets the variable, names this tensor."""
    patterns = os.environ.get("CHORALE_PERSONAL", "").split(",")
    return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)


def _fail_at_exit() -> None:
    """Python ignores an exit handler's exception. C's handlers run after its files close."""
    libc = ctypes.CDLL(None)
    libc["__cxa_atexit"](libc._exit, ctypes.c_void_p(FAILED), None)


class Findings:
    """The findings of one session."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._topics: set[str] = set()
        self._defers = False
        self.fault: Error | None = None  # the first one; a launcher raises it after the script
        self.names: dict[Rule, set[str]] = {rule: set() for rule in Rule}  # those reported so far

    def warn_once(self, topic: str, text: str) -> None:
        """Warn of something that concerns the whole run, however many optimizers find it."""
        if topic not in self._topics:
            self._topics.add(topic)
            self._warn(text)

    def report(self, rule: Rule, step: int, names: Sequence[str], cause_and_cure: str) -> None:
        """Like stop(), for those of the named tensors that have not broken this rule before."""
        new = [name for name in dict.fromkeys(names) if name not in self.names[rule]]
        self.names[rule].update(new)
        if new:
            self.stop(rule, f"step {step}: {listed(new)}: {cause_and_cure}")

    def stop(self, rule: Rule, text: str) -> None:
        """Fail the run with this cause and cure, unless the user allows breaking the rule."""
        if rule.is_allowed():
            self.warn_once(text, text)
            return
        status = "format" if rule is Rule.FINITE else "refused"  # The first means "diverged".
        self.fail(Error(rule.explained(text), status))

    def fail(self, error: Error) -> None:
        """Raise the error. Within deferred() and at exit, let the process end with it instead."""
        self.fault = self.fault or error
        if not self._defers and not multiprocessing.util.is_exiting():
            raise error
        say(f"error: {error}")
        _fail_at_exit()

    @contextlib.contextmanager
    def deferred(self) -> Iterator[None]:
        """Surround checks of a finished training, after which the script may still save."""
        outer, self._defers = self._defers, True
        try:
            yield
        finally:
            self._defers = outer
