"""Finds out which files a command has read, and whether they have changed since.

The program and libchorale append each file and folder that they open to the file that
CHORALE_INPUT_LOG names, and so does a script under chorale.simulate. So nothing here has to know
how a name becomes a path, or which further files a platform or a recipe names.

A path such as FOLDER/*.png is a group. It stands for all files of one type in a folder.
"""

from __future__ import annotations

import collections
import functools
import hashlib
import os
import pathlib
import re
import stat
import sys
import tempfile
from typing import Callable, Iterable, TypeVar

from chorale._common.opened_files import is_installed

Result = TypeVar("Result")

MOST_HASHED_BYTES = 16 << 20  # A larger file is recognised by its size and its time.
MOST_SINGLE_FILES = 100  # More files of one type in one folder become a group.
IMAGE_ENDINGS = (".jpg", ".jpeg", ".png", ".webp", ".bmp")
MISSING = "missing"  # the fingerprint of what cannot be read
ABOUT_THE_MACHINE = ("/proc/", "/sys/", "/dev/cpu/")  # These files are no inputs.


def logged(run: Callable[[dict[str, str]], Result]) -> tuple[Result, set[str]]:
    """Call `run` with the variables for a command's environment. Also return what that has read."""
    with tempfile.TemporaryDirectory(prefix="chorale-inputs-") as folder:
        log = pathlib.Path(folder, "log")
        log.touch()
        result = run({"CHORALE_INPUT_LOG": str(log)})
        paths = {os.fsdecode(entry) for entry in log.read_bytes().split(b"\0") if entry}
    return result, {path for path in paths if not path.startswith(ABOUT_THE_MACHINE)}


def _group_of(path: str) -> str:
    return os.path.join(os.path.dirname(path), "*" + os.path.splitext(path)[1])


def is_group(path: str) -> bool:
    """True for a path such as FOLDER/*.png."""
    return path == _group_of(path)


def _files_in(folder: str) -> list[str]:
    try:
        with os.scandir(folder) as entries:
            return sorted(entry.path for entry in entries if entry.is_file())
    except OSError:
        return []


def _members(group: str) -> list[str]:
    return [path for path in _files_in(os.path.dirname(group)) if _group_of(path) == group]


def images_in(paths: Iterable[str]) -> set[str]:
    """Return the groups of images in the folders among the paths. The program logs no image."""
    files = (file for path in paths for file in _files_in(path))
    return {_group_of(file) for file in files if file.lower().endswith(IMAGE_ENDINGS)}


def grouped(paths: set[str]) -> set[str]:
    """Replace the many files of a data set by their groups."""
    sizes = collections.Counter(map(_group_of, paths))
    return {
        _group_of(path) if sizes[_group_of(path)] > MOST_SINGLE_FILES else path for path in paths
    }


def modified_ns(path: str) -> int:
    """Return the latest modification of a file, or of the files of a group or a folder, or 0."""
    files = _members(path) if is_group(path) else [path, *_files_in(path)]
    return max((os.stat(file).st_mtime_ns for file in files if os.path.isfile(file)), default=0)


def imported_files() -> list[str]:
    """Return the files of the user's own modules that this process has imported."""
    paths = [getattr(module, "__file__", None) for module in list(sys.modules.values())]
    return sorted({path for path in paths if path and not is_installed(path)})


def named_files(words: Iterable[str]) -> set[str]:
    """Return the existing files in a command's words: in paths, options or specs.

    This is a guess, for files that a command may read without logging them.
    """
    candidates = []
    for word in words:
        value_of_option = word.partition("=")[2]
        parts_of_spec = re.split(r"[=:,\[\]]", word)
        candidates += [word, value_of_option, *parts_of_spec]
    return set(filter(os.path.isfile, map(os.path.expanduser, candidates)))


def _fingerprint_of_group(group: str) -> str:
    digest = hashlib.sha256()
    for path in _members(group):
        about = os.stat(path)
        digest.update(ascii((os.path.basename(path), about.st_size, about.st_mtime_ns)).encode())
    return digest.hexdigest()


@functools.lru_cache(maxsize=None)
def _hash_of(path: str, _version: tuple[int, ...]) -> str:
    """`_version` keeps the cache from answering for a file that has been touched."""
    if os.path.isdir(path):
        contents = b"\0".join(sorted(os.listdir(os.fsencode(path))))
    else:
        contents = pathlib.Path(path).read_bytes()
    return hashlib.sha256(contents).hexdigest()


def fingerprint(path: str) -> str:
    """Return a text that changes with a file's contents, or with the names in a folder.

    That of a group changes with the names, sizes and times of its files.
    """
    try:
        if is_group(path):
            return _fingerprint_of_group(path)
        about = os.stat(path)
        is_file = stat.S_ISREG(about.st_mode)
        if not is_file and not stat.S_ISDIR(about.st_mode):
            return MISSING  # Reading a pipe would take its data from the next run.
        if is_file and about.st_size > MOST_HASHED_BYTES:
            return f"{about.st_size} bytes at {about.st_mtime_ns}"
        return _hash_of(path, (about.st_ino, about.st_size, about.st_mtime_ns, about.st_ctime_ns))
    except OSError:
        return MISSING
