"""Reports the rules that a run has broken. checks/ has the rules.

A script may break a rule on purpose, so a finding is a warning, and the run goes on.
"""

from __future__ import annotations

import enum
from typing import Any, Callable, Sequence

_LISTED_NAMES = 4


class Rule(enum.Enum):
    UNDER_METHOD = enum.auto()  # Each updated parameter is exchanged, and only by the method.
    KEEPS_EXCHANGE = enum.auto()  # An update starts from the weights that an exchange has written.
    SAME_RATE = enum.auto()  # The workers apply the same learning rate.
    SAME_MODEL = enum.auto()  # A common or average model is the same on all workers.
    NO_GRADIENT = enum.auto()  # A parameter without a gradient stays as it is.


def listed(names: Sequence[str]) -> str:
    shown = ", ".join(names[:_LISTED_NAMES])
    more = len(names) - _LISTED_NAMES
    return f"{shown} and {more} more" if more > 0 else shown


class Findings:
    """The findings of one session."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._topics: set[str] = set()
        self.names: dict[Rule, set[str]] = {rule: set() for rule in Rule}  # those reported so far
        # Under synchronous DDP, a script may keep parameters equal by itself. The function reports
        # these parameters, and an audit calls it once they differ between the workers.
        self.suspicions: list[tuple[list[Any], Callable[[], None]]] = []

    def warn_once(self, topic: str, text: str) -> None:
        """Warn of something that concerns the whole run, however many optimizers find it."""
        if topic not in self._topics:
            self._topics.add(topic)
            self._warn(text)

    def report(self, rule: Rule, step: int, names: Sequence[str], cause_and_cure: str) -> None:
        """Warn of the tensors with these names, unless they have broken this rule before."""
        new = [name for name in dict.fromkeys(names) if name not in self.names[rule]]
        self.names[rule].update(new)
        if new:
            self._warn(f"step {step}: {listed(new)}: {cause_and_cure}")
