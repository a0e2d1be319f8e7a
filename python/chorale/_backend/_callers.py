"""Finds out which part of torch makes a call, because torch passes a backend no argument for that.

The functions take the frame of the Python caller. It is None if C++ calls from a thread of its own.
"""

from types import FrameType
from typing import Optional

import torch.distributed as dist

C10D = dist.distributed_c10d.__name__
_C10D_AND_ITS_DECORATORS = (
    C10D,
    "torch.distributed.c10d_logger",
    "torch.distributed.c10d_error_logger",
)
# The training wraps the methods of ProcessGroup by a function of this module.
_WATCHER = "chorale._training.patches._collectives"
# The allreduces of floats that these modules make carry gradients.
_SENDERS_OF_GRADIENTS = (
    "torch.nn.parallel.distributed",  # under join() and static_graph
    "torch.distributed.algorithms.ddp_comm_hooks.default_hooks",
    "torch.distributed.fsdp._runtime_utils",
    "torch.distributed.fsdp._fully_shard._fsdp_collectives",
    "torch.distributed._composable.fsdp._fsdp_collectives",
)
_ADAPTERS = tuple(
    f"{__package__}.{name}" for name in ("_calls", "_process_group", "_torch_backend")
)


def is_in(frame: Optional[FrameType], *modules: str) -> bool:
    return frame is not None and frame.f_globals.get("__name__") in modules


def caller_of(method: FrameType) -> Optional[FrameType]:
    """Return the frame that has called a method of a group, apart from chorale's own wrappers."""
    caller = method.f_back
    while caller is not None and is_in(caller, _WATCHER):
        caller = caller.f_back
    return caller


def is_reducer(caller: Optional[FrameType]) -> bool:
    """True for DDP's reducer. It is C++ code within backward(), or in autograd's device threads."""
    return caller is None or is_in(caller, "torch.autograd", "torch.autograd.graph")


def sends_gradients(frame: Optional[FrameType]) -> bool:
    """True if DDP or FSDP makes this call outside the reducer's own hooks."""
    while frame and is_in(frame, _WATCHER, *_ADAPTERS, *_C10D_AND_ITS_DECORATORS):
        frame = frame.f_back
    return is_in(frame, *_SENDERS_OF_GRADIENTS)


def is_direct(caller: Optional[FrameType]) -> bool:
    """True if the call does not pass through C++. Such a caller may never wait for its work."""
    if is_in(caller, C10D):
        return True
    # DDP's join() calls the group from this method.
    return caller is not None and caller.f_code.co_name == "_match_unused_params_allreduce"


def is_join(caller: Optional[FrameType]) -> bool:
    """True for the allreduce by which DDP's join() learns that this worker is still training."""
    while caller and is_in(caller, *_C10D_AND_ITS_DECORATORS):
        caller = caller.f_back
    return caller is not None and caller.f_code.co_name == "notify_join_context"
