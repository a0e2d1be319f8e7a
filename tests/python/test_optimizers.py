"""Optimizers that make passes, keep weights or communicate.

One start of the workers runs many trainings.
"""

import contextlib
import functools
import io
import random
import re
import unittest

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from tests.python import optimizers, oracle
from tests.python.launchers import launched, simulated
from tests.python.support import Job
from tests.python.test_method import SGD, assert_close, network, scalar, values
from tests.python.test_takeover import STEPS, loss_of, needs_fsdp2

IN_TORCH = {
    name: functools.partial(rule, lr=0.02)
    for name, rule in vars(torch.optim).items()
    if isinstance(rule, type) and name not in ("Optimizer", "SparseAdam")
}
IN_TORCH["LBFGS"] = functools.partial(torch.optim.LBFGS, lr=0.1, max_iter=3)
OTHERS = {
    name: rule
    for name, rule in vars(optimizers).items()
    if isinstance(rule, type) and rule.__module__ == optimizers.__name__ and name != "Base"
}
OTHERS["ZeRO"] = lambda parameters: ZeroRedundancyOptimizer(
    list(parameters), torch.optim.SGD, lr=0.05
)
RULES = {**IN_TORCH, **OTHERS}


def heard(function, *arguments, **named):
    """Return the function's result or its refusal, and its warnings."""
    with contextlib.redirect_stderr(io.StringIO()) as text:
        try:
            result = function(*arguments, **named)
        except chorale.Error as error:
            result = str(error)
    return result, re.findall("chorale: warning: (.*)", text.getvalue())


def make_step(model, optimizer, loss, by_closure=False):
    def closure():
        model.zero_grad()
        value = loss(model)
        value.backward()
        return value

    if isinstance(optimizer, torch.optim.LBFGS) or by_closure:
        return optimizer.step(closure)
    closure()
    if isinstance(optimizer, optimizers.TwoCallSam):
        optimizer.climb()
        closure()
        return optimizer.descend()
    return optimizer.step(closure) if isinstance(optimizer, optimizers.Sam) else optimizer.step()


def matrices(seed=5):
    """Muon takes only matrices."""
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(5, 7, bias=False), nn.Tanh(), nn.Linear(7, 1, bias=False))


def train(name, data, seed=5, by_closure=False):
    model = DDP(matrices(seed))
    optimizer = RULES[name](model.parameters())
    for step in range(STEPS):
        make_step(model, optimizer, lambda model, step=step: loss_of(model, step, data), by_closure)
    return values(model)


def each(rank, size, names):
    dist.init_process_group("gloo")
    return {name: heard(train, name, rank) for name in names}


class Optimizers(unittest.TestCase):
    def test_with_equal_data_local_sgd_gives_the_weights_of_ddp(self):
        """On two workers, a mean of equal values is exact."""

        def work(rank, size):
            dist.init_process_group("gloo")
            draw = random.Random(seed)
            return {
                name: heard(
                    train,
                    name,
                    draw.random(),
                    draw.randrange(99),
                    name in IN_TORCH and draw.random() < 0.5,
                )
                for name in RULES
            }

        for seed in 1, 2:
            right, found = (
                Job(2, work).results[0],
                launched(2, work, f"local:period={seed + 1}").results[0],
            )
            for name, (weights, warnings) in found.items():
                with self.subTest(name, seed=seed):
                    self.assertEqual(weights, right[name][0])
                    self.assertTrue(name in OTHERS or not warnings, warnings)

    def test_closures_and_master_weights_agree_with_an_independent_implementation(self):
        def expected(name, method):
            """The oracle's single step is the optimizer's whole step.

            Master weights are plain momentum in float32.
            """

            class Driver(optimizers.Base):
                def step(self):
                    make_step(
                        current[0],
                        self.__dict__.setdefault("inner", RULES[name](self.tensors)),
                        current[1],
                    )

            def loss(model, step, rank):
                current[:] = model, lambda model: loss_of(model, step, rank)
                return loss_of(model, step, rank)

            current = []
            return oracle.train(
                method,
                matrices(),
                functools.partial(SGD, momentum=0.5) if "Master" in name else Driver,
                [
                    [functools.partial(loss, step=step, rank=rank) for step in range(STEPS)]
                    for rank in range(3)
                ],
            )

        names = "Sam", "TwoCallSam", "LBFGS", "Master", "MasterWrapper", "Lion"
        for method in "gossip", "diloco":
            results = launched(
                3, functools.partial(each, names=names), oracle.SPECS[method]
            ).results
            for name in names:
                with self.subTest(name, method=method):
                    self.assertEqual(results[0][name][1], [])
                    assert_close(
                        [found[name][0] for found in results],
                        expected(name, method),
                        1e-4 if name == "LBFGS" else 1e-5,
                    )

    def test_a_method_that_needs_the_gradient_first_refuses_only_other_weights(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            return [
                heard(train, name, rank, by_closure=closure)[0]
                for name, closure in [
                    ("Adam", False),
                    ("Adam", True),
                    ("Sam", False),
                    ("LBFGS", False),
                ]
            ]

        plain, by_closure, *refused = launched(3, work, "gradient-tracking").results[1]
        self.assertEqual(plain, by_closure)
        for message in refused:
            self.assertIn("calls its closure at other weights", message)

    def test_the_loss_of_a_closure_belongs_to_its_step(self):
        def work(rank, size, by_closure):
            dist.init_process_group("gloo")
            return train("SGD", rank, by_closure=by_closure)

        for method in "synchronous", "gossip":
            plain, found = (
                simulated(3, functools.partial(work, by_closure=flag), method)
                for flag in (False, True)
            )
            self.assertEqual(len(found.rows), len(plain.rows))
            self.assertEqual(
                (found.results, found.rows),
                (
                    plain.results,
                    [{**row, "script": own["script"]} for row, own in zip(plain.rows, found.rows)],
                ),
            )

    def test_the_loss_of_a_line_search_is_that_of_its_first_point(self):
        run = simulated(2, functools.partial(each, names=["LBFGS"]), "gossip")
        assert_close(
            [run.column("training_loss")[1]],
            [sum(loss_of(matrices(), 0, rank).item() for rank in range(2)) / 2],
        )

    def test_method_clips_the_gradient_of_a_closure(self):
        def work(rank, size):
            model = scalar()
            optimizer = chorale.torch.Method(
                model, torch.optim.SGD(model.parameters(), 1), "local", clip=2.5
            )
            loss = make_step(
                model,
                optimizer,
                lambda model: model(torch.tensor([1.0 + rank])) + 7,
                by_closure=True,
            )
            return loss.item(), model.weight.item()

        job = Job(3, work)
        assert_close(job.results, [(7, -1), (7, -2), (7, -2.5)], 1e-5)
        self.assertNotIn("warning", job.output)

    def test_collectives_and_lagging_copies_are_named(self):
        refused = "Owners", "GatheredUpdates", "ZeRO"
        right = "Lookahead", "LookaheadInState", "Prodigy"
        work = functools.partial(each, names=["CommonNorm", *right, *refused])
        for found in (
            launched(3, work, "local:period=2").results[0],
            simulated(3, work, "gossip:graph=one-way-ring").results[0],
        ):
            for name in refused:
                self.assertRegex(
                    found[name][0], "gives all replicas the same weights.*single device"
                )
            self.assertRegex(" ".join(found["CommonNorm"][1]), "calls allreduce between the")
            for name in right:
                self.assertEqual((type(found[name][0]), found[name][1]), (list, []), name)

    def test_an_optimizer_that_undoes_the_exchanges_is_stopped(self):
        copies = {"DualAveraging": "start", "Madgrad": "start"}
        copies.update(ScheduleFree="z", MirrorDescent="z")
        for name, copy in copies.items():
            run = launched(3, functools.partial(each, names=[name]), "local:period=2", code=1)
            self.assertRegex(run.output, f"{name} undoes every exchange, .* copy '{copy}'")

    def test_masters_of_bfloat16_follow_a_worker_that_has_only_zeros(self):
        def work(rank, size):
            dist.init_process_group("chorale")  # gloo in torch 1.13 has no bfloat16.
            model = DDP(scalar(torch.bfloat16))
            optimizer = optimizers.Master(model.parameters())
            for _ in range(81):
                make_step(
                    model,
                    optimizer,
                    lambda model: 5 * rank * (model(torch.ones(1).bfloat16()) - 4).square(),
                )
            return model.module.weight.item()

        for method in "local:period=2", "gossip":
            assert_close(launched(2, work, method).results, [4, 4], 0.04)

    def test_the_masters_of_a_later_optimizer_follow_the_exchanges(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            found = []
            plain = functools.partial(torch.optim.SGD, lr=0.05, momentum=0.5)
            for later in optimizers.Master, plain:
                model = DDP(matrices())
                torch.manual_seed(rank)
                for rule in plain, later:
                    optimizer = rule(model.parameters())
                    for _ in range(6):
                        make_step(model, optimizer, lambda m: m(torch.randn(4, 5)).square().mean())
                found.append(values(model))
            return found

        for with_masters, without in launched(3, work, "local:period=2").results:
            assert_close(with_masters, without, 1e-6)

    def test_an_optimizer_outside_ddp_gets_its_closure(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            train("SGD", rank)
            model = network()
            make_step(model, RULES["LBFGS"](model.parameters()), lambda model: loss_of(model, 0, 0))
            return values(model)

        self.assertEqual(launched(2, work, "gossip").results, Job(2, work).results)

    def test_a_closure_may_step_another_optimizer(self):
        def work(rank, size):
            def loss(model):
                make_step(inner, second, lambda model: model(torch.tensor([1.0 + rank])))
                return model(torch.tensor([3.0 * rank]))

            dist.init_process_group("gloo")
            outer, inner = DDP(scalar()), DDP(scalar())
            first, second = (torch.optim.SGD(model.parameters(), 1) for model in (outer, inner))
            for _ in range(2):
                make_step(outer, first, loss, by_closure=True)
            return values(outer) + values(inner)

        assert_close(launched(3, work, "local:period=2").results, [[-6, -4]] * 3)

    @needs_fsdp2
    def test_the_divisor_of_fsdp2_covers_all_replicas(self):
        def work(rank, size):
            from torch.distributed.fsdp import fully_shard

            dist.init_process_group("gloo")
            mesh, found = dist.init_device_mesh("cpu", (2, 2), mesh_dim_names=("copy", "shard")), []
            for divisor in None, 1.0, 3.0, 8.0:
                model = fully_shard(network(), mesh=mesh)
                model.set_force_sum_reduction_for_comms(True)
                if divisor:
                    model.set_gradient_divide_factor(divisor)
                optimizer = SGD(model.parameters(), lr=0.01)
                for step in range(4):
                    make_step(
                        model, optimizer, lambda model, step=step: loss_of(model, step, rank % 2)
                    )
                found.append(
                    torch.cat([p.full_tensor().flatten() for p in model.parameters()]).tolist()
                )
            dist.barrier()
            return found

        on_equal_batches = launched(4, work, "local:period=3", "--allow=equal-batches")
        assert_close(on_equal_batches.results, Job(4, work).results)
