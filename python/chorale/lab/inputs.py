"""Finds out which files a command has read, and whether they have changed since.

The program and libchorale append each file and folder that they open to the file that
CHORALE_INPUT_LOG names. So nothing here has to know how a name becomes a path, or which further
files a platform or a recipe names.
"""

from __future__ import annotations

import functools
import hashlib
import os
import pathlib
import re
import stat
import tempfile
from typing import Callable, Iterable, TypeVar

Result = TypeVar("Result")

MOST_HASHED_BYTES = 16 << 20  # A larger file is recognised by its size and its time.
MISSING = "missing"  # the fingerprint of what cannot be read
ABOUT_THE_MACHINE = ("/proc/", "/sys/", "/dev/cpu/")  # These files are no inputs.


def logged(run: Callable[[dict[str, str]], Result]) -> tuple[Result, set[str]]:
    """Call `run` with the variables for a command's environment. Also return what that has read.

    A program of release 0.4.0 or earlier logs nothing.
    """
    with tempfile.TemporaryDirectory(prefix="chorale-inputs-") as folder:
        log = pathlib.Path(folder, "log")
        log.touch()
        result = run({"CHORALE_INPUT_LOG": str(log)})
        paths = {os.fsdecode(entry) for entry in log.read_bytes().split(b"\0") if entry}
    return result, {path for path in paths if not path.startswith(ABOUT_THE_MACHINE)}


def named_files(words: Iterable[str]) -> set[str]:
    """Return the existing files in a command's words, which may be paths, options or specs.

    This is a guess, for commands that do not log what they read, such as a user's script.
    """
    candidates = []
    for word in words:
        value_of_option = word.partition("=")[2]
        parts_of_spec = re.split(r"[=:,\[\]]", word)
        candidates += [word, value_of_option, *parts_of_spec]
    return set(filter(os.path.isfile, map(os.path.expanduser, candidates)))


@functools.lru_cache(maxsize=None)
def _hash_of(path: str, _version: tuple[int, ...]) -> str:
    """`_version` keeps the cache from answering for a file that has been touched."""
    if os.path.isdir(path):
        contents = b"\0".join(sorted(os.listdir(os.fsencode(path))))
    else:
        contents = pathlib.Path(path).read_bytes()
    return hashlib.sha256(contents).hexdigest()


def fingerprint(path: str) -> str:
    """Return a text that changes with a file's contents, or with the names in a folder."""
    try:
        about = os.stat(path)
        is_file = stat.S_ISREG(about.st_mode)
        if not is_file and not stat.S_ISDIR(about.st_mode):
            return MISSING  # Reading a pipe would take its data from the next run.
        if is_file and about.st_size > MOST_HASHED_BYTES:
            return f"{about.st_size} bytes at {about.st_mtime_ns}"
        return _hash_of(path, (about.st_ino, about.st_size, about.st_mtime_ns, about.st_ctime_ns))
    except OSError:
        return MISSING
