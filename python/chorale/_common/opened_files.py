"""Logs the user's modules and data files that a Python process reads, as base/file.h does for C."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import site
import sys
import sysconfig
from typing import Any

from .._places import PACKAGE

VARIABLE = "CHORALE_INPUT_LOG"


@functools.lru_cache(maxsize=None)
def _installed_folders() -> tuple[str, ...]:
    folders = [sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages()]
    folders.append(str(PACKAGE))
    return tuple(os.path.join(os.path.realpath(folder), "") for folder in folders)


def is_installed(path: str) -> bool:
    """True for a file of Python, of chorale or of an installed package."""
    return os.path.realpath(path).startswith(_installed_folders())


def _source_of(path: str) -> str:
    """An import opens only the compiled file, if that is up to date."""
    with contextlib.suppress(ValueError):
        if path.endswith(".pyc"):
            return importlib.util.source_from_cache(path)
    return path


class _Log:
    """Appends each path once. A file that this process has written first is no input."""

    def __init__(self, log_path: str) -> None:
        self._descriptor = os.open(log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
        self._seen: set[str] = set()

    def on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            path, _, flags = arguments
            self._add(path, is_read=flags & os.O_ACCMODE == os.O_RDONLY)
        elif event == "import":  # Only an extension module has a path here.
            self._add(arguments[1], is_read=True)

    def _add(self, opened: object, is_read: bool) -> None:
        if not isinstance(opened, (str, bytes, os.PathLike)):
            return
        path = _source_of(os.path.abspath(os.fsdecode(opened)))
        if path in self._seen:
            return
        self._seen.add(path)
        if is_read and os.path.isfile(path) and not is_installed(path):
            os.write(self._descriptor, os.fsencode(path) + b"\0")


def log_if_asked() -> None:
    """From now on, append what this process and its forks read to the file that VARIABLE names."""
    if os.environ.get(VARIABLE):
        _installed_folders()  # This imports modules, which the hook must not do.
        sys.addaudithook(_Log(os.environ[VARIABLE]).on_event)
