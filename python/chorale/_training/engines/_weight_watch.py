"""Notices that the script changes its weights between two steps.

The end of a step takes a snapshot of the weights, and the next step compares it. The verdict stays
on the device until report(), so a step without an exchange copies nothing to the host.

Push-sum would undo any change, so its snapshot has all elements, and a change is an error. Other
methods with vectors of their own can only be harmed by a large change. A sample shows that, and it
gets a warning.
"""

from __future__ import annotations

import torch

from ... import Error
from ..context._context import Context
from ..model._probe import Changes, Probe
from ..model._replica import Replica, flatten


class WeightWatch:
    """Watches one replica under the method with this `name`, whichever engine runs it."""

    def __init__(
        self, context: Context, replica: Replica, name: str, is_push_sum: bool = False
    ) -> None:
        self._context = context
        self._name = name
        self._is_push_sum = is_push_sum
        self._is_active = True
        self._has_compared = False
        if is_push_sum:
            self._changes = Changes(lambda: flatten(replica.values, torch.float32, replica.device))
        else:
            self._changes = Changes(Probe(replica.trained).read)

    def remember(self) -> None:
        """Take the snapshot that compare() uses."""
        if self._is_active:
            self._changes.remember()

    def forget(self) -> None:
        """Drop the snapshot, because chorale itself changes the weights."""
        self._changes.remembered = None

    def has_new_weights(self) -> bool:
        """Return whether the script has just replaced most weights, and changed none before."""
        if self._changes.remembered is None or not self._has_compared or self._changes.found:
            return False
        return bool(self._changes.differing().float().mean() > 0.5)

    def compare(self) -> None:
        if self._changes.remembered is not None:
            self._changes.compare()
            self._has_compared = True

    def report(self) -> None:
        """Raise or warn if a comparison has found a change. On a GPU, a later step does that."""
        changed, self._changes.found = self._changes.found, None
        if changed is not None:
            self._context.readings.read(changed, self._judge)

    def _judge(self, has_changed: bool) -> None:
        if not has_changed or not self._is_active:
            return
        name = self._name
        if self._is_push_sum:
            raise Error(
                f"{name}: push-sum would undo a change of the weights between steps: use gossip",
                "refused",
            )
        self._is_active = False
        self.forget()
        text = (
            f"the script changes its weights between steps: {name} counts that as progress of the "
            "training: its own state can undo a large change, or carry it further"
        )
        self._context.warn(text)
