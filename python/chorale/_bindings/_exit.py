"""Closes groups when the process ends, and sends an uncaught exception to the other workers."""
import contextlib
import functools
import multiprocessing.util
import os
import pickle
import re
import sys
import threading
import traceback
from typing import Optional


def describe(error: Optional[BaseException]) -> Optional[str]:
    """Return one line such as "ValueError: bad label", or None for a regular end."""
    if error is None or isinstance(error, GeneratorExit) or (isinstance(error, SystemExit) and not error.code):
        return None
    if isinstance(error, SystemExit):
        error = error.__context__ or error
    return ": ".join([type(error).__name__, *str(error).strip().splitlines()[:1]])


def _spawn_error_file() -> Optional[str]:
    """torch's mp.spawn catches a worker's exception. From Python 3.12 on, exit handlers find it only in this file."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_globals.get("__name__") == "torch.multiprocessing.spawn" and frame.f_code.co_name == "_wrap":
            return frame.f_locals.get("error_file")
    return None


def _close_quietly(group) -> None:
    with contextlib.suppress(RuntimeError):  # The calls that a failure affected have raised it already.
        group.close()


class Closer:
    """The open groups of one process."""

    def __init__(self) -> None:
        self.groups = []
        self._threads = []
        self._error_file = _spawn_error_file()
        self._earlier_error: Optional[BaseException] = None
        # Children of multiprocessing skip atexit, but they run these finalizers.
        multiprocessing.util.Finalize(None, self._at_exit, exitpriority=100)

    def add(self, group) -> None:
        if not self.groups:  # Open groups must still report an exception to their peers.
            self.ignore_earlier_error()
        self.groups.append(group)

    def close(self, group, cause: Optional[str], seconds: float) -> None:
        """Close a group, in the background after `seconds`. A peer may be waiting for this worker in another group."""
        if cause:
            group.abort(cause)
        thread = threading.Thread(target=_close_quietly, args=(group,), daemon=True)
        try:
            thread.start()
        except RuntimeError:  # Some Python versions start no threads in exit handlers.
            _close_quietly(group)
            return
        thread.join(seconds)
        self._threads = [other for other in (*self._threads, thread) if other.is_alive()]

    def ignore_earlier_error(self) -> None:
        """Notebooks and test runners go on after an exception, but leave it in sys.last_value."""
        self._earlier_error = getattr(sys, "last_value", None)

    def _cause(self) -> Optional[str]:
        uncaught = getattr(sys, "last_value", None)
        if uncaught is self._earlier_error:
            uncaught = None
        cause = describe(sys.exc_info()[1] or uncaught)
        if cause is None and self._error_file:
            with contextlib.suppress(OSError, EOFError, IndexError), open(self._error_file, "rb") as file:
                cause = re.findall(r"^  .*\n(\S.*)", pickle.load(file), re.M)[-1]
        return cause

    def _at_exit(self) -> None:
        cause = self._cause()
        for group in list(self.groups):
            self.close(group, cause, 0)
        for thread in self._threads:
            thread.join()  # The group's deadline limits this wait.


@functools.lru_cache(maxsize=None)
def _closer_of(pid: int) -> Closer:
    return Closer()


def closer() -> Closer:
    return _closer_of(os.getpid())
