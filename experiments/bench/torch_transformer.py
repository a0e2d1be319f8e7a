#!/usr/bin/env python3
"""Trains a small transformer with DDP and AdamW to predict the bytes of Python's standard library.

This ordinary DDP script shows whether a wire format or a method costs accuracy. Run it under
chorale.simulate. It logs the loss on held-out text, in nats per byte. The text depends on the
version of Python, so compare only runs of one interpreter."""

from __future__ import annotations

import argparse
import math
import pathlib
import sysconfig

import torch
import torch.distributed as dist
from torch import nn
from torch.nn import functional

import chorale

BYTES, WIDTH, HEADS, LAYERS, CONTEXT = 256, 128, 4, 2, 32
BATCH = 4  # sequences of each worker
BLOCK = 1024  # bytes
HELD_OUT_EVERY = 20  # blocks
HELD_OUT_SEQUENCES = 2048
EVALUATIONS = 10
WARMUP_SHARE = 0.1


def attention_bias() -> torch.Tensor:
    """Return a causal mask that also lowers the scores in proportion to the distance.

    This is ALiBi (Press et al., arXiv:2108.12409). It replaces learned positions."""
    distance = torch.arange(CONTEXT)[:, None] - torch.arange(CONTEXT)
    slopes = 0.5 ** torch.arange(HEADS).view(1, HEADS, 1, 1)
    return (-slopes * distance).masked_fill(distance < 0, -math.inf)


class Layer(nn.Module):
    """A pre-norm layer that starts as the identity, and normalizes its queries and keys."""

    def __init__(self) -> None:
        super().__init__()
        self.qkv = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 3 * WIDTH, bias=False))
        self.projection = nn.Linear(WIDTH, WIDTH, bias=False)
        self.mlp = nn.Sequential(
            nn.LayerNorm(WIDTH),
            nn.Linear(WIDTH, 4 * WIDTH, bias=False),
            nn.ReLU(),
            nn.Linear(4 * WIDTH, WIDTH, bias=False),
        )
        self.bias = attention_bias()
        nn.init.zeros_(self.projection.weight)
        nn.init.zeros_(self.mlp[-1].weight)

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        heads = self.qkv(hidden).unflatten(2, (3, HEADS, -1))
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        query, key = (functional.layer_norm(each, each.shape[-1:]) for each in (query, key))
        attended = functional.scaled_dot_product_attention(query, key, value, self.bias)
        hidden = hidden + self.projection(attended.transpose(1, 2).flatten(2))
        return hidden + self.mlp(hidden)


class Transformer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            nn.Embedding(BYTES, WIDTH),
            *(Layer() for _ in range(LAYERS)),
            nn.LayerNorm(WIDTH),
            nn.Linear(WIDTH, BYTES),
        )

    def forward(self, sequences: torch.Tensor) -> torch.Tensor:
        """Return the loss of predicting each byte but the first."""
        scores = self.layers(sequences[:, :-1])
        return functional.cross_entropy(scores.flatten(0, 1), sequences[:, 1:].flatten())


def read_texts() -> tuple[torch.Tensor, torch.Tensor]:
    """Return the training text and the held-out text.

    Whole files would be a poor test, because the loss on an unusual one depends on the seed."""
    files = sorted(pathlib.Path(sysconfig.get_path("stdlib")).glob("*.py"))
    contents = bytearray().join(map(pathlib.Path.read_bytes, files))
    text = torch.frombuffer(contents, dtype=torch.uint8)
    is_held_out = torch.arange(len(text)) // BLOCK % HELD_OUT_EVERY == 0
    return text[~is_held_out], text[is_held_out]


def sequences_at(text: torch.Tensor, starts: torch.Tensor) -> torch.Tensor:
    return text[starts[:, None] + torch.arange(CONTEXT + 1)].long()


def held_out_loss(model: nn.Module, text: torch.Tensor) -> float:
    """Each worker scores its share of evenly spaced sequences."""
    starts = torch.linspace(0, len(text) - CONTEXT - 1, HELD_OUT_SEQUENCES).long()
    own = starts[dist.get_rank() :: dist.get_world_size()]
    model.eval()
    with torch.no_grad():
        total = model(sequences_at(text, own)) * len(own)
    model.train()
    dist.all_reduce(total)
    return total.item() / HELD_OUT_SEQUENCES


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=500)
    parser.add_argument("--lr", type=float, default=0.008)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()

    def lr_factor(step: int) -> float:
        warmup = float(WARMUP_SHARE * args.steps)
        rising = (step + 1) / warmup
        falling = float(args.steps - step) / (args.steps - warmup)
        return min(rising, falling)

    dist.init_process_group("gloo")
    text, held_out = read_texts()
    torch.manual_seed(args.seed)
    model = nn.parallel.DistributedDataParallel(Transformer(), gradient_as_bucket_view=True)
    optimizer = torch.optim.AdamW(model.parameters(), args.lr, betas=(0.9, 0.95), fused=True)
    schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lr_factor)
    for step in range(1, args.steps + 1):
        starts = torch.randint(len(text) - CONTEXT, (dist.get_world_size(), BATCH))
        optimizer.zero_grad()
        model(sequences_at(text, starts[dist.get_rank()])).backward()
        optimizer.step()
        schedule.step()
        if step % math.ceil(args.steps / EVALUATIONS) == 0 or step == args.steps:
            chorale.log(held_out_loss=held_out_loss(model, held_out))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
