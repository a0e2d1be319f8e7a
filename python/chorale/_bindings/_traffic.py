"""Asks the library what a group has sent, and how it runs an allreduce.

No function communicates or waits for a running collective, and any thread may call them.
"""

from __future__ import annotations

import ctypes
import functools
from ctypes import POINTER, c_char_p, c_int, c_size_t, c_uint64, c_void_p
from typing import NamedTuple

import chorale

from .._common import spec as specs
from . import _library

_NAME_BYTES = 8192  # The name of a schedule can hold the paths of its files.
_LONG = 1 << 20  # Every format compresses a vector with so many elements.


class Traffic(NamedTuple):
    """One worker's totals over the completed collectives of a group. See chorale_traffic."""

    bytes_sent: int = 0  # the payload, after compression
    infinite: int = 0  # finite values that the wire format made infinite
    nan: int = 0  # values that were decoded as NaN
    flushed: int = 0  # values that were not zero and were decoded as zero


class Resolved(NamedTuple):
    """How an allreduce runs, in canonical spellings."""

    schedule: str  # the algorithm, or the one that `auto` chooses
    wire: str  # the wire format, or the elements' own type if they travel as they are


class _Traffic(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("bytes_sent", c_uint64),
        ("infinite", c_uint64),
        ("nan", c_uint64),
        ("flushed", c_uint64),
    ]


@functools.lru_cache(maxsize=None)
def _declared() -> ctypes.CDLL:
    library = _library.load()
    library.chorale_read_traffic.argtypes = [c_void_p, POINTER(_Traffic)]
    call = (c_char_p, c_size_t, c_int, c_int)
    names = (c_char_p, c_char_p, c_size_t)
    library.chorale_resolve_allreduce.argtypes = [c_void_p, *call, *names]
    return library


@chorale._delays_close
def totals(group: chorale.Group) -> Traffic:
    """Return what this worker has sent since the group was opened. The group must be open."""
    read = _Traffic(ctypes.sizeof(_Traffic))
    chorale._check(_declared().chorale_read_traffic(group._handle, read))
    return Traffic(read.bytes_sent, read.infinite, read.nan, read.flushed)


@chorale._delays_close
def resolve(
    group: chorale.Group, spec: str | None, count: int, dtype: int, op: str = "sum"
) -> Resolved:
    """Return how the group runs this allreduce, or raise the Error that the call would raise.

    `dtype` is a type of _library. This plans the schedule, so keep the result.
    """
    schedule = ctypes.create_string_buffer(_NAME_BYTES)
    wire = ctypes.create_string_buffer(_NAME_BYTES)
    call = (chorale._encode(spec), count, dtype, chorale._op(op))
    code = _declared().chorale_resolve_allreduce(group._handle, *call, schedule, wire, _NAME_BYTES)
    chorale._check(code)
    return Resolved(schedule.value.decode(), wire.value.decode())


def format_name(group: chorale.Group) -> str:
    """Return the canonical name of the group's wire format, without its options.

    For a format with pages, this is "f32".
    """
    return resolve(group, "one-shot", 1, _library.F32).wire.partition(":")[0]


def has_pages(group: chorale.Group, wire: str) -> bool:
    """`wire` is the group's format. Only a format with pages leaves a single float as it is."""
    is_lossy = specs.parse(wire)[0] != "f32"
    return is_lossy and group.size > 1 and format_name(group) == "f32"


def stays_within_node(group: chorale.Group, wire: str) -> bool:
    """Return whether the group's format compresses nothing, because all workers share a node."""
    if not has_pages(group, wire):
        return False
    try:
        return resolve(group, "auto", _LONG, _library.F32).wire == "f32"
    except chorale.Error:  # Only a schedule that rounds can be refused for its error.
        return False


def has_error_feedback(group: chorale.Group) -> bool:
    return format_name(group) not in ("f32", "f16", "bf16")
