"""Runs a program of the library on one of torch's process groups, by batch_isend_irecv().

The tensors stay on their device. Products and sums are separate, so the bits are libchorale's.
"""

from __future__ import annotations

import functools
import math
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._bindings import _library, _programs
from ..._bindings._programs import Program, Step
from ..context._background import Job
from ..context._ranks import Ranks
from ._rounding import Rounding

DTYPES = {
    torch.float32: _library.F32,
    torch.float64: _library.F64,
    torch.float16: _library.F16,
    torch.bfloat16: _library.BF16,
}
TORCH_DTYPES = {number: dtype for dtype, number in DTYPES.items()}
_TYPE_NAMES = {
    torch.float32: "f32",
    torch.float64: "f64",
    torch.float16: "f16",
    torch.bfloat16: "bf16",
}

_TAG = 0x63686F  # With gloo, it keeps these messages apart from the script's own.
_WIDEST = torch.float64


def type_name(dtype: torch.dtype) -> str:
    """Name a type as the wire formats do. A type that the library lacks keeps torch's name."""
    return _TYPE_NAMES.get(dtype) or str(dtype).rpartition(".")[2]


def _bytes_of(dtype: torch.dtype) -> int:
    return torch.finfo(dtype).bits // 8


class Workspace:
    """Memory that grows, and that jobs use one after another. A view keeps its old memory alive."""

    def __init__(self, device: torch.device) -> None:
        self._memory = torch.empty(0, dtype=_WIDEST, device=device)

    def view(self, count: int, dtype: torch.dtype) -> Tensor:
        needed = math.ceil(max(1, count) * _bytes_of(dtype) / _bytes_of(_WIDEST))
        if needed > len(self._memory):
            self._memory = self._memory.new_empty(0)  # The old memory is free before the new comes.
            self._memory = self._memory.new_empty(needed)
        return self._memory.view(dtype)[:count]


def sent_bytes(program: Program, dtype: torch.dtype) -> int:
    """Return what this worker sends in a program on a vector of this type."""
    mail_type = TORCH_DTYPES[program.mail_type]
    return sum(
        step.count * _bytes_of(mail_type if step.source.memory == _programs.MAIL else dtype)
        for step in program.steps
        if step.kind == _programs.SEND
    )


def _has_exact_products(factor: float) -> bool:
    """A power of two does not round, so a fused operation gives the same bits."""
    return abs(math.frexp(factor)[0]) == 0.5


def _add(step: Step, target: Tensor, source: Tensor) -> None:
    if step.own != 1:
        target.mul_(step.own)
    if _has_exact_products(step.weight):
        target.add_(source, alpha=step.weight)
    else:
        target.add_(source.to(target.dtype, copy=True).mul_(step.weight))
    if step.divisor != 1:
        # A GPU would multiply by the reciprocal of a plain number.
        target.div_(target.new_full((), step.divisor))


class Runner:
    """Runs programs among `ranks`, which are the members of the process group in their order."""

    def __init__(self, process_group: Any, ranks: Ranks, device: torch.device) -> None:
        self._process_group = process_group
        self._ranks = ranks
        self._scratch = Workspace(device)
        self.mail = Workspace(device)

    def reserve(self, program: Program, dtype: torch.dtype) -> dict[int, Tensor]:
        """Return the memories that the program needs beside a vector of this type."""
        return {
            _programs.SCRATCH: self._scratch.view(program.scratch, dtype),
            _programs.MAIL: self.mail.view(program.mail, TORCH_DTYPES[program.mail_type]),
        }

    def job(self, program: Program, flat: Tensor, rounding: Rounding) -> Job:
        """Return the job that runs the program in place. It allocates only temporary pieces."""
        memories = {_programs.VECTOR: flat, **self.reserve(program, flat.dtype)}
        return functools.partial(self._run, program, memories, rounding)

    def _run(self, program: Program, memories: dict[int, Tensor], rounding: Rounding) -> None:
        def at(place: _programs.Place, count: int) -> Tensor:
            return memories[place.memory].narrow(0, place.offset, count)

        batch = []
        for step in program.steps:
            if step.kind == _programs.SEND:
                batch.append(self._transfer(dist.isend, at(step.source, step.count), step.peer))
            elif step.kind == _programs.RECEIVE:
                batch.append(self._transfer(dist.irecv, at(step.target, step.count), step.peer))
            elif step.kind == _programs.RUN:
                for work in dist.batch_isend_irecv(batch):
                    work.wait()
                batch = []
            elif step.kind == _programs.COPY:
                rounding.copy(at(step.target, step.count), at(step.source, step.count))
            elif step.kind == _programs.ADD:
                _add(step, at(step.target, step.count), at(step.source, step.count))
            elif step.kind == _programs.SCALE:
                at(step.target, step.count).mul_(step.weight)
            else:
                rounding.in_place(at(step.target, step.count), TORCH_DTYPES[program.mail_type])
        rounding.submit()

    def _transfer(self, function: Any, tensor: Tensor, peer: int) -> Any:
        return dist.P2POp(function, tensor, self._ranks[peer], self._process_group, _TAG)
