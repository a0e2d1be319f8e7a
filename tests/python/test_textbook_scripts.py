"""Trainings with several kinds of passes run as under --own-model, and only their reads average."""

import collections
import copy
import functools
import itertools
import math
import re
import unittest

import numpy
import torch
import torch.distributed as dist
from torch import nn
from torch.nn import functional
from torch.nn.parallel import DistributedDataParallel as DDP

from tests.python.generated.messages import warnings
from tests.python.launchers import launched
from tests.python.test_method import assert_close
from tests.python.test_read_rule import averages_in
from tests.python.test_reads import floats

STEPS = 36
SAVED_AFTER = (1, 17, STEPS)
PERIOD = 10
WIDTH = 400  # The checks send a few kilobytes, whatever the size of the model.
updates = collections.Counter()  # by the optimizer, on each worker


def mlp(inputs, outputs):
    return nn.Sequential(nn.Linear(inputs, WIDTH), nn.Tanh(), nn.Linear(WIDTH, outputs))


def adam(module):
    return torch.optim.Adam([p for p in module.parameters() if p.requires_grad], 0.01)


def update(optimizer, loss):
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    updates[optimizer] += 1


def batch():
    inputs = torch.randn(16, 6)
    return inputs, inputs[:, :3].argmax(1)


# Each script yields after each step. The value is the module that it would save.


class Byol(nn.Module):
    def __init__(self):
        super().__init__()
        self.predictor = mlp(6, 6)
        self.online = nn.Sequential(mlp(6, 6), nn.BatchNorm1d(6), mlp(6, 6))
        self.target = copy.deepcopy(self.online).requires_grad_(False)

    def forward(self, first, second):
        with torch.no_grad():
            wanted = self.target(second)
        return -functional.cosine_similarity(self.predictor(self.online(first)), wanted).mean()


@torch.no_grad()
def follow(target, online):
    for old, new in zip(target.parameters(), online.parameters()):
        old.data = 0.9 * old.data + 0.1 * new.data


def views():
    inputs, _ = batch()
    return [inputs + 0.2 * torch.randn_like(inputs) for _ in range(2)]


def byol():
    pair = Byol()
    model, optimizer = DDP(pair, broadcast_buffers=False), adam(pair)
    while True:
        update(optimizer, model(*views()))
        follow(pair.target, pair.online)
        yield pair


def byol_with_the_target_apart():
    online = DDP(nn.Sequential(mlp(6, 6), mlp(6, 6)))
    target, optimizer = copy.deepcopy(online.module[0]), adam(online)
    while True:
        first, second = views()
        with torch.no_grad():
            wanted = target.eval()(second)
        update(optimizer, -functional.cosine_similarity(online(first), wanted).mean())
        follow(target, online.module[0])
        yield target


def policy_gradient(acting):
    policy = DDP(mlp(6, 2))
    optimizer = adam(policy)
    while True:
        states = torch.randn(int(torch.randint(2, 7, ())), 6)
        with acting():
            choices = [torch.distributions.Categorical(logits=policy.module(s)) for s in states]
            actions = torch.tensor([choice.sample().item() for choice in choices])
        rewards = (actions == (states[:, 0] > 0)).float() - 0.5
        losses = functional.cross_entropy(policy(states), actions, reduction="none")
        update(optimizer, (rewards * losses).mean())
        yield policy


def adversarial_training():
    model = DDP(mlp(6, 3))
    optimizer = adam(model)
    while True:
        inputs, labels = batch()
        model.eval()
        for _ in range(2):
            loss = functional.cross_entropy(model.module(inputs.requires_grad_()), labels)
            inputs = inputs.detach() + 0.05 * torch.autograd.grad(loss, inputs)[0].sign()
        model.train()
        update(optimizer, functional.cross_entropy(model(inputs), labels))
        yield model


def gan(generating, critic_steps):
    generator, critic = DDP(mlp(4, 6)), DDP(mlp(6, 1))
    of_generator, of_critic = adam(generator), adam(critic)
    while True:
        for _ in range(critic_steps):
            with generating():
                fake = generator.module(torch.randn(16, 4)).detach()
            real, wrong = critic(torch.cat([batch()[0] + 1, fake])).chunk(2)
            update(of_critic, (functional.softplus(-real) + functional.softplus(wrong)).mean())
        scores = critic.module(generator(torch.randn(16, 4)))
        update(of_generator, functional.softplus(-scores).mean())
        yield generator


def distillation():
    teacher, student = mlp(6, 3), DDP(mlp(6, 3))
    optimizer = adam(student)
    while True:
        inputs, _ = batch()
        with torch.no_grad():
            wanted = teacher.eval()(inputs).softmax(1)
        update(optimizer, functional.cross_entropy(student(inputs), wanted))
        yield student


SCRIPTS = [
    byol,
    byol_with_the_target_apart,
    functools.partial(policy_gradient, torch.no_grad),
    functools.partial(policy_gradient, torch.enable_grad),
    adversarial_training,
    functools.partial(gan, torch.enable_grad, 1),
    functools.partial(gan, torch.no_grad, 3),
    distillation,
]


def trains(rank, size, script, saves):
    """Return the own parameters after each step, those that rank 0 has saved, and the work."""
    dist.init_process_group("gloo")
    torch.manual_seed(rank)
    own, saved = {}, {}
    for number, module in enumerate(itertools.islice(script(), STEPS), 1):
        own[number] = floats(module.parameters())
        if saves and rank == 0 and number in SAVED_AFTER:
            state = module.state_dict()
            saved[number] = floats(state[name] for name, _ in module.named_parameters())
    work = [(len(floats(each.param_groups[0]["params"])), steps) for each, steps in updates.items()]
    return own, saved, work


def bytes_of(method, elements, steps):
    """Gossip sends the model to one peer in each step, and a ring of 3 sends 4/3 of it."""
    models = steps if method == "gossip" else 4 / 3 * math.ceil(steps / PERIOD)
    return models * 4 * elements


def bytes_in(output):
    return int(re.search(r"rank 0 sent ([\d,]+) bytes", output)[1].replace(",", ""))


class Textbook(unittest.TestCase):
    def test_each_script_saves_the_average_and_otherwise_sends_only_its_methods_bytes(self):
        for script, method in itertools.product(SCRIPTS, ["gossip", f"diloco:period={PERIOD}"]):
            with self.subTest(script=script, method=method):
                work = functools.partial(trains, script=script)
                alone = launched(3, functools.partial(work, saves=False), method, "--own-model")
                run = launched(3, functools.partial(work, saves=True), method)
                for found, right in zip(run.results, alone.results):
                    self.assertEqual(found[0], right[0])
                for number in SAVED_AFTER:
                    mean = numpy.mean([own[number] for own, *_ in alone.results], 0)
                    assert_close(run.results[0][1][number], mean, 1e-5)
                self.assertEqual(averages_in(run.output), len(SAVED_AFTER))
                of_method = sum(bytes_of(method, *work) for work in run.results[0][2])
                self.assertAlmostEqual(bytes_in(run.output) / of_method, 1.05, delta=0.05)
                self.assertEqual(warnings(run.output), [])

    def test_the_final_model_includes_the_mean_of_a_target(self):
        work = functools.partial(trains, script=byol, saves=False)
        run = launched(3, work, "gossip", f"--steps={STEPS}")
        self.assertEqual(len({tuple(own[STEPS]) for own, *_ in run.results}), 1)
