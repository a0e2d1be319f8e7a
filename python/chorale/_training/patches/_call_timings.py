"""Describes a collective of the script as the call that the simulator times in its place.

The simulator has no schedule for some, and times the nearest one: reduce as a broadcast, send as a
broadcast to one worker, gather and all-to-all as an allgather, and scatter as a reduce-scatter.

As in chorale.h, the length of a call is in bytes for a broadcast or an allgather, and in elements
for any other. For an allgather or a reduce-scatter, it is the length of one worker's block.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from torch import Tensor

from ..._bindings import _library
from ..context._ranks import Ranks, spacing
from ..context._record import ALLGATHER, ALLREDUCE, BROADCAST, MIX, REDUCE_SCATTER, Call

_I32_BYTES = 4  # Every reduction of torch's is timed as one of int32.
_ELEMENT_BYTES = {_library.F16: 2, _library.BF16: 2, _library.F64: 8, _library.I64: 8}
_IGNORED_DTYPE = 0  # A call whose length is in bytes has no type.

# The methods of torch's ProcessGroup take their outputs first, and their inputs second. One that
# works in place has only outputs.
_OUTPUTS = 0
_INPUTS = 1


class _Timing(NamedTuple):
    """How the simulator times one method of torch's ProcessGroup."""

    collective: int
    sized_by: int | None  # _OUTPUTS or _INPUTS; None for a call without data
    has_all_blocks: bool = False  # That argument has a block for each worker.


_AS_ALLREDUCE = _Timing(ALLREDUCE, sized_by=_OUTPUTS)
_AS_BARRIER = _Timing(ALLREDUCE, sized_by=None)
_AS_BROADCAST = _Timing(BROADCAST, sized_by=_OUTPUTS)
_AS_ALLGATHER = _Timing(ALLGATHER, sized_by=_INPUTS)
_AS_ALL_TO_ALL = _Timing(ALLGATHER, sized_by=_INPUTS, has_all_blocks=True)
_AS_REDUCE_SCATTER = _Timing(REDUCE_SCATTER, sized_by=_OUTPUTS)

# A value decides only the simulated time. The keys are also the methods that _collectives.py
# watches, on real workers too, so a method that is missing here goes unnoticed.
# No version of torch has all of them.
TORCH_METHODS = {
    "allreduce": _AS_ALLREDUCE,
    "allreduce_coalesced": _AS_ALLREDUCE,
    "barrier": _AS_BARRIER,
    "broadcast": _AS_BROADCAST,
    "reduce": _AS_BROADCAST,
    "send": _AS_BROADCAST,
    "allgather": _AS_ALLGATHER,
    "allgather_coalesced": _AS_ALLGATHER,
    "allgather_into_tensor_coalesced": _AS_ALLGATHER,
    "_allgather_base": _AS_ALLGATHER,
    "all_gather_single": _AS_ALLGATHER,
    "all_gather_single_coalesced": _AS_ALLGATHER,
    "gather": _AS_ALLGATHER,
    "gather_single": _AS_ALLGATHER,
    "alltoall": _AS_ALL_TO_ALL,
    "alltoall_base": _AS_ALL_TO_ALL,
    "all_to_all_single": _AS_ALL_TO_ALL,
    "reduce_scatter": _AS_REDUCE_SCATTER,
    "reduce_scatter_tensor_coalesced": _AS_REDUCE_SCATTER,
    "_reduce_scatter_base": _AS_REDUCE_SCATTER,
    "reduce_scatter_single": _AS_REDUCE_SCATTER,
    "reduce_scatter_single_coalesced": _AS_REDUCE_SCATTER,
    "scatter": _AS_REDUCE_SCATTER,
}


# ---- torch's collectives ----


def _bytes_in(value: Any) -> int:
    if isinstance(value, Tensor):
        return value.numel() * value.element_size()
    if isinstance(value, (list, tuple)):
        return sum(_bytes_in(part) for part in value)
    return 0


def _data_bytes(position: int, arguments: tuple, named: dict[str, Any]) -> int:
    """Return the size of the _OUTPUTS or the _INPUTS."""
    if position < len(arguments):
        return _bytes_in(arguments[position])
    # The keywords vary with the method and with torch's version, but those of the inputs, and no
    # others, begin with "input".
    inputs = [value for key, value in named.items() if key.startswith("input")]
    others = [value for key, value in named.items() if not key.startswith("input")]
    return _bytes_in(inputs if position == _INPUTS else others)


def _length(timing: _Timing, workers: int, arguments: tuple, named: dict[str, Any]) -> int:
    if timing.sized_by is None:
        return 1
    size_bytes = _data_bytes(timing.sized_by, arguments, named)
    if timing.has_all_blocks:
        size_bytes //= workers
    if timing.collective in (BROADCAST, ALLGATHER):
        return size_bytes
    elements = (size_bytes + _I32_BYTES - 1) // _I32_BYTES
    return elements


def input_bytes(name: str, arguments: tuple, named: dict[str, Any]) -> int:
    """Return the size of what this worker passes to one of TORCH_METHODS."""
    timing = TORCH_METHODS[name]
    if timing.sized_by is None:
        return 0
    position = _INPUTS if timing is _AS_REDUCE_SCATTER else timing.sized_by
    return _data_bytes(position, arguments, named)


def of_torch(name: str, group: Any, ranks: Ranks, arguments: tuple, named: dict[str, Any]) -> Call:
    """Describe group.NAME(...) for one of TORCH_METHODS. `ranks` are the group's global ranks."""
    timing = TORCH_METHODS[name]
    length = _length(timing, len(ranks), arguments, named)
    if name == "send":  # Its parameters are tensors, dstRank and tag.
        receiver = arguments[1] if len(arguments) > 1 else named.get("dstRank")
        if receiver is not None:  # Otherwise torch will refuse the call.
            ranks = (ranks[group.rank()], ranks[receiver])
    return Call(
        collective=timing.collective,
        spec=None,
        dtype=_library.I32,
        length=length,
        workers=len(ranks),
        spacing=max(1, spacing(ranks)),
        is_scripts_allreduce=timing is _AS_ALLREDUCE,
    )


# ---- the collectives of a chorale.Group ----


def _decoded(spec: bytes | None) -> str | None:
    return spec.decode() if spec else None


def library_input_bytes(name: str, call: Call) -> int:
    """Like input_bytes(), for a result of of_library()."""
    if name == "barrier":
        return 0
    if call.collective in (BROADCAST, ALLGATHER):
        return call.length
    blocks = call.workers if call.collective == REDUCE_SCATTER else 1
    return blocks * call.length * _ELEMENT_BYTES.get(call.dtype, _I32_BYTES)


def of_library(name: str, workers: int, arguments: tuple) -> Call:
    """Describe chorale_NAME(group, *arguments, work). chorale.h declares these functions."""
    if name.startswith("allreduce") or name == "reduce_scatter":
        spec, _input, _output, count, dtype, *_ = arguments
        collective = REDUCE_SCATTER if name == "reduce_scatter" else ALLREDUCE
        return Call(collective, _decoded(spec), dtype, count, workers)
    if name == "broadcast":
        spec, _data, size_bytes, _root = arguments
        return Call(BROADCAST, _decoded(spec), _IGNORED_DTYPE, size_bytes, workers)
    if name == "allgather":
        spec, _input, _output, size_bytes = arguments
        return Call(ALLGATHER, _decoded(spec), _IGNORED_DTYPE, size_bytes, workers)
    if name == "mix":
        graph, step, _input, _output, count, dtype = arguments
        return Call(MIX, _decoded(graph), dtype, count, workers, turn=step)
    # Any other call is timed as a barrier.
    return Call(ALLREDUCE, None, _library.I32, length=1, workers=workers)
