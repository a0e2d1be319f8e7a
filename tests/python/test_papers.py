"""The shipped methods in Python, and the parts of the worker's interface that they need."""

import io
import itertools
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import numpy as np
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook
from torch.nn.parallel import DistributedDataParallel as DDP

from tests.python import papers_oracle
from tests.python.launchers import launched, simulated
from tests.python.support import Job, init

WORKERS = 3
LR = 0.125
SHAPES = [(12, 20), (20,), (15, 2, 3, 3), (3, 4), ()]
HOOK_SHAPES = [*SHAPES[:-1], (1,)]  # torch's PowerSGD hook fails on a scalar.
LONG_SHAPES = [(70, 60), (300,)]  # These fill more than one of SparseLoCo's chunks.
SPECS = ["powersgd:rank=2,warmup=1", "demo:k=3,chunk=8", "sparseloco:period=3,k=8"]

SHARED_VIEWS = """
def start(worker):
    total = worker.parameters * 0
    worker.state["sums"] = (total, total.split(100))

def step(worker):
    total, parts = worker.state["sums"]
    parts[0].add_(0.01)
    worker.parameters += total
"""

LATE_DILOCO = """
def start(worker):
    worker.state.update(shared=worker.parameters.clone(), velocity=0.0)

def step(worker, period=4, late=2, rate=0.7, momentum=0.9):
    state = worker.state
    if worker.steps % period == 0:
        state["delta"] = worker.mean(state["shared"] - worker.parameters, wait=False)
    if worker.steps % period == late and "delta" in state:
        delta = state.pop("delta").result()
        state["velocity"] = momentum * state["velocity"] + delta
        state["shared"] -= rate * (delta + momentum * state["velocity"])
        worker.parameters = state["shared"]
"""


def drawn(shapes, *seed):
    generator = np.random.default_rng(seed)
    return [np.asarray(generator.standard_normal(shape), np.float32) for shape in shapes]


def flat(arrays):
    return np.concatenate([np.ravel(array) for array in arrays])


class Bowl(nn.Module):
    """The gradient is the distance from a point that differs for each worker and step."""

    def __init__(self, shapes):
        super().__init__()
        self.shapes = shapes
        self.tensors = nn.ParameterList(nn.Parameter(torch.tensor(x)) for x in drawn(shapes, 0))

    def forward(self, step):
        targets = drawn(self.shapes, 1, dist.get_rank(), step)
        pairs = zip(self.tensors, targets)
        return sum((x - torch.tensor(target)).square().sum() for x, target in pairs) / 2


def build(shapes=SHAPES, momentum=0.0):
    model = DDP(Bowl(shapes))
    return model, torch.optim.SGD(model.parameters(), lr=LR, momentum=momentum)


def train(model, optimizer, steps):
    for step in steps:
        optimizer.zero_grad()
        model(step).backward()
        optimizer.step()
    return flat([x.detach().numpy() for x in model.parameters()])


def script_of(steps, shapes=SHAPES, momentum=0.0, prepare=lambda model: None):
    def script(rank, size):
        dist.init_process_group("gloo")
        model, optimizer = build(shapes, momentum)
        prepare(model)
        return train(model, optimizer, range(steps))

    return script


def resuming(rank, size, change=lambda entry: None):
    """Return the models after 10 steps, without and with a resume after step 5."""
    dist.init_process_group("gloo")
    model, optimizer = build(momentum=0.5)
    train(model, optimizer, range(5))
    file = io.BytesIO()
    torch.save([model.state_dict(), optimizer.state_dict()], file)
    undisturbed = train(model, optimizer, range(5, 10))
    model, optimizer = build(momentum=0.5)
    weights, state = torch.load(io.BytesIO(file.getvalue()))
    change(state["param_groups"][0][f"chorale {rank}"][0])
    model.load_state_dict(weights)
    optimizer.load_state_dict(state)
    return undisturbed, train(model, optimizer, range(5, 10))


def use_hook(model):
    state = powerSGD_hook.PowerSGDState(None, matrix_approximation_rank=2, start_powerSGD_iter=2)
    model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)


def bytes_of_step(run, step):
    sent = run.column("bytes_per_worker")
    return sent[step] - sent[step - 1]


def ring_bytes(floats):
    return 2 * (WORKERS - 1) / WORKERS * 4 * floats


# Only (12, 20) and (15, 18) shrink to less than half. The other tensors have 20, 12 and 1 elements.
POWERSGD_FLOATS = 2 * (12 + 20) + 2 * (15 + 18) + 20 + 12 + 1


class Case(unittest.TestCase):
    def method_file(self, source):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        path = Path(folder.name, "mine.py")
        path.write_text(source)
        return str(path)

    def assert_all_close(self, models, expected, tolerance):
        self.assertEqual(len(models), WORKERS)
        for model in models:
            np.testing.assert_allclose(model, expected, rtol=0, atol=tolerance)


class Results(Case):
    def test_powersgd_agrees_with_torchs_hook(self):
        def first_factor(*shape, **_):
            return torch.tensor(drawn([shape], 2)[0])

        def with_hook(rank, size):
            init("gloo")
            model, optimizer = build(HOOK_SHAPES, momentum=0.5)
            use_hook(model)
            return train(model, optimizer, range(9))

        script = script_of(9, HOOK_SHAPES, momentum=0.5)
        with mock.patch("torch.randn", first_factor):
            expected = Job(WORKERS, with_hook).results[0]
            run = launched(WORKERS, script, "powersgd:rank=2,warmup=2")
        self.assert_all_close(run.results, expected, 1e-4)
        uncompressed = launched(WORKERS, script).results[0]
        self.assertGreater(np.abs(uncompressed - expected).max(), 0.1)

    def test_demo_agrees_with_its_equations(self):
        def gradient(model, rank, step):
            return [x - target for x, target in zip(model, drawn(SHAPES, 1, rank, step))]

        blocks = [
            ((12, 20), (6, 5)),
            ((1, 20), (1, 5)),
            ((15, 18), (5, 6)),
            ((3, 4), (3, 4)),
            ((1, 1), (1, 1)),
        ]
        expected, margin = papers_oracle.demo(
            drawn(SHAPES, 0), gradient, blocks, WORKERS, 5, LR, decay=0.9, k=3, weight_decay=0.1
        )
        self.assertGreater(margin, 5e-6)
        script = script_of(5, momentum=0.5)  # DeMo replaces the optimizer, with its momentum.
        run = launched(WORKERS, script, "demo:decay=0.9,k=3,chunk=8,weight_decay=0.1")
        self.assert_all_close(run.results, flat(expected), 1e-5)

    def check_sparseloco(self, options, mean, steps):
        def gradient(model, rank, step):
            return [model[0] - flat(drawn(LONG_SHAPES, 1, rank, step))]

        start = flat(drawn(LONG_SHAPES, 0))
        expected, margin = papers_oracle.sparseloco(
            start, gradient, WORKERS, steps, LR, period=3, rate=0.8, decay=0.9, k=16, mean=mean
        )
        self.assertGreater(margin, 2e-5)
        spec = f"sparseloco:period=3,rate=0.8,decay=0.9,k=16{options}"
        run = launched(WORKERS, script_of(steps, LONG_SHAPES), spec, f"--steps={steps}")
        self.assert_all_close(run.results, expected, 1e-5)

    def test_sparseloco_agrees_with_its_equations(self):
        self.check_sparseloco("", papers_oracle.mean_of_workers, 12)

    def test_sparseloco_can_average_over_the_senders(self):
        """The run ends within a period, so finish() makes the last outer step."""
        self.check_sparseloco(",average=senders", papers_oracle.mean_of_senders, 11)

    def test_sparseloco_rejects_an_unknown_average(self):
        run = simulated(WORKERS, script_of(2), "sparseloco:average=sender", code=1)
        self.assertIn("use workers or senders", run.output)

    def test_a_sparseloco_checkpoint_of_0_6_0_means_the_mean_of_workers(self):
        def as_in_0_6_0(entry):
            entry["method"] = "sparseloco:decay=0.95,k=8,period=3,rate=1.0,seconds=0.0"

        def script(rank, size):
            return resuming(rank, size, as_in_0_6_0)

        for undisturbed, resumed in launched(WORKERS, script, SPECS[2]).results:
            np.testing.assert_array_equal(resumed, undisturbed)
        run = launched(WORKERS, script, f"{SPECS[2]},average=senders", code=1)
        self.assertIn("cannot continue from this checkpoint", run.output)

    def test_powersgd_recovers_from_a_gradient_of_zero(self):
        """As in an embedding with unused tokens, the matrix's first rows never get a gradient."""

        def prepare(model):
            steps = itertools.count()
            rows = torch.arange(12)[:, None]
            model.module.tensors[0].register_hook(lambda g: g * (rows >= 2) * (next(steps) > 0))

        result = launched(WORKERS, script_of(4, prepare=prepare), "powersgd").results[0]
        self.assertGreater(np.abs(result - flat(drawn(SHAPES, 0)))[40:240].max(), 0.1)

    def test_demo_spares_a_frozen_tensor(self):
        def script(rank, size):
            dist.init_process_group("gloo")
            model, optimizer = build()
            before = train(model, optimizer, range(3))
            model.module.tensors[1].requires_grad_(False)
            return np.flatnonzero(train(model, optimizer, range(3, 4)) == before).tolist()

        run = launched(WORKERS, script, SPECS[1])
        self.assertEqual(run.results, [list(range(240, 260))] * WORKERS)

    def test_simulated_and_real_workers_have_equal_bits(self):
        script = script_of(6, momentum=0.5)
        for spec in SPECS:
            with self.subTest(spec):
                real = launched(WORKERS, script, spec).results
                self.assert_all_close(simulated(WORKERS, script, spec).results, real[0], 0)

    def test_both_carriers_agree(self):
        script = script_of(6, momentum=0.5)
        for spec in SPECS:
            with self.subTest(spec):
                expected = launched(WORKERS, script, spec, "--carrier=chorale").results[0]
                run = launched(WORKERS, script, spec, "--carrier=torch")
                self.assert_all_close(run.results, expected, 1e-4)

    def test_a_resume_is_exact(self):
        """The delayed DiLoCo has an exchange in flight at the checkpoint."""
        for spec in [*SPECS, self.method_file(LATE_DILOCO), self.method_file(SHARED_VIEWS)]:
            with self.subTest(spec):
                for undisturbed, resumed in launched(WORKERS, resuming, spec).results:
                    np.testing.assert_array_equal(resumed, undisturbed)

    def test_an_entry_without_the_list_of_exchanges_resumes(self):
        def as_in_0_5_0(entry):
            del entry["pending"]
            entry["layout"] = 3

        run = launched(WORKERS, lambda rank, size: resuming(rank, size, as_in_0_5_0), SPECS[2])
        for undisturbed, resumed in run.results:
            np.testing.assert_array_equal(resumed, undisturbed)


class Costs(Case):
    def test_powersgd_sends_its_factors(self):
        run = simulated(WORKERS, script_of(4), "powersgd:rank=2,warmup=2")
        self.assertAlmostEqual(bytes_of_step(run, 2), ring_bytes(543), delta=1)
        self.assertAlmostEqual(bytes_of_step(run, 4), ring_bytes(POWERSGD_FLOATS), delta=1)

    def test_demo_sends_six_bytes_per_coefficient(self):
        run = simulated(WORKERS, script_of(3), "demo:k=3,chunk=8")
        coefficients = 3 * (2 * 4 + 4 + 3 * 3 + 1) + 1
        self.assertEqual(bytes_of_step(run, 3), (WORKERS - 1) * 6 * coefficients)

    def test_sparseloco_sends_two_bytes_per_value_and_eight_per_chunk(self):
        run = simulated(WORKERS, script_of(6, LONG_SHAPES), "sparseloco:period=3,k=16")
        self.assertEqual(bytes_of_step(run, 5), 0)
        self.assertEqual(bytes_of_step(run, 6), (WORKERS - 1) * 2 * (2 * 16 + 8))

    def test_torchs_hook_has_one_time_and_a_rings_bytes(self):
        script = script_of(12, HOOK_SHAPES, prepare=use_hook)
        runs = [simulated(WORKERS, script, "synchronous", "--platform=20Mbit/s") for _ in range(3)]
        for run in runs:
            self.assertEqual(run.column("simulated_s"), runs[0].column("simulated_s"))
            for step in range(4, 13):
                sent = bytes_of_step(run, step)
                self.assertAlmostEqual(sent, ring_bytes(POWERSGD_FLOATS), delta=1)

    def test_a_scripts_allreduce_gets_the_methods_algorithm(self):
        def prepare(model):
            model.register_forward_hook(lambda *_: dist.all_reduce(torch.ones(3000)))

        script = script_of(4, prepare=prepare)
        for line, sent in [
            ("local:period=9", ring_bytes(3000)),
            ("local:period=9,inner=one-shot", (WORKERS - 1) * 4 * 3000),
            ("local:period=9,inner=one-shot --wire=int8", ring_bytes(3000)),
            ("local:period=9 --script-allreduce=one-shot", (WORKERS - 1) * 4 * 3000),
        ]:
            with self.subTest(line):
                self.assertEqual(bytes_of_step(simulated(WORKERS, script, *line.split()), 3), sent)
        refused = simulated(WORKERS, script, "local", "--script-allreduce=gossip", code=2)
        self.assertEqual(refused.results, [])

    def test_an_allreduce_of_the_loss_takes_the_same_time_under_any_algorithm(self):
        def prepare(model):
            model.register_forward_hook(lambda *_: dist.all_reduce(torch.ones(1)))

        script = script_of(4, prepare=prepare)
        ring, one_shot = (
            simulated(5, script, f"local:period=9,inner={inner}").column("simulated_s")[3]
            for inner in ("ring", "one-shot")
        )
        self.assertEqual(ring, one_shot)
        self.assertGreater(ring, 3 * 0.01)

    def test_a_delayed_diloco_equals_the_built_in_one(self):
        """An exchange takes less than the delay of 2 steps on one link, and more on the other."""
        script = script_of(14, LONG_SHAPES)
        for link in ("20Mbit/s", "2Mbit/s"):
            with self.subTest(link):
                mine, built_in = (
                    simulated(WORKERS, script, spec, f"--platform={link}")
                    for spec in (self.method_file(LATE_DILOCO), "diloco:period=4,late=2,keep=0")
                )
                self.assert_all_close(mine.results, built_in.results[0], 1e-5)
                self.assertEqual(
                    mine.column("bytes_per_worker")[14], built_in.column("bytes_per_worker")[14]
                )
                for step, seconds in built_in.column("simulated_s").items():
                    self.assertAlmostEqual(mine.column("simulated_s")[step], seconds, delta=1e-4)

    def test_compressed_means_in_the_background_do_not_wait_for_each_other(self):
        path = self.method_file(
            "def step(w):\n"
            "    if w.steps % 4 == 1:\n"
            "        for half in w.parameters.chunk(2):\n"
            "            w.mean(half, 'all-pairs', wait=False)\n"
        )
        script = script_of(12, LONG_SHAPES)
        run = simulated(WORKERS, script, path, "--wire=int8", "--platform=5Mbit/s")
        self.assertGreater(bytes_of_step(run, 9), 0)
        self.assertAlmostEqual(run.column("simulated_s")[12], 12 * 0.01, delta=1e-4)

    def test_a_stated_time_counts_and_a_missing_one_is_named(self):
        free, timed = (
            simulated(WORKERS, script_of(6), f"sparseloco:period=3,seconds={seconds}")
            for seconds in (0, 0.25)
        )
        self.assertAlmostEqual(
            timed.column("simulated_s")[6] - free.column("simulated_s")[6], 0.5, 5
        )
        self.assertIn("counts as free", free.output)
        self.assertNotIn("counts as free", timed.output)


class Interface(Case):
    def test_a_mean_of_gradients_is_synchronous_training(self):
        path = self.method_file("def before_step(w):\n    w.gradient = w.mean(w.gradient)\n")
        script = script_of(5, momentum=0.5)
        expected = launched(WORKERS, script).results[0]
        self.assert_all_close(launched(WORKERS, script, path).results, expected, 1e-5)

    def test_tensors_have_their_names_and_are_views(self):
        path = self.method_file(
            "def before_step(w):\n    w.split(w.gradient)['tensors.1'].zero_()\n"
        )
        moved = launched(WORKERS, script_of(2), path).results[0] != flat(drawn(SHAPES, 0))
        self.assertEqual(np.flatnonzero(~moved).tolist(), list(range(240, 260)))

    def test_an_exchange_that_no_checkpoint_can_hold_is_named(self):
        path = self.method_file(
            "from collections import deque\n"
            "def start(w):\n    w.state['queue'] = deque()\n"
            "def step(w):\n    w.state['queue'].append(w.mean(w.parameters, wait=False))\n"
        )
        run = simulated(WORKERS, resuming, path, code=1)
        self.assertIn("keep it in a plain list", run.output)

    def test_misuse_gets_one_line(self):
        for source, message in [
            ("def step(w):\n    w.gradient\n", "use it in before_step"),
            ("def before_step(w):\n    w.gradient = w.gradient[1:]\n", "542 elements: use 543"),
            ("def step(w):\n    w.add_time(-1)\n", "is no duration"),
        ]:
            with self.subTest(message):
                run = simulated(WORKERS, script_of(2), self.method_file(source), code=1)
                self.assertIn(message, run.output)
