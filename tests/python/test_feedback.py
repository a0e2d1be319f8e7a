"""Error feedback under DDP and in methods in Python belongs to the parameters.

The model is linear and the learning rate is 1. Steps with a zero gradient then empty the residuals,
after which the weights must be minus the sum of the gradients that were applied.
"""

import copy
import functools
import gc
import importlib.util
import math
import os
import tempfile
import unittest
import weakref
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale.torch
from chorale._training.exchanging import _feedback
from tests.python.launchers import launched
from tests.python.support import Job, init
from tests.python.test_method import assert_close, needs_cpu_scaler, values
from tests.python.test_takeover import EXAMPLES, script

WORKERS = 3
TOP_K = "top-k:ratio=0.25"
LENGTHS = (40, 24, 40)
STEPS = 6
EMPTYING_STEPS = 14
ROUTES = ("launcher", "method", "backend", "hook")


def gradient(step, rank):
    """The last parameter's is always zero."""
    generator = torch.Generator().manual_seed(10 * step + rank)
    flat = torch.randn(sum(LENGTHS), generator=generator) * (step < STEPS)
    flat[-LENGTHS[-1] :] = 0
    return flat


def expected(steps=range(STEPS)):
    return -sum(gradient(step, rank) for step in steps for rank in range(WORKERS)) / WORKERS


class Linear(nn.Module):
    def __init__(self):
        super().__init__()
        self.parts = nn.ParameterList(nn.Parameter(torch.zeros(length)) for length in LENGTHS)

    def forward(self, flat, first=0):
        pairs = list(zip(self.parts, flat.split(LENGTHS)))
        return sum(part @ factors for part, factors in pairs[first:])


def build(route, bucket_cap_mb=2e-4, **ddp):
    init("chorale" if route == "backend" else "gloo")
    model = Linear()
    if route != "without DDP":
        model = DDP(model, bucket_cap_mb=bucket_cap_mb, **ddp)
    optimizer = torch.optim.SGD(model.parameters(), 1)
    if route == "hook":
        model.register_comm_hook(dist.new_group(backend="chorale"), chorale.torch.allreduce_hook)
    if route in ("method", "without DDP"):
        optimizer = chorale.torch.Method(model, optimizer, "all-pairs")
    return model, optimizer


def run(route, function, wire=TOP_K):
    work = functools.partial(function, route)
    if route == "launcher":
        return launched(WORKERS, work, "all-pairs", f"--wire={wire}")
    return Job(WORKERS, work, CHORALE_WIRE=wire, CHORALE_ALLREDUCE="all-pairs")


def train(model, optimizer, rank, steps):
    for step in steps:
        optimizer.zero_grad()
        model(gradient(step, rank)).backward()
        optimizer.step()
    return values(model)


class Passes(unittest.TestCase):
    def check(self, work, right, routes=ROUTES):
        for route in routes:
            with self.subTest(route):
                job = run(route, work)
                assert_close(job.results, [right.tolist()] * WORKERS, 1e-5)
                self.assertNotIn("chorale: warning", job.output)

    def test_residuals_follow_their_parameters_into_rebuilt_buckets(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            early = train(model, optimizer, rank, range(1))
            assert early.count(0) > 1.5 * LENGTHS[-1], "Nothing was held back."
            return train(model, optimizer, rank, range(1, STEPS + EMPTYING_STEPS))

        self.check(work, expected())

    def test_a_discarded_gradient_leaves_nothing_and_an_accumulated_one_counts(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            for step in range(STEPS + EMPTYING_STEPS):
                model(gradient(step, rank)).backward()
                if step == 1:
                    continue
                if step not in (3, 4):
                    optimizer.step()
                (model if step % 2 else optimizer).zero_grad()
            return values(model)

        self.check(work, expected([0, 1, 2, 5]))

    def test_an_unused_parameter_keeps_its_residual_for_later(self):
        def work(route, rank, size, set_to_none=True, **ddp):
            model, optimizer = build(route, find_unused_parameters=True, **ddp)
            for step in range(STEPS + 4 + EMPTYING_STEPS):
                optimizer.zero_grad(set_to_none=set_to_none)
                model(gradient(step, rank), first=int(STEPS <= step < STEPS + 4)).backward()
                optimizer.step()
            return values(model)

        self.check(work, expected(), ("launcher", "backend", "without DDP"))
        for has_views in False, True:
            in_place = functools.partial(work, set_to_none=False, gradient_as_bucket_view=has_views)
            self.check(in_place, expected(), ("launcher", "backend"))

    def test_a_frozen_parameter_does_not_crowd_out_the_others(self):
        def work(route, rank, size):
            init("chorale")
            model = DDP(Linear(), find_unused_parameters=True)
            optimizer = torch.optim.SGD(model.parameters(), 1)
            train(model, optimizer, rank, range(STEPS))
            optimizer.zero_grad(set_to_none=True)
            model.module.parts[0].requires_grad_(False)
            return train(model, optimizer, rank, [STEPS] * EMPTYING_STEPS)[LENGTHS[0] :]

        self.check(work, expected()[LENGTHS[0] :], ["backend"])

    def test_residuals_pass_to_a_new_wrapper_of_the_module(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            train(model, optimizer, rank, range(3))
            module = model.module
            del model
            gc.collect()
            return train(DDP(module), optimizer, rank, range(3, STEPS + EMPTYING_STEPS))

        self.check(work, expected(), ("launcher", "backend"))

    def test_an_overflow_is_sent_by_every_format_and_leaves_nothing(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            outlier = gradient(0, rank)
            outlier[3] = math.inf if rank == 1 else 0
            model(outlier).backward()
            assert not model.module.parts[0].grad.isfinite().all()
            for parameter in model.parameters():
                parameter.grad = None
            return train(model, optimizer, rank, range(STEPS, STEPS + 2))

        for wire in TOP_K, "random-k:ratio=0.1", "sign", "int8":
            self.assertEqual(run("launcher", work, wire).results[1], [0] * sum(LENGTHS), wire)

    @needs_cpu_scaler
    def test_the_loss_scale_may_change_in_every_step(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            scaler = torch.amp.GradScaler("cpu", growth_interval=1)
            for step in range(STEPS + EMPTYING_STEPS):
                flat = gradient(step, rank)
                flat[0] += 1e36 * ((step, rank) == (3, 1))
                optimizer.zero_grad()
                scaler.scale(model(flat)).backward()
                scaler.step(optimizer)
                scaler.update()
            return values(model)

        self.check(work, expected([0, 1, 2, 4, 5]))

    def test_a_return_to_the_initial_state_drops_the_residuals(self):
        def work(route, rank, size):
            parts = build(route)
            states = copy.deepcopy([part.state_dict() for part in parts])
            train(*parts, rank, range(3))
            for part, state in zip(parts, states):
                part.load_state_dict(state)
            return train(*parts, rank, [STEPS] * 2)

        self.check(work, torch.zeros(sum(LENGTHS)), ["launcher", "backend"])

    def test_join_divides_as_without_compression(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            with model.join(divide_by_initial_world_size=False):
                return train(model, optimizer, rank, range(1 + (rank == 0)))

        result = run("backend", work, "top-k:ratio=1").results[0]
        assert_close(result, expected([0]) - gradient(1, 0), 1e-5)

    def test_residuals_end_with_their_model(self):
        def work(route, rank, size):
            model, optimizer = build(route)
            train(model, optimizer, rank, range(3))
            feedback = weakref.ref(_feedback.of_model[model])
            del model, optimizer
            gc.collect()
            gc.collect()  # The first collection frees the reducer, which owns the hook.
            assert feedback() is None
            model = DDP(Linear(), bucket_cap_mb=2e-4)
            return train(model, torch.optim.SGD(model.parameters(), 1), rank, [STEPS] * 3)

        self.check(work, torch.zeros(sum(LENGTHS)), ["backend"])


def saves_or_resumes(folder, route, rank, size, saver=None, **ddp):
    model, optimizer = build(route, **ddp)
    path = f"{folder}/{rank if saver is None else saver}"
    if os.path.exists(path):
        for part, state in zip((model, optimizer), torch.load(path)):
            part.load_state_dict(state)
    else:
        train(model, optimizer, rank, range(3))
        torch.save([model.state_dict(), optimizer.state_dict()], path)
    return train(model, optimizer, rank, range(3, STEPS))


def averages_by_hand(tensor_of, set_to_none, route, rank, size):
    init("chorale")
    options = chorale.torch.Options(wire=os.environ["CHORALE_WIRE"])
    group = dist.new_group(backend="chorale", pg_options=options)
    model = Linear()
    optimizer = torch.optim.SGD(model.parameters(), 1)
    for step in range(STEPS + EMPTYING_STEPS):
        optimizer.zero_grad(set_to_none=set_to_none)
        loss = model(gradient(step, rank))
        loss.backward()
        for parameter in model.parameters():
            dist.all_reduce(tensor_of(parameter.grad), group=group)
            parameter.grad /= size
        optimizer.step()
        # These new tensors leave no residual.
        dist.all_reduce(loss.detach().clone())
        dist.all_reduce(torch.ones(5), dist.ReduceOp.MAX)
        dist.all_reduce(torch.ones(5, dtype=torch.int64))
    return values(model)


class OwnAllreduces(unittest.TestCase):
    WARNING = "chorale: warning: all_reduce gets new memory for a tensor of shape (40,)"

    def check_loss(self, work):
        with self.assertRaisesRegex(AssertionError, "(?s)codes .1, 1, 1.*--allow=lost-residuals"):
            run("backend", work)
        with mock.patch.dict(os.environ, CHORALE_ALLOW="lost-residuals"):
            self.assertEqual(run("backend", work).output.count(self.WARNING), 1)

    def test_reused_gradients_keep_their_residuals(self):
        job = run("backend", functools.partial(averages_by_hand, torch.detach, False))
        assert_close(job.results, [expected().tolist()] * WORKERS, 1e-5)
        self.assertNotIn("chorale: warning", job.output)

    def test_new_gradients_stop_the_run_if_the_format_has_residuals(self):
        work = functools.partial(averages_by_hand, torch.detach, True)
        self.check_loss(work)
        self.assertNotIn("chorale: warning", run("backend", work, "bf16").output)

    def test_so_do_reused_gradients_that_the_library_gets_as_copies(self):
        work = functools.partial(averages_by_hand, lambda flat: flat.view(2, -1).t(), False)
        self.check_loss(work)


class Checkpoints(unittest.TestCase):
    def test_a_resumed_run_has_the_bits_of_an_uninterrupted_one(self):
        for route, wire in zip(ROUTES, (TOP_K, "sign", "random-k:ratio=0.3", "int8")):
            with self.subTest(route), tempfile.TemporaryDirectory() as folder:
                work = functools.partial(saves_or_resumes, folder)
                whole, resumed = run(route, work, wire), run(route, work, wire)
                self.assertEqual(resumed.results, whole.results)
                self.assertNotIn("chorale: warning", resumed.output)

    def test_so_it_has_after_a_load_before_ddp_and_under_a_method_in_python(self):
        with tempfile.TemporaryDirectory() as folder:
            source = (EXAMPLES / "my_diloco.py").read_text()
            with open(f"{folder}/pairs.py", "w") as file:
                file.write(source.replace("worker.mean(", "mean(worker, "))
                file.write("\ndef mean(worker, x): return worker.mean(x, 'all-pairs')\n")
            for method in "all-pairs", f"{folder}/pairs.py:period=1":
                whole, _, resumed = (
                    launched(
                        3, functools.partial(script, **part), method, "--wire=random-k:ratio=0.3"
                    )
                    for part in ({}, {"last": 4, "folder": folder}, {"first": 4, "folder": folder})
                )
                self.assertEqual(resumed.results, whole.results, method)

    def test_a_resume_that_would_lose_the_updates_of_other_ranks_stops(self):
        for method in "all-pairs", "diloco:period=2,inner=all-pairs":
            for wire, code in (TOP_K, 1), ("int8", 0):
                with self.subTest(method, wire=wire), tempfile.TemporaryDirectory() as folder:
                    work = functools.partial(saves_or_resumes, folder, "launcher")
                    launched(WORKERS, work, method, f"--wire={wire}")
                    resume = functools.partial(
                        launched,
                        WORKERS,
                        functools.partial(work, saver=0),
                        method,
                        f"--wire={wire}",
                    )
                    cure = "on each rank (--allow=lost-residuals"
                    self.assertEqual(cure in resume(code=code).output, code == 1)
                    allowed = resume("--allow=lost-residuals")
                    self.assertEqual(allowed.output.count("held back as residuals"), code)

    @unittest.skipUnless(
        importlib.util.find_spec("torch.distributed.tensor"), "this torch has no FSDP2"
    )
    def test_a_distributed_checkpoint_loads_with_and_without_residuals(self):
        from torch.distributed import checkpoint
        from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict

        def work(route, rank, size):
            model, optimizer = build(route)
            optimizer.param_groups[0]["momentum"] = 0.5
            resumes = bool(os.listdir(folder))
            train(model, optimizer, rank, range(0 if resumes else 3))
            names = ("model_state_dict", "optim_state_dict")
            state = dict(zip(names, get_state_dict(model, optimizer)))
            (checkpoint.load if resumes else checkpoint.save)(state, checkpoint_id=folder)
            if resumes:
                set_state_dict(model, optimizer, **state)
            return train(model, optimizer, rank, range(3, STEPS))

        with tempfile.TemporaryDirectory() as folder:
            self.assertEqual(run("backend", work).results, run("backend", work).results)
        with tempfile.TemporaryDirectory() as folder:
            run("launcher", work, "f32")
            self.assertNotIn("chorale: warning", run("launcher", work).output)
