"""The library's collectives on numbers and on tensors in host memory.

The training uses them to keep its workers in step. They take no simulated time, unless the caller
reports them to the record.
"""

from __future__ import annotations

import array
import ctypes
import zlib
from typing import Any, Sequence

from torch import Tensor

import chorale

from ..._backend._memory import Host
from ..._bindings import _library

_AVERAGED_AT_ONCE = 1 << 23  # elements
_NEVER_SPLIT = 1 << 18  # elements


def memory(tensor: Tensor) -> memoryview:
    """Return the bytes of a contiguous tensor on the CPU. The caller keeps the tensor alive."""
    size = tensor.numel() * tensor.element_size()
    return memoryview((ctypes.c_char * size).from_address(tensor.data_ptr()))


def gather(group: chorale.Group, *numbers: int) -> list[Sequence[int]]:
    """Return, for each of the numbers, its values on all workers. Each must fit into an int64."""
    count = len(numbers)
    own = array.array("q", numbers)
    values = group.allgather(own, array.array("q", [0] * count * group.size))
    return [values[index::count] for index in range(count)]


def gather_one(group: chorale.Group, number: int) -> Sequence[int]:
    """Return the number's values on all workers."""
    return gather(group, number)[0]


def differ(values: Sequence[int]) -> bool:
    """Return whether any two of the gathered values differ."""
    return len(set(values)) > 1


def all_differ(values: Sequence[int]) -> bool:
    """Return whether no two of the gathered values are equal."""
    return len(set(values)) == len(values)


def _differ_among(group: chorale.Group, numbers: Sequence[int]) -> list[bool]:
    own = array.array("q", (signed for each in numbers for signed in (-each, each)))
    extremes = group.allreduce(own, op="max")
    return [-negated != most for negated, most in zip(extremes[::2], extremes[1::2])]


def differences(group: chorale.Group, layout: int, numbers: array.array) -> list[bool] | None:
    """Return for each number whether the workers differ, or None if their `layout` does."""
    shape_and_content = [len(numbers), layout, zlib.crc32(numbers)]
    lengths_differ, layouts_differ, contents_differ = _differ_among(group, shape_and_content)
    if lengths_differ or layouts_differ:
        return None
    if not contents_differ:
        return [False] * len(numbers)
    return _differ_among(group, numbers)


def broadcast(group: chorale.Group, tensor: Tensor) -> None:
    """Give all workers the tensor of the group's rank 0. It may have any device and strides."""
    host = tensor.detach().cpu().contiguous()
    if host.data_ptr() == tensor.data_ptr():
        group.broadcast(memory(host))
        return
    before = bytes(memory(host))
    after = bytes(group.broadcast(memory(host)))
    # An expanded constant cannot be written, so only a changed tensor is copied back.
    if after != before:
        tensor.data.copy_(host)


def exact_mean(group: chorale.Group, flat: Tensor, is_alive: bool = True) -> None:
    """Replace a flat tensor by its mean over the living workers, which is rounded only once."""
    living = sum(gather_one(group, is_alive))
    half = (len(flat) + 1) // 2  # In float64, it needs no more memory than the whole in float32.
    for piece in flat.split(min(_AVERAGED_AT_ONCE, max(_NEVER_SPLIT, half))):
        exact = piece.double() if is_alive else piece.double().zero_()
        piece.copy_(allreduce(group, "ring", exact, _library.F64, "sum").div_(living))
        del exact


def allreduce(
    group: chorale.Group,
    spec: str,
    host: Tensor,
    dtype: int,
    op: str,
    wait: bool = True,
    residual: Tensor | None = None,
    seed: int = 0,
) -> Any:
    """Reduce a contiguous tensor in place. Return it, or without `wait` the running call.

    The group's wire format applies to sums and means of floats, except float64. A format with error
    feedback needs a `residual`, as in chorale_allreduce_with_residual().
    """
    address = host.data_ptr()
    # Group.allreduce() takes the type from a Python buffer, and those have no bfloat16. So these
    # are the arguments of chorale_allreduce() in chorale.h, between the group and the work.
    arguments = (spec.encode(), address, address, host.numel(), dtype, _library.OPS[op])
    if residual is None:
        return group._call("allreduce", arguments, lambda: host, wait)
    feedback = (Host([residual]), seed)  # The call keeps its arguments alive.
    return group._call("allreduce_with_residual", arguments + feedback, lambda: host, wait)
