"""Methods on fake CUDA tensors, which have a device and a size but no values."""

import contextlib
import functools
import importlib.util
import os
import unittest
import weakref
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_flatten

from chorale._training import _session
from chorale._training.context._background import Backgrounds
from chorale._training.context._claims import Claim
from chorale._training.exchanging import _snapshots
from tests.python.launchers import launched
from tests.python.support import Job
from tests.python.test_method import SGD
from tests.python.test_takeover import EXAMPLES

TENSORS, ELEMENTS = 10, 10**8
VECTOR = 4 * TENSORS * ELEMENTS
FEW = 3  # So many numbers may go to the host, such as the verdict of a check.


class Streams:
    """Stands in for the streams of torch.cuda, and writes a letter for each thing that happens.

    o: the other stream waits for the script's     x: a call of the backend, on the other stream
    w: the script's stream waits for the other     X: such a call on the script's stream
    h: the host waits for the other stream         S: the host waits for the whole device
    """

    def __init__(self):
        self.letters = ""
        self.is_aside = False

    def note(self, letter, *_):
        self.letters += letter

    @contextlib.contextmanager
    def stream(self, _):
        self.is_aside = True
        yield
        self.is_aside = False

    def patch(self):
        event = mock.Mock(synchronize=functools.partial(self.note, "h"))
        aside = mock.Mock(wait_stream=functools.partial(self.note, "o"), record_event=lambda: event)
        # The device is always behind, so the host would have to wait for any value.
        reading = mock.Mock(query=lambda: False, synchronize=functools.partial(self.note, "S"))
        scripts = mock.Mock(
            wait_event=functools.partial(self.note, "w"), record_event=lambda: reading
        )
        return mock.patch.multiple(
            torch.cuda,
            Stream=lambda _: aside,
            current_stream=lambda _: scripts,
            stream=self.stream,
            synchronize=functools.partial(self.note, "S"),
            cudart=lambda: mock.Mock(cudaHostRegister=lambda *_: 0),
            mem_get_info=lambda _: (80 << 30, 80 << 30),
            get_device_capability=lambda _: (8, 0),
        )


class Watch(TorchDispatchMode):
    """Notes the calls of the steps, and counts reads of the device. All answers are healthy."""

    def __init__(self, streams, scripts_tensors):
        super().__init__()
        self.streams = streams
        self.devices, self.reads, self.finite = set(), 0, None
        self.known = weakref.WeakSet(each.untyped_storage() for each in scripts_tensors)
        self.own, self.peak = weakref.WeakSet(), 0

    def __torch_dispatch__(self, function, _, arguments=(), named=None):
        if function is torch.ops.aten._local_scalar_dense.default:
            self.reads += arguments[0].is_cuda
            return self.finite
        if function in (torch.ops.aten.aminmax.default, torch.ops.aten.any.default):
            self.finite = function is torch.ops.aten.aminmax.default
        result = function(*arguments, **{**(named or {}), **self.without_pinning(named)})
        tensors = [x for x in tree_flatten((arguments, named, result))[0] if torch.is_tensor(x)]
        if str(function).startswith("c10d"):
            assert all(each.is_cuda for each in tensors), f"{function} gets the host's memory"
            self.streams.note("x" if self.streams.is_aside else "X")
        self.devices |= {each.device.type for each in tensors if each.numel() > FEW}
        storages = [each.untyped_storage() for each in tensors if each.is_cuda]
        self.own.update(storage for storage in storages if storage not in self.known)
        self.peak = max(self.peak, sum(storage.nbytes() for storage in self.own))
        return result

    @staticmethod
    def without_pinning(named):
        """Pinning needs a driver."""
        return {"pin_memory": False} if (named or {}).get("pin_memory") else {}


def five_steps(rank, size):
    """Return each step's devices, letters and reads, and chorale's most vectors on the device."""
    from torch._subclasses.fake_tensor import FakeTensorMode
    from torch.testing._internal.distributed import fake_pg  # noqa: F401 (It registers "fake".)

    store = dist.FileStore(f"{os.environ['FOLDER']}/store", size)
    dist.init_process_group("fake", store=store, rank=rank, world_size=size)
    streams = Streams()
    with FakeTensorMode(allow_non_fake_inputs=True), streams.patch():
        model = nn.ParameterList(torch.empty(ELEMENTS, device="cuda") for _ in range(TENSORS))
        # DDP itself needs a driver, so this stands in for its take-over.
        parameters = {id(p): p for p in model}
        session = _session.current()
        claim = Claim(session.context.settings.method, model, parameters, {}, (0, 1), False)
        session.context.claims.by_model[model] = claim
        model._join_config = mock.Mock(enable=False)
        for p in model:
            p.grad = torch.ones_like(p)
        optimizer, steps = SGD(model.parameters(), momentum=0), []
        watch = Watch(streams, [*model, *(p.grad for p in model)])
        for _ in range(5):
            watch.devices, watch.reads, streams.letters = set(), 0, ""
            with watch:
                optimizer.step()
            steps.append((watch.devices, streams.letters, watch.reads))
    mock.patch.object(session.context.readings, "deliver").start()  # They have no values.
    for training in list(session.trainings.unfinished):
        training.leave()
    return steps, watch.peak / VECTOR


def run(*options):
    return launched(2, five_steps, *options).results[1]


@unittest.skipUnless(
    importlib.util.find_spec("torch.distributed.tensor"), "this torch has no fake backend"
)
class FakeCuda(unittest.TestCase):
    def test_a_billion_parameters_stay_on_their_device(self):
        for spec, exchanges in (
            ("diloco:period=3", [3]),
            ("gossip", [1, 2, 3, 4, 5]),
            ("sgp", [1, 2, 3, 4, 5]),
            (f"{EXAMPLES}/my_diloco.py:period=3", [3]),
        ):
            for step, (devices, letters, reads) in enumerate(run(spec)[0], 1):
                self.assertEqual(devices, {"cuda"}, (spec, step))
                self.assertEqual("x" in letters.lower(), step in (1, *exchanges), (spec, step))
                self.assertEqual((reads, "S" in letters), (0, step == 1), (spec, step))

    def test_exchanges_run_on_a_stream_of_their_own(self):
        """The first step creates a group, and sends DiLoCo's shared model."""
        for options, patterns in (
            (["diloco:period=3,late=1"], ["SXoxw", "", "ox", "w", ""]),
            (
                ["diloco:period=3,late=1,inner=rhd", "--carrier=torch"],
                ["SXoxw", "", "ox+", "w", ""],
            ),
            (["gossip:order=overlapped"], ["SXox+wox+", *["wox+"] * 4]),
            (
                ["diloco:period=3,late=1", "--offload", "--own-model"],
                ["SXox+wh", "", "ox+", "wh", ""],
            ),
        ):
            for (_, letters, _), pattern in zip(run(*options)[0], patterns):
                self.assertRegex(f"{letters}.", f"^{pattern}[.]$", options)

    def test_a_shutdown_waits_for_the_stream(self):
        streams = Streams()
        with streams.patch():
            backgrounds = Backgrounds()
            backgrounds.of("group", torch.device("cuda")).start(lambda: None)
            backgrounds.drain(None)
        self.assertEqual(streams.letters, "oh")

    def test_all_reads_of_snapshots_share_one_urgent_stream_on_their_own_gpu(self):
        from torch._subclasses.fake_tensor import FakeTensorMode

        def work(*_):
            gpu = torch.device("cuda", 1)
            with FakeTensorMode():
                weights = [torch.empty(5, device=gpu)]
            cuda = mock.MagicMock()
            with mock.patch.object(_snapshots.torch, "cuda", cuda):
                for _ in range(40):
                    _snapshots.Snapshot([weights], on_host=False, spare=None).on_host(0)
            cuda.Stream.assert_called_once_with(gpu, priority=-1)
            calls = [call for call in cuda.method_calls if call[0] in ("set_device", "stream")]
            on_own_gpu = [mock.call.set_device(gpu), mock.call.stream(cuda.Stream.return_value)]
            self.assertEqual(calls, on_own_gpu * 40)

        Job(1, work)  # After a fake GPU and a backward pass, this process could not fork workers.

    def test_the_outer_state_can_stay_on_the_host(self):
        for spec in "diloco:period=2", "streaming-diloco:period=4":
            self.assertLess(run(spec, "--offload", "--own-model")[1], 0.25, spec)
        self.assertAlmostEqual(run("diloco:period=2", "--own-model")[1], 2, delta=0.1)
