"""Lets the library reduce CUDA tensors on their GPU, behind the work in torch's current stream."""

from __future__ import annotations

import contextlib
import weakref
from typing import Iterator

import torch
from torch import Tensor

import chorale

from .._bindings import _library
from .._common import spec
from ._memory import Host, is_plain, print_once

# A shorter tensor is usually a metric that the script reads at once. It may be on another kind of
# device on each worker.
_LEAST_ELEMENTS = 1 << 13
_FORMATS_ON_GPU = ("f32", "bf16", "quantized", "mxfp4")

# The GPU of each group that has been asked for one, or None if the library cannot use it.
_gpus: weakref.WeakKeyDictionary[chorale.Group, torch.device | None] = weakref.WeakKeyDictionary()


def is_on_gpu(tensor: Tensor) -> bool:
    return tensor.is_cuda


@contextlib.contextmanager
def _stream_of(gpu: torch.device) -> Iterator[int]:
    """The library makes its GPU the current one, and the end of the block undoes that."""
    with torch.cuda.device(gpu):
        yield torch.cuda.current_stream(gpu).cuda_stream


@chorale._delays_close
def _open(group: chorale.Group, gpu: torch.device) -> torch.device | None:
    try:
        with _stream_of(gpu):
            chorale._check(_library.load().chorale_use_gpu(group._handle, gpu.index or 0))
    except chorale.Error as error:
        if error.status != "refused":
            raise
        if group.rank == 0:
            print_once(f"CUDA tensors pass through host memory: {error}")
        return None
    return gpu


def can_reduce(group: chorale.Group, wire: str | None, tensor: Tensor) -> bool:
    """Return whether allreduce() takes the tensor. All workers must ask in the same calls.

    `wire` is the group's format. Only the host has error feedback, and counts overflows of f16.
    """
    if not is_on_gpu(tensor) or tensor.numel() < _LEAST_ELEMENTS:
        return False
    name = spec.parse(wire or "f32")[0]
    if name not in _FORMATS_ON_GPU or (name != "f32" and tensor.dtype == torch.float16):
        return False
    if group not in _gpus:
        _gpus[group] = _open(group, tensor.device)
    return _gpus[group] is not None


@contextlib.contextmanager
def allreduce(group: chorale.Group, tensor: Tensor) -> Iterator[tuple[Host, int]]:
    """Give the buffer and the stream for a call of chorale_allreduce_on_gpu() within the block.

    A view with gaps, or a tensor of another GPU, is copied to pinned memory.
    """
    gpu = _gpus[group]
    assert gpu is not None
    buffer = Host([tensor], in_place=is_plain(tensor) and tensor.device == gpu).load()
    with _stream_of(gpu) as stream:
        yield buffer, stream
