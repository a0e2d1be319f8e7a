"""Makes the CPU as strict as a GPU, so that the tests find what would fail only there.

Within a Device, every tensor is on the device unless it was made for the host: by cpu(), by a
device named "cpu" in text, from a buffer, or from other tensors of the host. Then:

- a move between the two sides copies;
- no operation mixes the sides, no collective of torch gets the host's memory, and libchorale gets
  only that;
- memory that has been freed cannot be read;
- the device's bytes are counted.
"""

import contextlib
import functools
import unittest
import weakref
from unittest import mock

import torch
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode

from chorale import _patches
from chorale._bindings import _turns
from chorale._training.context import _background, _host
from chorale._training.engines import _exchanges
from chorale._training.reads._origin import Origin

needs_strict_device = unittest.skipUnless(
    _patches.torch_version() >= (2, 4), "this torch cannot follow the lives of its storages"
)
HOST = torch.device("cpu", 0)  # the `device` of the host's tensors; the others have no index
aten = torch.ops.aten
_PLAIN = (torch.Tensor, torch.nn.Parameter)
_READS_NO_VALUES = ("empty", "_like", "new_", "view", "detach", "as_strided", "set_", "split")


def _plain_tensors(value):
    """This runs several times for each operation, and torch's tree_flatten() is much slower."""
    if isinstance(value, dict):
        value = list(value.values())
    elif not isinstance(value, (list, tuple)):
        value = [value]
    found = []
    for each in value:
        if type(each) in _PLAIN:
            found.append(each)
        elif issubclass(type(each), (list, tuple, dict)):
            found += _plain_tensors(each)
    return found


@functools.lru_cache(maxsize=None)
def _describe(function):
    """Return the operation's name, and whether it reads the values of its inputs."""
    name = str(function)
    return name, not any(word in name for word in _READS_NO_VALUES)


class Device:
    def __init__(self):
        self._on_host = weakref.WeakSet()
        self._on_device = weakref.WeakSet()
        self._makes_for_host = None  # the answer of the running call, if it names a side
        self.peak = 0

    def is_host(self, tensor):
        return tensor.untyped_storage() in self._on_host

    def now(self):
        return sum(map(torch.UntypedStorage.nbytes, self._on_device))

    def take_peak(self):
        """Return the most bytes since the last call."""
        peak, self.peak = max(self.peak, self.now()), self.now()
        return peak

    @contextlib.contextmanager
    def making_for_host(self, for_host=True):
        outer, self._makes_for_host = self._makes_for_host, for_host
        try:
            yield
        finally:
            self._makes_for_host = outer

    def side_named_by(self, values):
        """Return True for the host, False for the device, and None if no value names a side."""
        for value in values:
            if isinstance(value, (str, torch.device)) and str(value).startswith("cpu"):
                return value in ("cpu", HOST)
        return None

    def check(self, function, tensors):
        name, reads_values = _describe(function)
        with_values = [each for each in tensors if each.numel() > 0 and not each.is_meta]
        if reads_values:
            freed = [each for each in with_values if each.untyped_storage().nbytes() == 0]
            assert not freed, f"{name} reads a freed tensor of shape {tuple(freed[0].shape)}"
        sides = {self.is_host(each) for each in with_values if each.dim() > 0}
        assert len(sides) < 2 or function is aten.copy_.default, f"{name} mixes host and device"
        assert True not in sides or not name.startswith("c10d"), f"{name} gets the host's memory"

    def place(self, results, inputs):
        for result in results:
            storage = result.untyped_storage()
            if storage not in self._on_device and storage not in self._on_host:
                self._place_unknown(storage, inputs)

    def _place_unknown(self, storage, inputs):
        for_host = self._makes_for_host
        if for_host is None:
            for_host = bool(inputs) and all(map(self.is_host, inputs))
        older = (each.untyped_storage() for each in inputs if each.numel() > 0)
        is_of_earlier_run = not for_host and any(storage is each for each in older)
        if not is_of_earlier_run:
            (self._on_host if for_host else self._on_device).add(storage)
            self.peak = max(self.peak, self.now())


class _Calls(TorchFunctionMode):
    """Sees the devices that the callers name."""

    def __init__(self, device):
        super().__init__()
        self._device = device

    def __torch_function__(self, function, _, arguments=(), named=None):
        named = named or {}
        device = self._device
        is_plain = bool(arguments) and type(arguments[0]) in _PLAIN
        if is_plain and function == torch.Tensor.device.__get__ and device.is_host(arguments[0]):
            return HOST
        if is_plain and function in (torch.Tensor.cpu, torch.Tensor.to):
            return self._move(function, arguments, named)
        for_host = device.side_named_by([named.get("device")])
        if for_host is None:
            return function(*arguments, **named)
        with device.making_for_host(for_host):
            return function(*arguments, **{**named, "device": "cpu"})

    def _move(self, function, arguments, named):
        tensor, *others = arguments
        for_host = function is torch.Tensor.cpu or self._device.side_named_by(
            [*others, named.get("device")]
        )
        if _plain_tensors(others):
            for_host = self._device.is_host(others[0])
        if for_host is None:
            return function(*arguments, **named)
        others = ["cpu" if isinstance(each, torch.device) else each for each in others]
        with self._device.making_for_host(for_host):
            result = function(tensor, *others, **named)
            crosses = for_host != self._device.is_host(tensor)
            return result.clone() if crosses and result is tensor else result


class _Operations(TorchDispatchMode):
    def __init__(self, device):
        super().__init__()
        self._device = device

    @classmethod
    def _should_skip_dynamo(cls):
        """Nothing is compiled here, so torch need not wrap each operation."""
        return False

    def __torch_dispatch__(self, function, kinds, arguments=(), named=None):
        if any(hasattr(kind, "_local_tensor") for kind in kinds):
            return NotImplemented  # DTensor then makes the operations on its shards.
        inputs = _plain_tensors((arguments, named))
        self._device.check(function, inputs)
        result = function(*arguments, **(named or {}))
        self._device.place(_plain_tensors(result), inputs)
        return result


def _run_at_once(_thread, job, writes_host=False):
    """torch's modes do not reach other threads."""
    job()
    return lambda: None


@contextlib.contextmanager
def device():
    """Yield the Device."""
    own = Device()
    frombuffer, memory, exchange = torch.frombuffer, _host.memory, _turns.Loop.exchange
    sample = Origin._sample

    def buffer_on_host(*arguments, **named):
        tensor = frombuffer(*arguments, **named)
        own._on_host.add(tensor.untyped_storage())
        return tensor

    def memory_of_host(tensor):
        assert own.is_host(tensor), "libchorale gets the device's memory"
        return memory(tensor)

    def exchange_on_host(loop, index, *vectors):
        assert all(map(own.is_host, _plain_tensors(vectors))), "libchorale gets the device's memory"
        return exchange(loop, index, *vectors)

    def sample_on_host(origin, tensor):
        """The thread that averages the models has only the host's memory, and no modes."""
        values = sample(origin, tensor)
        if _background.is_inside():
            own._on_host.add(values.untyped_storage())
        return values

    with contextlib.ExitStack() as stack:
        for owner, name, replacement in (
            (torch, "frombuffer", buffer_on_host),
            (_host, "memory", memory_of_host),
            (_turns.Loop, "exchange", exchange_on_host),
            (Origin, "_sample", sample_on_host),
            (_exchanges, "is_direct", own.is_host),
            (_background.Thread, "start", _run_at_once),
        ):
            stack.enter_context(mock.patch.object(owner, name, replacement))
        stack.enter_context(_Calls(own))
        stack.enter_context(_Operations(own))
        yield own
