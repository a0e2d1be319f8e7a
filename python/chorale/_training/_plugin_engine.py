"""Runs a training method that is written in Python. _plugin.py reads its file.

The method's start() runs before the first update, its step() after each update, and its finish()
after the last one. Each gets a Worker, through which it reads and sets the model and communicates.
"""

from __future__ import annotations

import copy
from typing import Any, Callable, ContextManager

import torch
from torch import Tensor

import chorale

from .. import Error
from .._bindings import _library, _turns
from ..results import _record
from . import _carrier, _host, _job, _plugin
from ._carrier import WIRES, Backend
from ._engines import Engine
from ._replica import Replica, assign, flatten, unflatten


class Worker:
    """The argument of a method's functions. All workers make the same exchanges in the same order.

    rank, size  this replica, and their number
    steps       the steps so far, including the one that has just ended
    rate        the learning rate of that step
    optimizer   the script's optimizer
    state       a dictionary for tensors and numbers, which checkpoints keep
    """

    # A misspelt attribute must raise, or the method would silently do nothing.
    __slots__ = (
        "rank",
        "size",
        "steps",
        "rate",
        "state",
        "_replica",
        "_group",
        "_spacing",
        "_backend",
        "_device",
        "_flat",
        "_means",
        "_mean_buffers",
    )

    def __init__(
        self, replica: Replica, group: chorale.Group, spacing: int, backend: Backend | None
    ) -> None:
        self.rank = group.rank
        self.size = group.size
        self.steps = 0
        self.rate = 0.0
        self.state: dict[str, Any] = {}
        self._replica = replica
        self._group = group
        self._spacing = spacing
        self._backend = backend
        self._device = torch.device("cpu") if backend is None else replica.device
        self._flat: Tensor | None = None  # the model, if the running function has used it
        self._means = 0  # the calls of mean() by the running function
        self._mean_buffers: dict[tuple[int, int], Tensor] = {}  # by that count and the length

    @property
    def optimizer(self) -> torch.optim.Optimizer:
        return self._replica.optimizer

    @property
    def parameters(self) -> Tensor:
        """The model as one float32 vector. Assign it, or change it in place.

        It is on the CPU unless the carrier is torch.
        """
        if self._flat is None:
            self._flat = flatten(self._replica.values, torch.float32, self._device)
        return self._flat

    @parameters.setter
    def parameters(self, value: Tensor) -> None:
        expected = sum(self._replica.sizes)
        if value.numel() != expected:
            raise Error(f"parameters: the vector has {value.numel()} elements: use {expected}")
        self._flat = flatten([value], torch.float32, self._device)

    def mean(self, tensor: Tensor, allreduce: str | None = None) -> Tensor:
        """Return the mean over all workers, sent as float32 or in the chosen wire format.

        The library's default schedule is a ring.
        """
        self._means += 1
        wire = _job.chosen_wire() or "f32"
        schedule = allreduce or "ring"
        torch_can_carry = allreduce is None and wire in WIRES
        backend = _carrier.if_open(self._backend) if torch_can_carry else None
        flat = self._flat_copy(tensor, torch.float32, backend)
        if wire not in WIRES:
            # Error feedback follows the address, so the k-th mean of each step keeps its buffer.
            buffer = self._mean_buffers.setdefault((self._means, len(flat)), flat)
            flat = buffer.copy_(flat)
        with self._exchange(_record.ALLREDUCE, schedule, len(flat), compressed=True):
            if backend is None:
                _host.allreduce(self._group, schedule, flat, _library.F32, "avg")
            elif wire == "f32":
                end = backend.start_mean(flat)
                end()
            else:
                ring = _turns.messages(self._group, graph=None, step=0, count=len(flat))
                end = backend.start_messages(flat, ring, wire)
                end()
        return flat.view(tensor.shape).to(tensor, copy=True)

    def mix(self, tensor: Tensor, turn: int, graph: str | None = None) -> Tensor:
        """Return the weighted mean with this turn's neighbours in a gossip graph.

        The default graph is one-peer-exponential.
        """
        _refuse_wire_format("mix")
        backend = _carrier.if_open(self._backend)
        flat = self._flat_copy(tensor, torch.float32, backend)
        with self._exchange(_record.MIX, graph, len(flat), turn=turn):
            if backend is None:
                floats = _host.memory(flat).cast("B").cast("f")
                self._group.mix(floats, turn, graph)
            else:
                graph = graph or "one-peer-exponential"
                messages = _turns.messages(self._group, graph, turn, len(flat))
                end = backend.start_messages(flat, messages, "f32")
                end()
        return flat.view(tensor.shape).to(tensor)

    def gather(self, tensor: Tensor) -> Tensor:
        """Return the tensors of all workers, stacked by rank. They are sent in their own type."""
        _refuse_wire_format("gather")
        backend = _carrier.if_open(self._backend)
        own = self._flat_copy(tensor, tensor.dtype, backend)
        stacked = own.new_empty(self.size, len(own))
        with self._exchange(_record.ALLGATHER, None, own.numel() * own.element_size()):
            if backend is None:
                self._group.allgather(_host.memory(own), _host.memory(stacked))
            else:
                backend.gather(own, stacked)
        return stacked.view(self.size, *tensor.shape).to(tensor.device)

    def _flat_copy(self, tensor: Tensor, dtype: torch.dtype, backend: Backend | None) -> Tensor:
        """Copy a tensor to where its carrier needs it. Without a backend, that is the host."""
        return flatten([tensor], dtype, "cpu" if backend is None else self._device)

    def _exchange(
        self, collective: int, spec: str | None, length: int, **fields: Any
    ) -> ContextManager[None]:
        """Report an exchange to the simulator, and return the context in which to make it."""
        call = _record.Call(
            collective, spec, _library.F32, length, self.size, self._spacing, **fields
        )
        _record.current.call(call)
        return _record.current.waiting(_record.IN_METHOD)

    @torch.no_grad()
    def _call(self, function: Callable | None, steps: int) -> None:
        """Run one of the method's functions, and copy its `parameters` back into the model."""
        self.steps = steps
        self._means = 0
        if function is not None:
            function(self)
        if self._flat is not None:
            assign(self._replica.values, unflatten(self._flat, self._replica.shapes))
        self._flat = None


def _refuse_wire_format(name: str) -> None:
    wire = _job.chosen_wire()
    if wire not in (None, "f32"):
        raise Error(f"{name}: only mean() can use the wire format {wire}: remove the format")


class Plugin(Engine):
    """Each step is the optimizer's, followed by the file's step()."""

    exact = False
    replicated = False
    agrees = False

    def __init__(
        self,
        replica: Replica,
        group: chorale.Group,
        spec: str,
        spacing: int,
        backend: Backend | None = None,
    ) -> None:
        super().__init__(replica, group)
        method = _plugin.read(spec)
        self.name = method.name
        self.wire = _job.chosen_wire() or "f32"
        self.keeps_state = "start" in method.functions
        self.backend = backend
        self._functions = method.functions
        self._worker = Worker(replica, group, spacing, backend)
        self._has_started = False
        self._loaded_model: Tensor | None = None

    def step(self, steps: int, skips: bool) -> Any:
        if not self._has_started:
            self._worker._call(self._functions.get("start"), steps)
            self._has_started = True
        self._worker.rate = self.replica.read_rates()
        result = super().step(steps, skips)
        self._worker._call(self._functions["step"], steps + 1)
        return result

    def finish(self, steps: int) -> None:
        self._worker._call(self._functions.get("finish"), steps)

    def average(self) -> Tensor:
        assert self.group
        flat = flatten(self.replica.values, torch.float64)  # No wire format changes this type.
        return _host.allreduce(self.group, "ring", flat, _library.F64, "avg").float()

    def save(self) -> dict[str, Any]:
        return {
            "vectors": flatten(self.replica.values, torch.float32),
            "python": copy.deepcopy(self._worker.state),
        }

    def load(self, entry: dict[str, Any], as_copy: bool) -> None:
        has_same_method = "python" in entry and entry["method"] == self.name
        if not has_same_method or len(entry["vectors"]) != sum(self.replica.sizes):
            raise Error("load: the state has another method or model: resume with the same ones")
        state = {}
        for key, value in entry["python"].items():
            if isinstance(value, Tensor):
                state[key] = value.to(self._worker._device, copy=True)
            else:
                state[key] = copy.deepcopy(value)
        self._worker.state = state
        self._has_started = True
        self._loaded_model = entry["vectors"]

    def restore_model(self) -> None:
        if self._loaded_model is not None:
            assign(self.replica.values, unflatten(self._loaded_model, self.replica.shapes))
