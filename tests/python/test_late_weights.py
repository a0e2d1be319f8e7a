"""Scripts that load the optimizer's state first, and the weights afterwards."""

import copy
import unittest

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from tests.python.launchers import launched

METHOD = "diloco:period=4"


def build():
    torch.manual_seed(0)
    model = DDP(nn.Linear(5, 3))
    return model, torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)


def train(model, optimizer, steps):
    for step in steps:
        optimizer.zero_grad()
        model(torch.arange(5.0).add(step + 7 * dist.get_rank()).sin()).square().sum().backward()
        optimizer.step()
    return model.module.weight.tolist()


def checkpoint(model, optimizer):
    """Return rank 0's weights, and this worker's optimizer state."""
    weights = [copy.deepcopy(model.state_dict())]
    dist.broadcast_object_list(weights)
    return weights[0], copy.deepcopy(optimizer.state_dict())


def resuming(load):
    """Return a script. load() gets the checkpoints of steps 2 and 6, and must resume the latter."""

    def script(rank, size):
        dist.init_process_group("gloo")
        model, optimizer = build()
        train(model, optimizer, range(2))
        early = checkpoint(model, optimizer)
        train(model, optimizer, range(2, 6))
        late = checkpoint(model, optimizer)
        undisturbed = train(model, optimizer, range(6, 9))
        model, optimizer = build()
        load(model, optimizer, early, late)
        return train(model, optimizer, range(6, 9)) == undisturbed

    return script


class LateWeights(unittest.TestCase):
    def test_a_second_checkpoint_supersedes_the_first(self):
        def load(model, optimizer, *checkpoints):
            for weights, state in checkpoints:
                optimizer.load_state_dict(state)
                model.load_state_dict(weights)

        run = launched(3, resuming(load), METHOD)
        self.assertEqual(run.results, [True] * 3)
        self.assertNotRegex(run.output, "is lost|lose their")

    def test_weights_that_are_copied_in_resume_exactly(self):
        def load(model, optimizer, _, late):
            weights, state = late
            optimizer.load_state_dict(state)
            for name, tensor in model.named_parameters():
                tensor.data.copy_(weights[name])

        run = launched(3, resuming(load), METHOD)
        self.assertEqual(run.results, [True] * 3)
