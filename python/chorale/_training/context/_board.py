"""Lets workers leave numbers and errors for each other in the store of torch.distributed.

Unlike a collective, this works while the workers are at different places of their script, as under
DDP's join() or in a deadlock, and it needs no connections of chorale's own. No call raises an error
if the store is missing or fails. The board keeps no reference to the store, because that would
carry old keys into the script's next init_process_group().
"""

from __future__ import annotations

import collections
import time
from typing import Any, Callable, NamedTuple, Sequence

import torch.distributed as dist

from ... import _patches

_ONE_WORKER = 1 << 47  # A sum counts its terms in the bits from this one on.
_MOST_PENDING = 16  # Older comparisons are dropped, because some worker has never made them.
_LAST_WAIT_S = 10
_ERROR_WAIT_S = 1  # This is short, because workers in a collective stop only after rank 0.
_SHORTEST_PAUSE_S = 0.005

Receiver = Callable[[Sequence[bool]], None]  # learns for each number whether the workers differ


class _Comparison(NamedTuple):
    terms: dict[str, int]  # this worker's, by their keys
    workers: int
    receiver: Receiver
    is_last: bool


def _wait_until(condition: Callable[[], bool], most_s: float) -> None:
    """The pauses grow, because one store serves all workers."""
    began = time.monotonic()
    while not condition() and time.monotonic() - began < most_s:
        time.sleep(_SHORTEST_PAUSE_S + (time.monotonic() - began) / 10)


class Board:
    """The board of the session that has this `number`. Any thread may call add()."""

    def __init__(self, number: int) -> None:
        self._prefix = f"chorale/board{number}"
        self._is_clean = False
        self._has_failed = False
        self.has_new_offer = False  # since the last collect()
        self._has_last_offer = False
        self._pending: collections.deque[_Comparison] = collections.deque(maxlen=_MOST_PENDING)

    def clean_once(self) -> None:
        """Hide the numbers from before a restart by torchrun. Call this before a collective."""
        if not self._is_clean and dist.is_initialized() and dist.get_rank() == 0:
            self._is_clean = True
            self._add("run", 1)

    def add(self, key: str, amount: int) -> int | None:
        """Add to a number that starts at 0. Return the sum, or None without a store."""
        return self._add(f"{self._add('run', 0)}/{key}", amount)

    def first_error(self, own: str = "") -> str:
        """Offer the text of an error. Return the first one that any worker has offered, or "".

        The caller must be about to stop.
        """
        key = f"{self._add('run', 0)}/error"
        first = (self._call_store("compare_set", key, "", own) or b"").decode()
        if first:
            self._leave("stopped", _ERROR_WAIT_S)
        return first

    def _leave(self, key: str, most_s: float) -> None:
        """Rank 0 waits for the others. It may host the store, whose end makes torch log a stack."""
        if self.add(key, 1) and dist.get_rank() == 0:
            workers = dist.get_world_size()
            _wait_until(lambda: (self.add(key, 0) or workers) >= workers, most_s)

    def _add(self, key: str, amount: int) -> int | None:
        return self._call_store("add", key, amount)

    def _call_store(self, method: str, key: str, *arguments: Any) -> Any:
        if self._has_failed or not dist.is_initialized():
            return None
        try:
            store = _patches.private(dist.distributed_c10d, "_get_default_store")()
            return getattr(store, method)(f"{self._prefix}/{key}", *arguments)
        except Exception:  # A store can be any class of the script's, and its host may have ended.
            self._has_failed = True
            return None

    def compare(
        self, key: str, numbers: Sequence[int], workers: int, receiver: Receiver, is_last: bool
    ) -> None:
        """Offer checksums of 32 bits. collect() calls the receiver once all workers have."""
        self.clean_once()
        terms = {f"{key}/{index}": _ONE_WORKER + each for index, each in enumerate(numbers)}
        for name, term in terms.items():
            self.add(name, term)
        self._pending.append(_Comparison(terms, workers, receiver, is_last))
        self.has_new_offer = True
        self._has_last_offer |= is_last

    def collect(self) -> None:
        """Judge the comparisons that are complete. The errors of their receivers pass."""
        self.has_new_offer = False
        for comparison in list(self._pending):
            differ = self._differences(comparison)
            if differ is not None:
                self._pending.remove(comparison)
                comparison.receiver(differ)

    def _differences(self, comparison: _Comparison) -> list[bool] | None:
        differ = []
        for key, term in comparison.terms.items():
            total = self.add(key, 0)
            if total is None or total // _ONE_WORKER != comparison.workers:
                return None
            differ.append(total != comparison.workers * term)
        return differ

    def _has_collected_last(self) -> bool:
        self.collect()
        has_store = dist.is_initialized() and not self._has_failed
        return not has_store or not any(each.is_last for each in self._pending)

    def collect_last(self) -> None:
        """Wait a little for the other workers' last offers."""
        _wait_until(self._has_collected_last, _LAST_WAIT_S)
        if self._has_last_offer:
            self._leave("readers", _LAST_WAIT_S)
        self._has_last_offer = False
        self._pending.clear()
