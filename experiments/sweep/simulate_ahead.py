"""Simulates cells on a second core, while the sweep runs other simulated cells.

`settings` is always a cells.Settings, which remembers the program's answers. So the thread changes
no result, and a cell that it has not reached is simulated in its turn.
"""

from __future__ import annotations

import contextlib
import threading
from typing import Any, Sequence

from chorale._common.errors import Failure
from chorale.lab.machine import CORES

from .cells import Cell, simulate


class Simulator:
    """Begins with the cells that the sweep runs last."""

    def __init__(self, settings: Any, pending: Sequence[Cell]) -> None:
        simulated = [cell for cell in pending if cell.mode == "simulated"]
        self._settings = settings
        self._cells = simulated[::-1] if CORES > 1 else []
        self._is_stopped = threading.Event()
        # An interrupted sweep does not wait for this thread, whose command then gets SIGTERM.
        self._thread = threading.Thread(target=self._simulate_all, daemon=True)
        self._thread.start()

    def _simulate_all(self) -> None:
        for cell in self._cells:
            if self._is_stopped.is_set():
                return
            # The cell's own run meets the same error, and reports it.
            with contextlib.suppress(Failure, OSError, KeyError, ValueError):
                simulate(self._settings, cell)

    def cancel(self) -> None:
        """Begin no further cell."""
        self._is_stopped.set()

    def finish(self) -> None:
        """Return once the second core is idle, so that a cell can be timed."""
        self.cancel()
        self._thread.join()
