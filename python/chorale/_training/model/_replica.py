"""One worker's model and optimizer, as a method sees them."""
import contextlib
import copy
import ctypes
import io
import random
import sys
import zlib
from typing import Any, Callable, Container, Iterable, Iterator, List, Optional, Sequence, Tuple

import torch
from torch import Tensor

from ... import Error
from ._sharded import is_sharded, local

_DTYPES = torch.float32, torch.bfloat16, torch.float16  # The vectors hold all their values.


def random_state() -> List[Tuple[Callable, Any]]:
    """Return the states of the global generators, for set_random_state()."""
    states = [(torch.set_rng_state, torch.get_rng_state()), (random.setstate, random.getstate())]
    numpy = sys.modules.get("numpy")
    if numpy:
        states.append((numpy.random.set_state, numpy.random.get_state()))
    if torch.cuda.is_initialized():
        states.append((torch.cuda.set_rng_state, torch.cuda.get_rng_state()))
    return states


def set_random_state(states: List[Tuple[Callable, Any]]) -> None:
    for restore, state in states:
        restore(state)


@torch.no_grad()
def assign(targets: Sequence[Tensor], sources: Sequence[Tensor]) -> None:
    for target, source in zip(targets, sources):
        target.copy_(source)


def clones(tensors: Sequence[Tensor]) -> List[Tensor]:
    return [tensor.detach().clone() for tensor in tensors]


def host_copies(tensors: Sequence[Tensor]) -> List[Tensor]:
    return [tensor.detach().to("cpu", copy=True) for tensor in tensors]


def flatten(tensors: Sequence[Tensor], dtype: torch.dtype, device: Any = "cpu") -> Tensor:
    parts = [tensor.detach().to(device, dtype).reshape(-1) for tensor in tensors]
    return torch.cat(parts) if parts else torch.empty(0, dtype=dtype, device=device)


def unflatten(flat: Tensor, shapes: Sequence[torch.Size]) -> List[Tensor]:
    parts = flat.split([shape.numel() for shape in shapes]) if shapes else []
    return [part.view(shape) for part, shape in zip(parts, shapes)]


def checksum(*tensors: Tensor) -> int:
    value = 0
    for host in (local(tensor).detach().cpu().contiguous() for tensor in tensors if local(tensor).numel()):
        value = zlib.crc32((ctypes.c_char * (host.numel() * host.element_size())).from_address(host.data_ptr()), value)
    return value


def digest(value: Any) -> int:
    """Return a checksum of plain Python values, by which workers can compare them."""
    return zlib.crc32(repr(value).encode())


def optimized(optimizer: torch.optim.Optimizer) -> List[Tensor]:
    return [p for group in optimizer.param_groups for p in group["params"]]


def saved_buffers(modules: Iterable[torch.nn.Module]) -> List[Tensor]:
    """Return the buffers that belong to the state of these modules, without their children."""
    found = {id(buffer): buffer for module in modules for name, buffer in module._buffers.items()
             if buffer is not None and name not in module._non_persistent_buffers_set}
    return list(found.values())


def statistics_of(modules: Iterable[torch.nn.Module]) -> List[Tensor]:
    """Return the buffers that the average model averages. Counters and caches stay as they are."""
    return [buffer for buffer in saved_buffers(modules) if buffer.is_floating_point()]


class Replica:
    """Values are changed in place, so parameters keep their addresses, strides and devices.

    `shared` has the id() of each parameter that the workers share; the default is all that require a gradient.
    """

    def __init__(self, model: torch.nn.Module, optimizer: torch.optim.Optimizer, clip: Optional[float],
                 shared: Optional[Container[int]] = None) -> None:
        self.model, self.optimizer, self.clip, self._shared = model, optimizer, clip, shared
        self._listed = self._trainable()
        self.trained = [p for p in dict.fromkeys([*model.parameters(), *optimized(optimizer)]) if id(p) in self._listed]
        self.has_shards = any(map(is_sharded, self.trained))
        self.shapes = tuple(local(p).shape for p in self.trained)
        self.sizes = [shape.numel() for shape in self.shapes]
        self.rates = self._current_rates()  # Each parameter group had these rates in the last pass.

    @property
    def values(self) -> List[Tensor]:
        """This worker's part of each trained parameter."""
        return [local(p) for p in self.trained] if self.has_shards else list(self.trained)

    @property
    def device(self) -> torch.device:
        return local(self.trained[0]).device

    def _trainable(self) -> set:
        return {id(p) for p in optimized(self.optimizer)
                if (p.requires_grad if self._shared is None else id(p) in self._shared) and local(p).numel()}

    def _current_rates(self) -> list:
        return [copy.deepcopy(group.get("lr")) for group in self.optimizer.param_groups]

    def host_rates(self, waits: bool = False) -> List[float]:
        """Return each group's learning rate, or 1 if it has none. Unless the call `waits`, one on a GPU is 1 too."""
        rates = [group.get("lr") for group in self.optimizer.param_groups]
        if not waits:
            rates = [None if getattr(rate, "is_cuda", False) else rate for rate in rates]
        return [1.0 if rate is None else float(rate) for rate in rates]

    def has(self, parameter: Tensor) -> bool:
        return id(parameter) in self._listed

    def name(self, parameter: Tensor) -> str:
        return next((name for name, p in self.model.named_parameters() if p is parameter), "a parameter")

    def check(self, spec: str) -> None:
        if not self.trained:
            raise Error(f"{spec}: the optimizer has no parameter that requires a gradient: unfreeze one")
        for p in self.trained:
            if p.dtype not in _DTYPES:
                raise Error(f"{spec}: {self.name(p)} is {p.dtype}: use float32, bfloat16 or float16 parameters")

    def signature(self) -> int:
        return digest([self.shapes, [(t.shape, t.dtype) for t in self.untrained()]])

    def untrained(self) -> List[Tensor]:
        return [local(t) for t in (*self.model.parameters(), *self.model.buffers()) if id(t) not in self._listed]

    def statistics(self) -> List[Tensor]:
        return statistics_of(self.model.modules())

    def check_step(self, allows_sparse: bool) -> None:
        for p, value, shape in zip(self.trained, self.values, self.shapes):
            if value.shape != shape:
                raise Error(f"step: {self.name(p)} has changed its shape: resize the model before the training begins")
            if p.grad is not None and p.grad.is_sparse and not allows_sparse:
                raise Error(f"step: the gradient of {self.name(p)} is sparse: use sparse=False")

    def gradient_checksum(self) -> int:
        return checksum(*(p.grad for p in self.trained if p.grad is not None and not p.grad.is_sparse))

    def drop_gradients(self) -> None:
        for p in self.trained:
            p.grad = None

    def read_rates(self) -> float:
        self.rates = self._current_rates()
        return max((float(rate) for rate in self.rates if rate is not None), default=1.0)

    def clip_gradients(self) -> None:
        if self.clip:
            torch.nn.utils.clip_grad.clip_grad_norm_(list(dict.fromkeys(self.trained + optimized(self.optimizer))), self.clip)

    @contextlib.contextmanager
    def rates_of_last_pass(self) -> Iterator[None]:
        """The scheduler has already advanced when the final acts make an update."""
        changed = [(group, group["lr"], rate) for group, rate in zip(self.optimizer.param_groups, self.rates)
                   if group.get("lr") != rate]
        for group, _, rate in changed:
            group["lr"] = rate
        yield
        for group, current, _ in changed:
            group["lr"] = current

    def export(self, vectors: Any) -> bytes:
        """Return what a worker needs to become a copy of this one. adopt() returns the `vectors`."""
        file = io.BytesIO()
        torch.save([[self.optimizer.state.get(p, {}) for p in self.trained], self.statistics(), self.rates, vectors], file)
        return file.getvalue()

    def adopt(self, exported: bytes) -> Any:
        states, statistics, self.rates, vectors = torch.load(
            io.BytesIO(exported), map_location=lambda storage, saved_on: storage if saved_on == "cpu" else
            torch.serialization.default_restore_location(storage, str(self.device)))
        self.optimizer.state.update(zip(self.trained, states))
        assign(self.statistics(), statistics)
        return vectors

    # ---- the average model: a list of the trained parameters, followed by the statistics ----

    def become(self, average: List[Tensor]) -> None:
        assign(self.values + self.statistics(), average)

    @torch.no_grad()
    def evaluate(self, function: Callable[[], Any], average: List[Tensor]) -> float:
        """Leave the parameters, statistics, modes and random states as they were."""
        own, state = host_copies(self.values + self.statistics()), random_state()
        modes = [(module, module.training) for module in self.model.modules()]
        try:
            self.become(average)
            self.model.eval()
            value = function()
            value = value.clone() if isinstance(value, Tensor) else value  # It may be a view of the model.
        finally:
            self.become(own)
            set_random_state(state)
            for module, training in modes:
                module.training = training
        try:
            return float(value)
        except (TypeError, ValueError, RuntimeError):
            raise Error(f"evaluate: the function returned a {type(value).__name__}: return one number") from None
