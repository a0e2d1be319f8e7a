"""A training script for chorale.simulate. Each worker saves its state after SAVED steps, and its
final weight (RUNS.md). An argument replaces SAVED, and the script always takes as many more steps.

The rate and the momentum are powers of two, so fused multiply-adds cannot change the bits.
"""

import copy
import sys

import torch

import chorale
from chorale.torch import Method

SAVED, STEPS = 7, 12


def build(steps=STEPS):
    model = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    inner = torch.optim.SGD(model.parameters(), 0.125, momentum=0.5)
    return model, Method(model, inner, steps=steps, evaluate=lambda: model.weight[0, 0], every=3)


def train(model, optimizer, first, end):
    scale = torch.tensor([2.0**optimizer.rank])  # Workers must not have equal inputs.
    for step in range(first, end):
        optimizer.zero_grad()
        loss = (model(scale) / scale - optimizer.rank).square().sum()
        loss.backward()
        chorale.log(own=step + optimizer.rank)
        optimizer.step()


def main():
    saved_at = int(sys.argv[1]) if sys.argv[1:] else SAVED
    steps = saved_at + STEPS - SAVED
    model, optimizer = build(steps)
    train(model, optimizer, 0, saved_at)
    saved = copy.deepcopy({"model": model.state_dict(), "optimizer": optimizer.state_dict()})
    train(model, optimizer, saved_at, steps)
    saved["own"] = model.weight.item()
    optimizer.finish()
    torch.save({**saved, "final": model.weight.item()}, f"optimizer-{optimizer.rank}.pt")


if __name__ == "__main__":
    main()
