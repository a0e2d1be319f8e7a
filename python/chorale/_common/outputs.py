"""The rule for which files the Python tools may replace or delete. base/output.h has it for C.

A tool replaces only its own output that it can recompute cheaply, such as a figure. It never
replaces a user's file or a measurement. Such an output is known by its checksum, so an edited one
is the user's. A figure or a page carries its checksum, and the folder's LEDGER has all others.

Before the work, a tool refuses a place that is not its own: check_file() and check_folder().
In its own place, it renames whatever is in the way: write(), write_measured() and make_room().
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import os
import re
import secrets
import struct
import sys
import threading
import zlib
from pathlib import Path
from typing import Iterable, Union

from .errors import WRONG_USAGE, Failure

Place = Union[str, "os.PathLike[str]"]

LEDGER = ".chorale-outputs.json"  # maps the name of each file of write() to its SHA-256

# A stamp is this text and the SHA-256 of all bytes before it. Only the format's ending follows.
_STAMP = b"chorale output "
_CHECKSUM_DIGITS = 64
_PNG_END = b"\0\0\0\0IEND\xaeB`\x82"
_PDF_END = b"startxref"
_AFTER_STAMP = re.compile(rb"(?s) -->\n|\nstartxref\s+\d+\s+%%EOF\s*|.{4}" + re.escape(_PNG_END))

_ledger_lock = threading.Lock()

# ---- whose file it is ----


def _holds_data(path: Path) -> bool:
    """An empty file, a device and a pipe hold nothing to lose."""
    if path.is_dir():
        return True
    return path.is_file() and path.stat().st_size > 0


def _ledger_of(folder: Path) -> dict[str, str]:
    """Without a readable ledger, no file counts as an output, so none is lost."""
    try:
        ledger = json.loads((folder / LEDGER).read_bytes())
    except (OSError, ValueError):
        return {}
    return ledger if isinstance(ledger, dict) else {}


def _checksum(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _with_stamp(start: bytes) -> bytes:
    return start + _STAMP + _checksum(start).encode()


def _stamped_png(data: bytes) -> bytes:
    """Add a text chunk, which has a length, a type, a keyword, a text and a CRC."""
    keyword = b"Comment\0"
    length = len(keyword) + len(_STAMP) + _CHECKSUM_DIGITS
    before_type = data[: -len(_PNG_END)] + struct.pack(">I", length)
    before_crc = _with_stamp(before_type + b"tEXt" + keyword)
    return before_crc + struct.pack(">I", zlib.crc32(before_crc[len(before_type) :])) + _PNG_END


def stamped(data: bytes) -> bytes:
    """Return a PNG, PDF, SVG or HTML file with its checksum in a comment."""
    if data.endswith(_PNG_END):
        return _stamped_png(data)
    if data.startswith(b"%PDF"):
        start, _, offset = data.rpartition(_PDF_END)
        return _with_stamp(start + b"% ") + b"\n" + _PDF_END + offset
    return _with_stamp(data + b"<!-- ") + b" -->\n"


def _is_stamped(data: bytes) -> bool:
    start, _, rest = data.rpartition(_STAMP)
    has_checksum = rest[:_CHECKSUM_DIGITS] == _checksum(start).encode()
    return has_checksum and _AFTER_STAMP.fullmatch(rest[_CHECKSUM_DIGITS:]) is not None


def _must_be_kept(path: Path) -> bool:
    if not _holds_data(path):
        return False
    try:
        data = path.read_bytes()
    except OSError:  # It is a folder, or another user's file.
        return True
    is_in_ledger = _ledger_of(path.parent).get(path.name) == _checksum(data)
    return not is_in_ledger and not _is_stamped(data)


def _holds(path: Path, data: bytes) -> bool:
    return path.is_file() and path.read_bytes() == data


# ---- before the work ----


def check_file(path: Place, option: str) -> None:
    """Raise Failure if writing to the path that `option` names would lose data."""
    if _must_be_kept(Path(path)):
        raise Failure(
            f"{path} exists, and its contents would be lost: use another {option}, or remove it",
            WRONG_USAGE,
        )


def check_folder(folder: Place, names: Iterable[str], tool: str) -> None:
    """Raise Failure if a folder that `tool` has not used yet has one of the names that it needs."""
    taken = [name for name in names if _holds_data(Path(folder, name))]
    if taken:
        raise Failure(
            f"{folder} holds files that are not from {tool} ({', '.join(taken)}): "
            "use another --out",
            WRONG_USAGE,
        )


# ---- writing ----


def replace(path: Place, data: bytes) -> None:
    """Replace a file atomically and durably, whatever it holds.

    Use this only if `data` continues the file's contents, or inside a folder with a unique name.
    """
    folder = os.path.dirname(os.path.abspath(path))
    temporary = os.path.join(folder, f".chorale-{secrets.token_hex(8)}.tmp")
    try:
        with open(temporary, "xb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
    except BaseException:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _rename(path: Path) -> None:
    """Rename a.csv to a.1.csv, or to a.2.csv if that exists, and so on."""
    names = (path.with_suffix(f".{number}{path.suffix}") for number in itertools.count(1))
    free = next(name for name in names if not os.path.lexists(name))
    path.rename(free)
    print(f"chorale: the earlier {path} is now {free.name}", file=sys.stderr, flush=True)


def make_room(path: Place) -> Path:
    """Free a path, and return it. An output there is deleted, and anything else is renamed."""
    path = Path(path)
    if _must_be_kept(path):
        _rename(path)
    path.unlink(missing_ok=True)
    return path


def write_measured(path: Place, content: str | bytes) -> None:
    """Write a result that is costly or cannot be repeated. No later command replaces it."""
    path = Path(path)
    data = content.encode() if isinstance(content, str) else content
    if _must_be_kept(path) and not _holds(path, data):
        _rename(path)
    replace(path, data)


def write(path: Place, content: str | bytes) -> None:
    """Write an output that is cheap to recompute, so that a later command may replace it."""
    path = Path(path)
    data = content.encode() if isinstance(content, str) else content
    with _ledger_lock:
        write_measured(path, data)
        if not _is_stamped(data):
            ledger = {**_ledger_of(path.parent), path.name: _checksum(data)}
            replace(path.parent / LEDGER, (json.dumps(ledger, indent=2) + "\n").encode())
