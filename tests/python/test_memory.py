"""DDP and FSDP2 under the methods on a strict device, and the manual's table of their memory."""

import dataclasses
import functools
import re
import tempfile
import unittest
import weakref
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn

from chorale._training import _launcher, _session
from chorale._training.context._settings import Settings
from chorale._training.engines import _vectors
from chorale._training.exchanging import _carrier, _snapshots
from tests.python import strict
from tests.python.launchers import launched
from tests.python.strict import needs_strict_device
from tests.python.support import Job, expect
from tests.python.test_carrier import CATALOGUE, VARIANTS
from tests.python.test_saving import wrap
from tests.python.test_takeover import EXAMPLES, needs_fsdp2

# The vectors of the model's size that a method keeps on the device, beyond those of plain DDP.
VECTORS = {
    "local": 1,
    "local --wire=bf16": 2,
    "gossip": 1,
    "gossip:order=overlapped": 2,
    "diloco": 2,
    "diloco --offload": 0,
    "streaming-diloco": 3,
    "streaming-diloco --offload": 0,
    "slowmo": 2,
    "noloco": 3,
    "double-buffered:predict=none": 3,
    "sgp": 3,
    "gradient-tracking": 5,
}
LAYERS, WIDTH = 32, 64
VECTOR = 4 * LAYERS * WIDTH**2
PIECES = 0.05  # the vectors by which temporary pieces may differ between two phases
CASES_PER_JOB = 3  # A job must end long before its deadline, on a busy machine too.


def train(rank, steps, replicas=None, path=None, resumes=False, rule=torch.optim.AdamW):
    """Return the last weights, and the device's peak in vectors in each phase of the run."""
    with strict.device() as device:
        torch.manual_seed(0)
        inner = nn.Sequential(*(nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(LAYERS)))
        model = wrap(inner, replicas)
        optimizer = rule(model.parameters(), lr=1e-3)
        if resumes:
            with device.making_for_host():
                weights, state = torch.load(f"{path}{rank}")
            inner.load_state_dict(weights)
            optimizer.load_state_dict(state)
            entries = state["param_groups"][0].get(f"chorale {rank}", ())
            loaded = [weakref.ref(entry["vectors"]) for entry in entries]
            del weights, state, entries
        peaks = []
        for step in steps:
            model(torch.arange(WIDTH).add(step + 9 * rank).sin()).square().sum().backward()
            if resumes:
                expect.assertEqual([kept for kept in loaded if kept() is not None], [])
            optimizer.step()
            optimizer.zero_grad()
            model.eval()
            model.train()
            peaks.append(device.take_peak() / VECTOR)
        state = [inner.state_dict(), optimizer.state_dict()]
        if path and not resumes:
            torch.save(state, f"{path}{rank}")
        del state
        saving = device.take_peak() / VECTOR
        weights = [getattr(p, "_local_tensor", p).flatten().tolist() for p in model.parameters()]
    return weights, peaks, saving


def like_a_large_model():
    """The pieces have the share that they have of a billion parameters."""
    mock.patch.object(_carrier, "_LEAST_ROOM", 1).start()
    mock.patch.object(_carrier, "_MOST_ROOM", VECTOR // 4 // 60).start()
    mock.patch.object(_vectors, "_SMALLEST_PIECE", 1).start()


def measure(rank, size):
    """Run 7 steps, of which the last finishes the run, and then extend it to 10."""
    dist.init_process_group("gloo")
    like_a_large_model()
    with tempfile.TemporaryDirectory() as folder:
        _, peaks, saving = train(rank, range(7), path=f"{folder}/")
        _launcher.start(dataclasses.replace(_session.current().context.settings, steps=10))
        _, resumed, _ = train(rank, range(7, 10), path=f"{folder}/", resumes=True)
    return {
        "first": max(peaks[:2]),
        "later": max(peaks[2:]),
        "save": saving,
        "resume": max(resumed),
    }


@needs_strict_device
class Strictness(unittest.TestCase):
    def test_the_device_refuses_what_a_gpu_would(self):
        with strict.device() as device:
            ones = torch.ones(1000)
            self.assertEqual(
                (device.now(), ones.cpu().data_ptr() == ones.data_ptr()), (4000, False)
            )
            with self.assertRaisesRegex(AssertionError, "mixes host and device"):
                ones + ones.cpu()
            self.assertEqual((ones + ones.cpu().to(ones.device)).sum(), 2000)
            self.assertGreaterEqual(device.take_peak(), 12000)
            ones.untyped_storage().resize_(0)
            with self.assertRaisesRegex(AssertionError, "reads a freed tensor"):
                ones.cpu()


@needs_strict_device
class Memory(unittest.TestCase):
    def peaks(self, options):
        method, *others = options.replace("diloco", "diloco:period=4").split()
        if not method.startswith(("diloco", "streaming")):
            method = re.sub("^(local|slowmo|noloco)", r"\1:period=4", method)
        return launched(3, measure, method, "--carrier=torch", "--steps=7", *others).results[0]

    def test_the_memory_stays_the_same_from_the_first_steps_to_the_end(self):
        plain = self.peaks("synchronous")["later"]
        for options, vectors in VECTORS.items():
            with self.subTest(options):
                peaks = self.peaks(f"{options} --own-model")
                self.assertEqual(round(peaks["later"] - plain), vectors)
                for phase in "later", "save", "resume":
                    self.assertLess(peaks[phase], peaks["first"] + PIECES, (phase, peaks))

    def test_scarce_memory_holds_two_snapshots_at_most(self):
        own = self.peaks("diloco --own-model")["later"]
        with mock.patch.object(_snapshots, "_SHARE_OF_MEMORY", 0):
            self.assertIn(round(self.peaks("diloco")["later"] - own), (1, 2))
            self.assertEqual(round(self.peaks("diloco --offload")["later"] - own), -2)


def every_method(rank, size, cases, replicas, replica):
    """Expect the same weights from both carriers, and with the vectors on the host."""
    dist.init_process_group("gloo")
    rule = functools.partial(torch.optim.SGD, momentum=0.5)
    for spec, wire in cases:
        found = []
        has_shared_model = spec.startswith(("diloco", "slowmo"))
        for carrier, offloads in ("torch", False), ("chorale", False), ("torch", True):
            choices = {"replica": replica, "carrier": carrier, "offload": offloads}
            _launcher.start(Settings(spec, wire, steps=5, shared_model=has_shared_model, **choices))
            with mock.patch.multiple(__name__, LAYERS=4, WIDTH=6):
                found.append(train(rank, range(5), replicas, rule=rule)[0])
        expect.assertEqual(found[1:], found[:-1], spec)
    dist.barrier()


@needs_strict_device
class Methods(unittest.TestCase):
    def run_all(self, workers, replicas, replica="1", specs=CATALOGUE + VARIANTS):
        specs = [spec for spec in specs if spec != "synchronous"]
        cases = [(spec, None) for spec in (*specs, f"{EXAMPLES}/my_diloco.py:period=2")]
        cases += [("gossip", "bf16"), ("local:period=2,late=1", "bf16")]
        for first in range(0, len(cases), CASES_PER_JOB):
            some = cases[first : first + CASES_PER_JOB]
            work = functools.partial(every_method, cases=some, replicas=replicas, replica=replica)
            with self.subTest(some):
                Job(workers, work)

    def test_ddp(self):
        self.run_all(2, None)

    def test_ddp_within_replicas(self):
        self.run_all(4, None, replica="2", specs=["diloco:period=2", "choco", *VARIANTS[::4]])

    @needs_fsdp2
    def test_fsdp2(self):
        self.run_all(4, 2)
