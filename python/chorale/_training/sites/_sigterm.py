"""Notices that the script's own handler has received SIGTERM.

Such a handler usually sets a flag, and the script saves after the present step. A site that waits
for the others inside that step would never get there.
"""

from __future__ import annotations

import signal
import threading
from types import FrameType
from typing import Any


class SigtermWatch:
    def __init__(self) -> None:
        self._has_come = False
        self._installed: Any = None

    def wrap_handler(self) -> None:
        """Call this often, because the script can set another handler at any time."""
        handler = signal.getsignal(signal.SIGTERM)
        is_main_thread = threading.current_thread() is threading.main_thread()
        if handler is self._installed or not callable(handler) or not is_main_thread:
            return

        def note_and_handle(number: int, frame: FrameType | None) -> Any:
            self._has_come = True
            return handler(number, frame)

        self._installed = note_and_handle
        signal.signal(signal.SIGTERM, note_and_handle)

    def take(self) -> bool:
        """Return whether the signal has come since the previous call."""
        has_come = self._has_come
        if has_come:
            self._has_come = False
        return has_come
