"""Compares double-buffered:predict=local with its equations, in plain torch and one process."""

import copy
import functools
import io
import unittest
from unittest import mock

import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale.torch
from tests.python.launchers import launched, simulated
from tests.python.support import Job, expect, init

SPEC = "double-buffered:predict=local"
WORKERS = 3
STEPS = 7
MOMENTUM = {"momentum": 0.9}


def build(sgd):
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 2))
    groups = [{"params": model[0].parameters(), "weight_decay": 0.1}]
    groups.append({"params": model[2].parameters()})
    return model, torch.optim.SGD(groups, 1, **sgd)


def set_rates(optimizer, step):
    for group, first in zip(optimizer.param_groups, (0.3, 0.2)):
        group["lr"] = first / (1 + step % 3)


def loss_of(model, step, rank):
    batch = torch.randn(6, 6, generator=torch.Generator().manual_seed(10 * step + rank))
    return (model(batch[:, :4]) - batch[:, 4:]).square().mean()


def flat(tensors):
    return torch.cat([each.detach().reshape(-1) for each in tensors])


def oracle(sgd, clip=None, predicts=True):
    """Return the common weights after each step, and after the end."""

    def apply(model, optimizer, gradients):
        for parameter, gradient in zip(model.parameters(), gradients):
            parameter.grad = gradient.clone()
        if clip:
            nn.utils.clip_grad_norm_(model.parameters(), clip)
        optimizer.step()
        return model

    model, optimizer = build(sgd)
    ahead, mean, history = [model] * WORKERS, None, []
    for step in range(STEPS):
        set_rates(optimizer, step)
        gradients = [
            torch.autograd.grad(loss_of(own, step, rank), own.parameters())
            for rank, own in enumerate(ahead)
        ]
        if mean:
            apply(model, optimizer, mean)
        if predicts:
            ahead = [apply(*copy.deepcopy((model, optimizer)), own) for own in gradients]
        mean = [sum(parts) / WORKERS for parts in zip(*gradients)]
        history.append(flat(model.parameters()))
    return torch.stack([*history, flat(apply(model, optimizer, mean).parameters())])


def train(model, optimizer, rank, steps, within_pass=None):
    history = []
    for step in steps:
        set_rates(optimizer, step)
        optimizer.zero_grad()
        common = flat(model.parameters())
        loss = loss_of(model, step, rank)
        if within_pass:
            within_pass(model, common)
        loss.backward()
        optimizer.step()
        history.append(flat(model.parameters()))
    return history


def wrapped(sgd=MOMENTUM, **options):
    model, optimizer = build(sgd)
    return model, chorale.torch.Method(model, optimizer, SPEC, **options)


def under_ddp():
    model, optimizer = build(MOMENTUM)
    return DDP(model), optimizer


def with_method(sgd, clip, rank, size):
    model, optimizer = wrapped(sgd, clip=clip)
    history = train(model, optimizer, rank, range(STEPS))
    optimizer.finish()
    return torch.stack([*history, flat(model.parameters())])


def script(rank, size, within_pass=None):
    init("gloo")
    return torch.stack(train(*under_ddp(), rank, range(STEPS), within_pass))


def replays(rank, size, capture_at):
    """Like a CUDA graph, the steps from `capture_at` on get their gradients without any hook."""
    init("gloo")
    model, optimizer = under_ddp()
    history = train(model, optimizer, rank, range(capture_at))
    before = flat(model.parameters())
    capturing = {"is_initialized": lambda: True, "is_current_stream_capturing": lambda: True}
    with mock.patch.multiple(torch.cuda, **capturing):
        loss_of(model.module, 0, rank)
    assert torch.equal(flat(model.parameters()), before)
    twin = build({})[0]
    for step in range(capture_at, STEPS):
        set_rates(optimizer, step)
        nn.utils.vector_to_parameters(flat(model.parameters()), twin.parameters())
        gradients = torch.autograd.grad(loss_of(twin, step, rank), twin.parameters())
        for parameter, gradient in zip(model.parameters(), gradients):
            parameter.grad = gradient
        optimizer.step()
        history.append(flat(model.parameters()))
    return torch.stack(history)


class Prediction(unittest.TestCase):
    def check(self, job, expected, tolerance=2e-6):
        self.assertEqual(len(job.results), WORKERS)
        self.assertLess((job.results[0] - expected).abs().max(), tolerance)
        for other in job.results[1:]:
            self.assertTrue(torch.equal(other, job.results[0]))

    def test_the_oracle_tells_the_two_rules_apart(self):
        self.assertGreater((oracle(MOMENTUM) - oracle(MOMENTUM, predicts=False)).abs().max(), 0.05)

    def test_each_form_of_sgd(self):
        for sgd, clip in (
            (MOMENTUM, None),
            ({}, None),
            ({**MOMENTUM, "nesterov": True}, 0.3),
            ({**MOMENTUM, "dampening": 0.5, "maximize": True}, 0.3),
        ):
            with self.subTest(sgd=sgd, clip=clip):
                job = Job(WORKERS, functools.partial(with_method, sgd, clip))
                self.check(job, oracle(sgd, clip))

    def test_an_unchanged_ddp_script(self):
        expected = oracle(MOMENTUM)[:-1]
        self.check(simulated(WORKERS, script, SPEC), expected)
        self.check(launched(WORKERS, script, f"{SPEC},inner=rhd", "--wire=f16"), expected, 2e-3)

    def test_a_closure(self):
        def work(rank, size):
            model, optimizer = wrapped()
            for step in range(STEPS):
                set_rates(optimizer, step)
                optimizer.zero_grad()
                optimizer.step(lambda step=step: loss_of(model, step, rank).backward())
            return flat(model.parameters())

        self.check(Job(WORKERS, work), oracle(MOMENTUM)[-2])

    def test_saves_and_evaluations_within_a_pass_get_the_common_weights(self):
        def look(model, common):
            assert torch.equal(flat(model.state_dict().values()), common)
            model.eval()
            loss_of(model, 0, 0)
            assert torch.equal(flat(model.parameters()), common)
            model.train()

        def work(rank, size):
            return torch.stack(train(*wrapped(), rank, range(STEPS), look))

        job = launched(WORKERS, functools.partial(script, within_pass=look), SPEC)
        self.check(job, oracle(MOMENTUM)[:-1])
        self.check(Job(WORKERS, work), oracle(MOMENTUM)[:-1])

    def test_a_resumed_run_equals_an_unbroken_one(self):
        def work(create, rank, size):
            init("gloo")
            pair, file = create(), io.BytesIO()
            train(*pair, rank, range(3))
            torch.save([each.state_dict() for each in pair], file)
            unbroken = train(*pair, rank, range(3, STEPS))
            pair = create()
            for each, state in zip(pair, torch.load(io.BytesIO(file.getvalue()))):
                each.load_state_dict(state)
            assert torch.equal(train(*pair, rank, range(3, STEPS))[-1], unbroken[-1])
            return unbroken[-1]

        expected = oracle(MOMENTUM)[-2]
        self.check(Job(WORKERS, functools.partial(work, wrapped)), expected)
        self.check(launched(WORKERS, functools.partial(work, under_ddp), SPEC), expected)

    def test_the_prediction_is_the_default(self):
        self.check(launched(WORKERS, script, "double-buffered"), oracle(MOMENTUM)[:-1])

    def test_the_default_gives_way_to_a_script_that_cannot_be_predicted(self):
        def bypasses(rank, size):
            init("gloo")
            model, optimizer = under_ddp()
            return torch.stack(train(model.eval(), optimizer, rank, range(STEPS)))

        def clamps(model, _):
            with torch.no_grad():
                model.module[0].bias.clamp_(-99, 99)

        expected = oracle(MOMENTUM, predicts=False)[:-1]
        self.check(launched(WORKERS, bypasses, "double-buffered"), expected)
        job = launched(WORKERS, functools.partial(script, within_pass=clamps), "double-buffered")
        self.check(job, job.results[0])
        self.assertIn("goes on as with predict=none", job.output)

    def test_a_cuda_graph_of_the_passes_needs_predict_none(self):
        for capture_at in 0, 1:
            work = functools.partial(replays, capture_at=capture_at)
            for spec in "double-buffered", SPEC:
                refused = launched(WORKERS, work, spec, code=1)
                self.assertRegex(refused.output, "CUDA graph.* pass predict=none")
                self.assertNotIn("warning", refused.output)
            job = launched(WORKERS, work, "double-buffered:predict=none")
            self.check(job, oracle(MOMENTUM, predicts=False)[:-1])

    def test_a_state_without_the_prediction_keeps_its_rule(self):
        def work(rank, size):
            model, optimizer = build(MOMENTUM)
            first = chorale.torch.Method(model, optimizer, "double-buffered:predict=none")
            train(model, first, rank, range(3))
            state = copy.deepcopy(first.state_dict())
            model, optimizer = build(MOMENTUM)
            second = chorale.torch.Method(model, optimizer, "double-buffered")
            second.load_state_dict(state)
            return train(model, second, rank, range(3, STEPS))[-1]

        self.check(Job(WORKERS, work), oracle(MOMENTUM, predicts=False)[-2])

    def test_what_cannot_be_predicted_is_an_error(self):
        def work(rank, size):
            model, optimizer = wrapped()
            with expect.assertRaisesRegex(chorale.Error, "not computed at the predicted weights"):
                train(model.eval(), optimizer, rank, range(2))
            for change in (
                lambda model, _: nn.init.zeros_(model[0].bias),
                lambda model, _: model[0].weight.data.mul_(0.99),
            ):
                with expect.assertRaisesRegex(chorale.Error, "changes its weights between"):
                    train(*wrapped(), rank, range(2), change)
            model = nn.Linear(2, 2)
            with expect.assertRaisesRegex(chorale.Error, "AdamW .*: use torch.optim.SGD"):
                chorale.torch.Method(model, torch.optim.AdamW(model.parameters()), SPEC).step()

        Job(1, work)
