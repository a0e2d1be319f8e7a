"""A script in the shape of nanoGPT, which evaluates and saves on rank 0 at the top of its loop."""

import functools
import tempfile
import unittest

import torch
import torch.distributed as dist
from torch import nn
from torch.nn import functional
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale.torch
from tests.python.generated.messages import warnings
from tests.python.launchers import launched

TOKENS, WIDTH, CONTEXT = 11, 8, 6
STEPS, INTERVAL, MICRO_STEPS = 14, 7, 2


class Gpt(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(TOKENS, WIDTH)
        self.block = nn.TransformerEncoderLayer(WIDTH, 2, WIDTH, dropout=0.1, batch_first=True)
        self.head = nn.Linear(WIDTH, TOKENS, bias=False)
        self.embedding.weight = self.head.weight
        self.register_buffer("mask", torch.full((CONTEXT, CONTEXT), -torch.inf).triu(1))

    def forward(self, inputs, targets):
        logits = self.head(self.block(self.embedding(inputs), self.mask))
        return logits, functional.cross_entropy(logits.flatten(0, 1), targets.flatten())


def batch(seed):
    starts = torch.randint(TOKENS, (4, 1), generator=torch.Generator().manual_seed(seed))
    text = (starts + torch.arange(CONTEXT + 1)) % TOKENS
    return text[:, :-1], text[:, 1:]


@torch.no_grad()
def estimate_loss(model):
    model.eval()
    _, loss = model(*batch(0))
    model.train()
    return loss.item()


def train(rank, size, folder=None):
    """Without a folder, ask for the common model instead. Return the losses, and the weights."""
    dist.init_process_group("gloo")
    torch.manual_seed(1337 + rank)
    model = DDP(Gpt())
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.02)
    losses = {}
    for number in range(STEPS + 1):
        if number % INTERVAL == 0 and folder is None:
            with chorale.torch.common_model(model):
                losses[number] = estimate_loss(model)
        elif number % INTERVAL == 0 and rank == 0:
            losses[number] = estimate_loss(model)
            state = {"model": model.module.state_dict(), "optimizer": optimizer.state_dict()}
            torch.save(state, f"{folder}/{number}.pt")
        for micro_step in range(MICRO_STEPS):
            model.require_backward_grad_sync = micro_step == MICRO_STEPS - 1
            _, loss = model(*batch(1 + (number * size + rank) * MICRO_STEPS + micro_step))
            (loss / MICRO_STEPS).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        optimizer.zero_grad(set_to_none=True)
    weights = nn.utils.parameters_to_vector(model.parameters()).tolist()
    dist.destroy_process_group()
    return losses, weights


def loss_of_file(path):
    model = Gpt()
    model.load_state_dict(torch.load(path)["model"])
    return estimate_loss(model)


class LanguageModel(unittest.TestCase):
    def test_the_saved_model_has_the_test_loss_of_common_model(self):
        for method in "diloco:period=5", "gossip":
            with self.subTest(method), tempfile.TemporaryDirectory() as folder:
                run = launched(3, functools.partial(train, folder=folder), method)
                right = launched(3, train, method).results
                self.assertEqual(run.results[0][0], right[0][0])
                self.assertEqual([own for _, own in run.results], [own for _, own in right])
                self.assertEqual(warnings(run.output), [])
                for number, loss in right[0][0].items():
                    self.assertAlmostEqual(loss_of_file(f"{folder}/{number}.pt"), loss, places=6)
