"""Reads the hostfiles of Open MPI, MPICH, PBS, LSF and Grid Engine. See docs/cluster.md."""

from __future__ import annotations

import collections
import re

from chorale._common.errors import Failure

MOST_BYTES = 1 << 22
MOST_HOSTS = 1 << 16
VARIABLES = (
    "PBS_NODEFILE",
    "LSB_DJOB_HOSTFILE",
    "PE_HOSTFILE",
)  # A scheduler names its job's hostfile in one of these.
COUNT_KEYS = ("slots", "cpu", "count", "np")
OTHER_KEYS = re.compile(
    r"max[-_](slots|cpu|count)|(slots|cpu|count)[-_]max|user([-_]?name)?|port|ifhn|iface|binding|boards|sockets|cores"
)
# A host, its count after a colon or a space, Grid Engine's queue and processors, and words of the form key=value.
LINE = re.compile(
    r"(?P<host>\w(?:[\w.@-]|\[[0-9,-]+\])*)(?:(?:\s*:\s*|\s+)(?P<count>[0-9]+)(?:\s+\S+@\S+(?:\s+[^\s=]+)?)?)?"
    r"(?P<named>(?:\s+[\w-]+=\S+)*)"
)
FORMS = "write `node1`, `node1 slots=4`, `node1:4` or `node[1-3] 4`"


def expand(host: str) -> list[str]:
    """Return the hosts of a pattern such as `node[08-10,15]`. Raises ValueError."""
    names = [""]
    for place, part in enumerate(re.split(r"[][]", host)):
        endings = [] if place % 2 else [part]
        for span in part.split(",") if place % 2 else ():
            ends = re.fullmatch("([0-9]{1,9})(?:-([0-9]{1,9}))?", span)
            if not ends or not (numbers := range(int(ends[1]), int(ends[2] or ends[1]) + 1)):
                raise ValueError(f"has a wrong range: {FORMS}")
            if (len(endings) + len(numbers)) * len(names) > MOST_HOSTS:
                raise ValueError(f"names more than {MOST_HOSTS} hosts: correct its range")
            endings += [str(number).zfill(len(ends[1])) for number in numbers]
        names = [name + ending for name in names for ending in endings]
    return names


def parse(line: str) -> tuple[list[str], int]:
    """Return the hosts of a line, and the slots of each. Raises ValueError."""
    match = LINE.fullmatch(line)
    if not match:
        raise ValueError(f"is not a host: {FORMS}")
    counts = [match["count"]] if match["count"] else []
    for key, _, value in (word.lower().partition("=") for word in match["named"].split()):
        if key in COUNT_KEYS:
            counts.append(value)
        elif not OTHER_KEYS.fullmatch(key):
            raise ValueError(f"has the unknown key {key[:20]!r}: {FORMS}")
    if len(set(counts)) > 1 or not all(re.fullmatch("[1-9][0-9]{0,4}", count) for count in counts):
        raise ValueError(f"needs one number of slots, from 1 to 99999: {FORMS}")
    return expand(match["host"]), int(counts[0]) if counts else 1


def read(path: str) -> dict[str, int]:
    """Return {host: slots}. The slots of a repeated host add up, because PBS writes one line per slot. Raises Failure."""
    try:
        with open(path, "rb") as file:
            data = file.read(MOST_BYTES + 1)
    except OSError as error:
        raise Failure(
            f"{path}: {error.strerror}: --hostfile needs a file with one host per line"
        ) from None
    if len(data) > MOST_BYTES:
        raise Failure(
            f"{path}: larger than {MOST_BYTES >> 20} MiB: --hostfile needs a file with one host per line"
        )
    text = data.decode(
        "utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", errors="replace"
    )
    slots: collections.Counter[str] = collections.Counter()
    for number, line in enumerate(text.splitlines(), 1):
        if line := re.sub(" ?= ?", "=", " ".join(line.partition("#")[0].split())):
            try:
                hosts, count = parse(line)
            except ValueError as error:
                raise Failure(f"{path}: line {number}: {line[:40]!r} {error}") from None
            slots.update(dict.fromkeys(hosts, count))
            if len(slots) > MOST_HOSTS:
                raise Failure(
                    f"{path}: more than {MOST_HOSTS} hosts: list only the hosts of this sweep"
                )
    if not slots:
        raise Failure(f"{path}: no hosts: write one host per line")
    return dict(slots)
