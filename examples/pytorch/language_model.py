"""Trains a character-level GPT on a text file with DistributedDataParallel.

The script uses chorale only to report its losses.
"""

from __future__ import annotations

import argparse
import math
import pathlib

import torch
import torch.distributed as dist
from torch import Tensor, nn

import chorale

BATCH = 8  # sequences per worker and step
CONTEXT = 32  # characters per sequence
WIDTH = 64
HEADS = 4
LAYERS = 2
CHARACTERS = 128
EVALUATIONS = 10
HELD_OUT_SEQUENCES = 512  # of each of the two held-out sets
PIECE = 4096  # The text is divided among the three sets in pieces of so many characters.
PIECES_PER_ROUND = 20  # Of so many pieces, one is for validation and one for tuning.


class Block(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.norm = nn.LayerNorm(WIDTH)
        self.qkv = nn.Linear(WIDTH, 3 * WIDTH, bias=False)
        self.projection = nn.Linear(WIDTH, WIDTH, bias=False)
        self.mlp = nn.Sequential(
            nn.LayerNorm(WIDTH),
            nn.Linear(WIDTH, 4 * WIDTH, bias=False),
            nn.GELU(),
            nn.Linear(4 * WIDTH, WIDTH, bias=False),
        )

    def forward(self, x: Tensor, mask: Tensor) -> Tensor:
        heads = self.qkv(self.norm(x)).view(len(x), CONTEXT, 3, HEADS, -1)
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        weights = (query @ key.mT / math.sqrt(WIDTH / HEADS) + mask).softmax(-1)
        x = x + self.projection((weights @ value).transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class GPT(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.characters = nn.Embedding(CHARACTERS, WIDTH)
        self.positions = nn.Embedding(CONTEXT, WIDTH)
        self.blocks = nn.ModuleList(Block() for _ in range(LAYERS))
        self.norm = nn.LayerNorm(WIDTH)
        self.head = nn.Linear(WIDTH, CHARACTERS, bias=False)
        for weight in self.parameters():
            if weight.dim() == 2:
                nn.init.normal_(weight, std=0.02)

    def forward(self, sequences: Tensor) -> Tensor:
        """Return the loss of predicting each character from those before it, in nats."""
        mask = torch.full((CONTEXT, CONTEXT), -math.inf).triu(1)
        x = self.characters(sequences[:, :-1]) + self.positions.weight
        for block in self.blocks:
            x = block(x, mask)
        logits = self.head(self.norm(x))
        return nn.functional.cross_entropy(logits.flatten(0, 1), sequences[:, 1:].flatten())


def sets_of(path: pathlib.Path) -> tuple[Tensor, Tensor, Tensor]:
    """Return the pieces for training, for tuning and for validation. Each piece is a row."""
    text = torch.frombuffer(bytearray(path.read_bytes()), dtype=torch.uint8) % CHARACTERS
    pieces = text.unfold(0, PIECE, PIECE)
    place = torch.arange(len(pieces)) % PIECES_PER_ROUND
    return pieces[place > 1], pieces[place == 1], pieces[place == 0]


def sample(pieces: Tensor, count: int, generator: torch.Generator) -> Tensor:
    rows = torch.randint(len(pieces), (count, 1), generator=generator)
    starts = torch.randint(PIECE - CONTEXT, (count, 1), generator=generator)
    return pieces[rows, starts + torch.arange(CONTEXT + 1)].long()


@torch.no_grad()
def held_out_loss(network: GPT, pieces: Tensor) -> float:
    """Every evaluation of every run uses the same sequences."""
    sequences = sample(pieces, HELD_OUT_SEQUENCES, torch.Generator().manual_seed(0))
    network.eval()
    losses = [network(batch) for batch in sequences.split(4 * BATCH)]
    network.train()
    return torch.stack(losses).mean().item()


def share_of_peak_rate(step: int, steps: int) -> float:
    """Warm up for a twentieth of the run, and decay to a tenth along a cosine."""
    return min(20 * step / steps, 0.1 + 0.45 * (1 + math.cos(math.pi * step / steps)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("text", type=pathlib.Path, help="an ASCII text of at least 100 kB")
    parser.add_argument("--lr", type=float, default=0.005, help="peak rate (default 0.005)")
    parser.add_argument("--seed", type=int, default=1, help="(default 1)")
    parser.add_argument("--max_iters", type=int, default=300, help="steps (default 300)")
    args = parser.parse_args()
    training, tuning, validation = sets_of(args.text)

    dist.init_process_group("gloo")
    rank = dist.get_rank()
    torch.manual_seed(args.seed)
    network = GPT()
    model = nn.parallel.DistributedDataParallel(network)
    optimizer = torch.optim.AdamW(model.parameters(), betas=(0.9, 0.95), foreach=True)
    generator = torch.Generator().manual_seed(100_000 * args.seed + rank)
    evaluated = {math.ceil(args.max_iters * (n + 1) / EVALUATIONS) for n in range(EVALUATIONS)}

    for step in range(1, args.max_iters + 1):
        optimizer.param_groups[0]["lr"] = args.lr * share_of_peak_rate(step, args.max_iters)
        optimizer.zero_grad()
        model(sample(training, BATCH, generator)).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        if rank == 0 and step in evaluated:
            loss = held_out_loss(network, validation)
            chorale.log(validation_loss=loss)
            print(f"step {step}: validation loss {loss:.4f}", flush=True)
    if rank == 0:
        chorale.log(tuning_loss=held_out_loss(network, tuning))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
