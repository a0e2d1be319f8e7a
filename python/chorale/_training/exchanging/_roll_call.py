"""Finds a worker that has ended its loop while the others wait for it in torch's backend.

That worker waits in the library, and neither side would see the other. So each exchange by the
backend also sends the step's number through the library. This runs in the background, so that
gossip waits for no more workers than before. A worker that ends takes part in the next such call.

A call also has room for a few numbers, by which checks/ compares the workers.
"""

from __future__ import annotations

import array
import collections
import concurrent.futures
from typing import Callable, NamedTuple, Sequence

import chorale

from ... import Error, Mismatch

_CAUSE_WAIT_S = 2  # A failure that has reached the backend reaches the library within this time.
_ROOM = 9  # numbers; all calls have one length, so that any two of them match


class Range(NamedTuple):
    """The extremes of one number among the workers."""

    least: float
    most: float


Receiver = Callable[[Sequence[Range]], None]


class _Call(NamedTuple):
    future: concurrent.futures.Future
    numbers: int
    receiver: Receiver | None


def _check(steps: Range, goes_on: Range) -> None:
    least, most = map(int, steps)
    if least == most:
        return
    if goes_on.most:
        text = f"a worker left its loop after {least} steps, and others are in step {most}"
    else:
        text = f"the workers left their loops after {least} to {most} steps"
    raise Mismatch(text, "mismatch")


class RollCall:
    """The roll calls of one training. All workers of the group must make the same calls."""

    def __init__(self, group: chorale.Group) -> None:
        self._group = group
        self.step = 0  # the training's current step, counted from 1
        self._pending: collections.deque[_Call] = collections.deque()

    def announce(
        self, numbers: Sequence[float] = (), receiver: Receiver | None = None
    ) -> Callable[[], None]:
        """Tell the others that this worker is in its loop. Raises the earlier calls' errors.

        The returned function waits until all workers have made this call. Then, or in a later
        call, the receiver gets the range of each number.
        """
        self.collect()
        call = self._start([self.step, True], numbers, receiver)
        return lambda: self._wait_for(call)

    def collect(self) -> None:
        """Judge the calls that have ended. Raises their errors, and those of their receivers."""
        while self._pending and self._pending[0].future.done():
            self._read_oldest()

    def end(self, steps: int, numbers: Sequence[float], receiver: Receiver) -> None:
        """Like announce(), but wait, and raise Mismatch unless all end after these steps."""
        if self._pending:
            self._wait_for(self._pending[-1])
        self._wait_for(self._start([steps, False], numbers, receiver))

    def _start(self, head: list[int], numbers: Sequence[float], receiver: Receiver | None) -> _Call:
        assert len(numbers) <= _ROOM
        padded = [*head, *numbers] + [0] * (_ROOM - len(numbers))
        own = array.array("d", [signed for each in padded for signed in (-each, each)])
        future = self._group.allreduce(own, op="max", wait=False)
        self._pending.append(_Call(future, len(numbers), receiver))
        return self._pending[-1]

    def _wait_for(self, call: _Call) -> None:
        while call in self._pending:
            self._read_oldest()

    def _read_oldest(self) -> None:
        """A call that has failed stays pending, so that each later wait raises its error too."""
        call = self._pending[0]
        extremes = call.future.result()
        pairs = zip(extremes[::2], extremes[1::2])
        steps, goes_on, *ranges = (Range(-negated, most) for negated, most in pairs)
        _check(steps, goes_on)
        self._pending.popleft()
        if call.receiver is not None:
            call.receiver(ranges[: call.numbers])

    def cause_of_failure(self) -> Error | None:
        """Ask the library why the backend has failed. The group is of no use afterwards."""
        try:
            barrier = self._group.barrier(wait=False)
            assert barrier is not None
            concurrent.futures.wait([barrier], _CAUSE_WAIT_S)
            self.collect()
            if barrier.done():
                barrier.result()
        except Error as error:
            return error
        return None
