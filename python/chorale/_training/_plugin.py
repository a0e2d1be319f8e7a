"""Runs a training method that is written in Python. docs/pytorch.md describes such a file."""

import copy
import functools
import inspect
import os
import runpy
import traceback
from typing import Any, Callable, Dict, Optional, Tuple

import torch
from torch import Tensor

import chorale

from .. import Error
from .._bindings import _library, _turns
from ..results import _record
from . import _job
from ._carrier import WIRES, Backend
from ._engines import Engine
from ._replica import Replica, assign, flatten, unflatten

_WORDS = {"true": True, "false": False, "1": True, "0": False}


@functools.lru_cache(maxsize=None)
def read(spec: str) -> Tuple[str, Dict[str, Callable]]:
    """Return the method's name with all options, and its functions with their options filled in."""
    path, text = _job.python_file(spec) or (spec, "")
    try:
        names = runpy.run_path(path, run_name="chorale_method")
    except OSError as error:
        raise Error(
            f"cannot read {path}: {error.strerror}: pass the path of a method in Python"
        ) from None
    except Exception as error:
        lines = [
            frame.lineno
            for frame in traceback.extract_tb(error.__traceback__)
            if frame.filename == path
        ]
        where = f"{path}:{lines[-1]}" if lines else path
        raise Error(f"{where}: {type(error).__name__}: {error}: correct the method") from None
    functions = {
        name: names[name] for name in ("start", "step", "finish") if callable(names.get(name))
    }
    if "step" not in functions:
        raise Error(f"{path}: the function step(worker) is missing: define it")
    takes = {
        name: list(inspect.signature(function).parameters.values())[1:]
        for name, function in functions.items()
    }
    options = {
        each.name: each.default
        for group in takes.values()
        for each in group
        if each.default is not each.empty
    }
    for key, _, value in (option.partition("=") for option in filter(None, text.split(","))):
        if key not in options:
            raise Error(f"{spec}: {key} is unknown: use {', '.join(options) or 'no options'}")
        kind = type(options[key])
        try:
            options[key] = (
                _WORDS[value.lower()]
                if kind is bool
                else kind(value)
                if kind in (int, float)
                else value
            )
        except (KeyError, ValueError):
            raise Error(
                f"{spec}: {key}={value} is no {kind.__name__}: use a value such as {options[key]}"
            ) from None
    for name, group in takes.items():
        missing = [each.name for each in group if each.name not in options]
        if missing:
            raise Error(f"{path}: {name}() has no default for {missing[0]}: give it one")
    title = (
        os.path.basename(path)
        + ":" * bool(options)
        + ",".join(f"{key}={options[key]}" for key in sorted(options))
    )
    return title, {
        name: functools.partial(function, **{each.name: options[each.name] for each in takes[name]})
        for name, function in functions.items()
    }


class Worker:
    """What a method's functions get. All workers must make the same exchanges in the same order.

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
        "_flat",
        "_means",
        "_inputs",
        "_backend",
        "_device",
    )

    def __init__(
        self, replica: Replica, group: chorale.Group, spacing: int, backend: Optional[Backend]
    ) -> None:
        self.rank, self.size, self.steps, self.rate = group.rank, group.size, 0, 0.0
        self.state: Dict[str, Any] = {}
        self._replica, self._group, self._spacing = replica, group, spacing
        self._backend, self._device = backend, replica.device if backend else torch.device("cpu")
        self._flat: Optional[Tensor] = None
        self._means = 0
        self._inputs: Dict[Tuple[int, int], Tensor] = {}

    @property
    def optimizer(self) -> torch.optim.Optimizer:
        return self._replica.optimizer

    @property
    def parameters(self) -> Tensor:
        """The model as one float32 vector, on the CPU unless the carrier is torch. Assign it, or change it in place."""
        if self._flat is None:
            self._flat = flatten(self._replica.values, torch.float32, self._device)
        return self._flat

    @parameters.setter
    def parameters(self, value: Tensor) -> None:
        if value.numel() != sum(self._replica.sizes):
            raise Error(
                f"parameters: the vector has {value.numel()} elements: use {sum(self._replica.sizes)}"
            )
        self._flat = flatten([value], torch.float32, self._device)

    def mean(self, tensor: Tensor, allreduce: Optional[str] = None) -> Tensor:
        """Return the mean over all workers, sent as float32 or in the chosen wire format. The library's default is a ring."""
        self._means += 1
        wire = _job.chosen_wire() or "f32"
        backend = self._backend if allreduce is None and wire in WIRES else None
        flat = flatten([tensor], torch.float32, self._device if backend else "cpu")
        if (
            wire not in WIRES
        ):  # Error feedback follows the address, so the k-th mean of each step keeps one.
            flat = self._inputs.setdefault((self._means, len(flat)), flat).copy_(flat)
        with self._exchange(_record.ALLREDUCE, allreduce or "ring", len(flat), compressed=True):
            if not backend:
                _job.allreduce(self._group, allreduce or "ring", flat, _library.F32, "avg")
            elif wire == "f32":
                backend.mean(flat)()
            else:
                backend.run(flat, _turns.messages(self._group, None, 0, len(flat)), wire)()
        return flat.view(tensor.shape).to(tensor, copy=True)

    def mix(self, tensor: Tensor, turn: int, graph: Optional[str] = None) -> Tensor:
        """Return the weighted mean with this turn's neighbours in a gossip graph (default: one-peer-exponential)."""
        flat = self._uncompressed("mix", tensor, torch.float32)
        with self._exchange(_record.MIX, graph, len(flat), turn=turn):
            if self._backend:
                self._backend.run(
                    flat,
                    _turns.messages(self._group, graph or "one-peer-exponential", turn, len(flat)),
                    "f32",
                )()
            else:
                self._group.mix(_job.memory(flat).cast("B").cast("f"), turn, graph)
        return flat.view(tensor.shape).to(tensor)

    def gather(self, tensor: Tensor) -> Tensor:
        """Return the tensors of all workers, stacked by rank. They are sent in their own type."""
        own = self._uncompressed("gather", tensor, tensor.dtype)
        stacked = own.new_empty(self.size, len(own))
        with self._exchange(_record.ALLGATHER, None, own.numel() * own.element_size()):
            if self._backend:
                self._backend.gather(own, stacked)
            else:
                self._group.allgather(_job.memory(own), _job.memory(stacked))
        return stacked.view(self.size, *tensor.shape).to(tensor.device)

    def _uncompressed(self, name: str, tensor: Tensor, dtype: torch.dtype) -> Tensor:
        if _job.chosen_wire() not in (None, "f32"):
            raise Error(
                f"{name}: only mean() can use the wire format {_job.chosen_wire()}: remove the format"
            )
        return flatten([tensor], dtype, self._device if self._backend else "cpu")

    def _exchange(self, collective: int, spec: Optional[str], length: int, **fields: Any) -> Any:
        _record.current.call(
            _record.Call(collective, spec, _library.F32, length, self.size, self._spacing, **fields)
        )
        return _record.current.waiting(_record.IN_METHOD)

    @torch.no_grad()
    def _call(self, function: Optional[Callable], steps: int) -> None:
        self.steps, self._means = steps, 0
        if function:
            function(self)
        if self._flat is not None:
            assign(self._replica.values, unflatten(self._flat, self._replica.shapes))
        self._flat = None


class Plugin(Engine):
    """Each step is the optimizer's, followed by the file's step()."""

    exact = replicated = agrees = False

    def __init__(
        self,
        replica: Replica,
        group: chorale.Group,
        spec: str,
        spacing: int,
        backend: Optional[Backend] = None,
    ) -> None:
        super().__init__(replica, group)
        (self.name, self._functions), self.wire = read(spec), _job.chosen_wire() or "f32"
        self.keeps_state = "start" in self._functions
        self.backend, self.worker = backend, Worker(replica, group, spacing, backend)
        self._started, self._loaded = False, None

    def step(self, steps: int, skips: bool) -> Any:
        if not self._started:
            self.worker._call(self._functions.get("start"), steps)
        self._started, self.worker.rate = True, self.replica.read_rates()
        result = super().step(steps, skips)
        self.worker._call(self._functions["step"], steps + 1)
        return result

    def finish(self, steps: int) -> None:
        self.worker._call(self._functions.get("finish"), steps)

    def average(self) -> Tensor:
        assert self.group
        total = flatten(self.replica.values, torch.float64)  # No wire format changes this type.
        return _job.allreduce(self.group, "ring", total, _library.F64, "avg").float()

    def save(self) -> Dict[str, Any]:
        return {
            "vectors": flatten(self.replica.values, torch.float32),
            "python": copy.deepcopy(self.worker.state),
        }

    def load(self, entry: Dict[str, Any], copied: bool) -> None:
        if (
            "python" not in entry
            or entry["method"] != self.name
            or len(entry["vectors"]) != sum(self.replica.sizes)
        ):
            raise Error("load: the state has another method or model: resume with the same ones")
        self.worker.state = {
            key: value.to(self.worker._device, copy=True)
            if isinstance(value, Tensor)
            else copy.deepcopy(value)
            for key, value in entry["python"].items()
        }
        self._started, self._loaded = True, entry["vectors"]

    def show(self) -> None:
        if self._loaded is not None:
            assign(self.replica.values, unflatten(self._loaded, self.replica.shapes))
