"""Reads the hostfiles of Open MPI, MPICH, PBS, LSF and Grid Engine. See docs/cluster.md."""

from __future__ import annotations

import collections
import os
import re

from chorale._common.errors import Failure
from chorale._common.text import decode

MOST_MIB = 4
MOST_BYTES = MOST_MIB << 20
MOST_HOSTS = 1 << 16
MOST_QUOTED_OF_LINE = 40  # characters in a message
MOST_QUOTED_OF_KEY = 20
# A scheduler names its job's hostfile in one of these.
VARIABLES = ("PBS_NODEFILE", "LSB_DJOB_HOSTFILE", "PE_HOSTFILE")
SLOT_KEYS = ("slots", "cpu", "count", "np")
IGNORED_KEY = re.compile(
    r"max[-_](slots|cpu|count)|(slots|cpu|count)[-_]max"
    r"|user([-_]?name)?|port|ifhn|iface|binding|boards|sockets|cores"
)
LINE = re.compile(
    r"""
    (?P<host> \w (?: [\w.@-] | \[[0-9,-]+\] )* )    # a name, which may hold ranges in brackets
    (?:
        (?: \s*:\s* | \s+ ) (?P<slots> [0-9]+ )     # its slots, after a colon or a space
        (?: \s+ \S+@\S+ (?: \s+ [^\s=]+ )? )?       # Grid Engine's queue and processors
    )?
    (?P<settings> (?: \s+ [\w-]+=\S+ )* )           # words of the form key=value
    """,
    re.VERBOSE,
)
RANGE = re.compile("(?P<first>[0-9]{1,9})(?:-(?P<last>[0-9]{1,9}))?")
SLOT_COUNT = re.compile("[1-9][0-9]{0,4}")
CURE_FOR_LINE = "write `node1`, `node1 slots=4`, `node1:4` or `node[1-3] 4`"
CURE_FOR_FILE = "--hostfile needs a file with one host per line"


def of_scheduler() -> str | None:
    """Return the path of the current job's hostfile, if a scheduler has written one."""
    for variable in VARIABLES:
        if os.environ.get(variable):
            return os.environ[variable]
    return None


def read(path: str) -> dict[str, int]:
    """Return {host: slots}. Raises Failure.

    The slots of a repeated host add up, because PBS writes one line per slot.
    """
    slots: collections.Counter[str] = collections.Counter()
    for number, raw_line in enumerate(_read_text(path).splitlines(), 1):
        line = _normalize(raw_line)
        if not line:
            continue
        try:
            slots.update(_parse_line(line))
        except ValueError as error:
            quoted = line[:MOST_QUOTED_OF_LINE]
            raise Failure(f"{path}: line {number}: {quoted!r} {error}") from None
        if len(slots) > MOST_HOSTS:
            cure = "list only the hosts of this sweep"
            raise Failure(f"{path}: more than {MOST_HOSTS} hosts: {cure}")
    if not slots:
        raise Failure(f"{path}: no hosts: write one host per line")
    return dict(slots)


def _read_text(path: str) -> str:
    """Return the text of a file. Raises Failure."""
    try:
        with open(path, "rb") as file:
            data = file.read(MOST_BYTES + 1)
    except OSError as error:
        raise Failure(f"{path}: {error.strerror}: {CURE_FOR_FILE}") from None
    if len(data) > MOST_BYTES:
        raise Failure(f"{path}: larger than {MOST_MIB} MiB: {CURE_FOR_FILE}")
    return decode(data, errors="replace")  # No host has such a character, but a comment may.


def _normalize(line: str) -> str:
    """Remove a line's comment, its repeated spaces, and the spaces around each `=`."""
    words = line.partition("#")[0].split()
    return re.sub(" ?= ?", "=", " ".join(words))


def _parse_line(line: str) -> dict[str, int]:
    """Return {host: slots} for one line. Raises ValueError."""
    match = LINE.fullmatch(line)
    if not match:
        raise ValueError(f"is not a host: {CURE_FOR_LINE}")
    counts = {match["slots"]} if match["slots"] else set()
    for setting in match["settings"].lower().split():
        key, _, value = setting.partition("=")
        if key in SLOT_KEYS:
            counts.add(value)
        elif not IGNORED_KEY.fullmatch(key):
            raise ValueError(f"has the unknown key {key[:MOST_QUOTED_OF_KEY]!r}: {CURE_FOR_LINE}")
    if len(counts) > 1 or not all(SLOT_COUNT.fullmatch(count) for count in counts):
        raise ValueError(f"needs one number of slots, from 1 to 99999: {CURE_FOR_LINE}")
    slots = int(counts.pop()) if counts else 1
    return dict.fromkeys(_expand_hosts(match["host"]), slots)


def _expand_hosts(pattern: str) -> list[str]:
    """Return the hosts of a pattern such as `node[08-10,15]`. Raises ValueError."""
    names = [""]
    for place, part in enumerate(re.split(r"[][]", pattern)):
        is_in_brackets = place % 2 == 1
        if is_in_brackets:
            endings = _expand_ranges(part, most=MOST_HOSTS // len(names))
        else:
            endings = [part]
        names = [name + ending for name in names for ending in endings]
    return names


def _expand_ranges(text: str, most: int) -> list[str]:
    """Return the numbers of a list such as `08-10,15`, with their zeros. Raises ValueError."""
    numbers: list[str] = []
    for item in text.split(","):
        ends = RANGE.fullmatch(item)
        if not ends:
            raise ValueError(f"has a wrong range: {CURE_FOR_LINE}")
        span = range(int(ends["first"]), int(ends["last"] or ends["first"]) + 1)
        if not span:
            raise ValueError(f"has a wrong range: {CURE_FOR_LINE}")
        if len(numbers) + len(span) > most:
            raise ValueError(f"names more than {MOST_HOSTS} hosts: correct its range")
        width = len(ends["first"])
        numbers += [str(number).zfill(width) for number in span]
    return numbers
