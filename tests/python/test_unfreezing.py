"""Parameters that come under a method in the middle of a run.

The oracle is a run whose method has all parameters from the start. Until a parameter has a
gradient, it stays as it is there too.
"""

import functools
import os
import tempfile
import unittest

import torch
from torch.nn.parallel import DistributedDataParallel as DDP

from chorale.torch import Method
from tests.python.launchers import launched, simulated
from tests.python.support import Job, init
from tests.python.test_method import assert_close, network, values
from tests.python.test_takeover import loss_of

STEPS = 11
THAW = 4
DILOCO = "diloco:period=3"


def work(rank, size, how="unfreeze", wraps=False, folder=None, stop=None):
    init("gloo")
    inner = network()
    inner[0].requires_grad_(how == "oracle")
    model = inner if wraps else DDP(inner)
    optimizer = torch.optim.SGD((inner[2] if how in ("add", "new") else inner).parameters(), 0.05)
    if wraps:
        optimizer = Method(model, optimizer)
    first = 0
    if folder and os.path.exists(f"{folder}/{rank}"):
        first = stop
        for part, state in zip((inner, optimizer), torch.load(f"{folder}/{rank}")):
            part.load_state_dict(state)
    for step in range(first, STEPS):
        inner[0].requires_grad_(step >= THAW)
        if (step, how) == (THAW, "add"):
            optimizer.add_param_group({"params": inner[0].parameters()})
        if (step, how) == (THAW, "new"):
            optimizer = torch.optim.SGD(inner.parameters(), 0.05)
        if step == stop:
            torch.save([inner.state_dict(), optimizer.state_dict()], f"{folder}/{rank}")
        optimizer.zero_grad(set_to_none=True)
        loss_of(model, step, rank).backward()
        optimizer.step()
    if wraps:
        optimizer.finish()
    return values(inner)


def run(spec, wraps=False, *options, code=0, **choices):
    script = functools.partial(work, wraps=wraps, **choices)
    if wraps:
        return Job(3, script, CHORALE_METHOD=spec)
    return launched(3, script, spec, f"--steps={STEPS}", *options, code=code)


class Unfreezing(unittest.TestCase):
    def test_the_method_keeps_its_phase_and_its_state(self):
        for spec, how, wraps in (
            (DILOCO, "unfreeze", False),
            (f"{DILOCO},late=2", "add", True),
            ("slowmo:period=3", "new", False),
            ("gossip", "unfreeze", True),
            ("gossip:order=overlapped", "add", False),
            ("double-buffered", "unfreeze", False),
            ("ring", "add", True),
            ("powersgd:rank=1", "unfreeze", True),
        ):
            with self.subTest(spec):
                job = run(spec, wraps, how=how)
                assert_close(job.results, run(spec, wraps, how="oracle").results)
                self.assertNotIn("warning", job.output)

    def test_a_simulation_has_the_same_weights_and_all_steps(self):
        simulation = simulated(3, work, DILOCO, f"--steps={STEPS}")
        self.assertEqual(simulation.results, run(DILOCO).results)
        self.assertEqual(max(simulation.column("training_loss")), STEPS)

    def test_a_resume_is_exact_although_the_script_starts_frozen(self):
        for wraps in False, True:
            for stop in THAW, THAW + 1:
                with self.subTest(wraps=wraps, stop=stop), tempfile.TemporaryDirectory() as folder:
                    whole, resumed = (run(DILOCO, wraps, folder=folder, stop=stop) for _ in "12")
                    self.assertEqual(resumed.results, whole.results)

    def test_a_method_whose_state_cannot_grow_starts_anew_only_if_that_is_allowed(self):
        spec, cause = "diloco:period=2,fragments=2", "after step 4, by 0.weight, 0.bias: .* anew"
        self.assertRegex(run(spec, code=1).output, f"{cause}.*--allow=lost-state")
        job = run(spec, False, "--allow=lost-state")
        self.assertEqual(job.results, job.results[:1] * 3)
        self.assertRegex(job.output, cause)

    def test_a_frozen_layer_rests_once_its_last_progress_is_averaged(self):
        def freezes(rank, size):
            init("gloo")
            model = DDP(network(), find_unused_parameters=True)
            optimizer = torch.optim.SGD(model.parameters(), 0.05)
            history = []
            for step in range(20):
                model.module[0].requires_grad_(step < THAW)
                optimizer.zero_grad(set_to_none=True)
                loss_of(model, step, rank).backward()
                optimizer.step()
                history.append((values(model.module[0]), values(model.module[2])))
            return history[11:]

        for spec in (
            DILOCO,
            f"{DILOCO},keep=0.5",
            f"{DILOCO},late=1,fragments=2",
            "slowmo:period=3",
            "noloco:period=3,graph=complete,gamma=1",
        ):
            with self.subTest(spec):
                histories = launched(3, freezes, spec).results
                frozen = [layer for history in histories for layer, _ in history]
                tolerance = 1e-6 if "noloco" in spec else 0  # It mixes equal weights again.
                assert_close(frozen, frozen[:1] * len(frozen), tolerance)
                self.assertNotEqual(histories[0][0][1], histories[0][-1][1])

    def test_an_asynchronous_outer_momentum_that_would_move_a_frozen_layer_stops_the_run(self):
        def freezes(rank, size, first):
            init("gloo")
            model = DDP(network(), find_unused_parameters=True)
            optimizer = torch.optim.SGD(model.parameters(), 0.05)
            history = []
            for step in range(24):
                model.module[0].requires_grad_(step < first)
                optimizer.zero_grad(set_to_none=True)
                loss_of(model, step, rank).backward()
                optimizer.step()
                history.append(values(model.module[0]))
            return history[15:]

        for spec in (
            f"{DILOCO},inner=quorum",
            "async-diloco:period=3,update=delayed",
            "noloco:period=3,graph=quorum",
        ):
            with self.subTest(spec):
                late, at_once = (functools.partial(freezes, first=first) for first in (THAW, 0))
                output = simulated(3, late, spec, "--steps=24", code=1).output
                self.assertIn("0.weight, 0.bias: frozen, but moved by the outer momentum", output)
                for work, method in (at_once, spec), (late, f"{spec},momentum=0"):
                    for history in simulated(3, work, method, "--steps=24").results:
                        assert_close(history, history[:1] * len(history), 1e-6)

    def test_synchronous_ddp_leaves_them_out_and_is_stopped(self):
        self.assertIn(
            "step 6: 0.weight, 0.bias: updated by SGD, but not", run("ring", code=1).output
        )
