"""Lets workers leave numbers for each other in the store of torch.distributed.

Unlike a collective, this works while the workers are at different places of their script, as under
DDP's join() or in a deadlock, and it needs no connections of chorale's own. No call raises an error
if the store is missing or fails. The board keeps no reference to the store, because that would
carry old keys into the script's next init_process_group().
"""

from __future__ import annotations

import collections
import time
from typing import Callable, NamedTuple, Sequence

import torch.distributed as dist

from ... import _patches

_ONE_WORKER = 1 << 47  # A sum counts its terms in the bits from this one on.
_MOST_PENDING = 16  # Older comparisons are dropped, because some worker has never made them.
_LAST_WAIT_S = 10
_POLL_S = 0.01

Receiver = Callable[[Sequence[bool]], None]  # learns for each number whether the workers differ


class _Comparison(NamedTuple):
    terms: dict[str, int]  # this worker's, by their keys
    workers: int
    receiver: Receiver
    is_last: bool


class Board:
    """The board of the session that has this `number`. Any thread may call add()."""

    def __init__(self, number: int) -> None:
        self._prefix = f"chorale/board{number}"
        self._is_clean = False
        self._has_failed = False
        self._pending: collections.deque[_Comparison] = collections.deque(maxlen=_MOST_PENDING)

    def clean_once(self) -> None:
        """Hide the numbers from before a restart by torchrun. Call this before a collective."""
        if not self._is_clean and dist.is_initialized() and dist.get_rank() == 0:
            self._is_clean = True
            self._add("run", 1)

    def add(self, key: str, amount: int) -> int | None:
        """Add to a number that starts at 0. Return the sum, or None without a store."""
        return self._add(f"{self._add('run', 0)}/{key}", amount)

    def _add(self, key: str, amount: int) -> int | None:
        if self._has_failed or not dist.is_initialized():
            return None
        try:
            store = _patches.private(dist.distributed_c10d, "_get_default_store")()
            return int(store.add(f"{self._prefix}/{key}", amount))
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

    def collect(self) -> None:
        for comparison in list(self._pending):
            if self._try_to_judge(comparison):
                self._pending.remove(comparison)

    def _try_to_judge(self, comparison: _Comparison) -> bool:
        """Return False if the comparison should be tried again."""
        differ = []
        for key, term in comparison.terms.items():
            total = self.add(key, 0)
            if total is None:
                return True
            if total // _ONE_WORKER != comparison.workers:
                return False
            differ.append(total != comparison.workers * term)
        comparison.receiver(differ)
        return True

    def collect_last(self) -> None:
        """Let rank 0 wait a little for the other workers' last offers. It may host the store."""
        if dist.is_initialized() and dist.get_rank() == 0:
            deadline = time.monotonic() + _LAST_WAIT_S
            while any(each.is_last for each in self._pending) and time.monotonic() < deadline:
                time.sleep(_POLL_S)
                self.collect()
            self.collect()
        self._pending.clear()
