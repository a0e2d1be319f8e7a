"""A training script for chorale.simulate. Each worker saves its state after SAVED steps, and its
final weight (RUNS.md).

The rate and the momentum are powers of two, so fused multiply-adds cannot change the bits.
"""

import copy

import torch

import chorale
from chorale.torch import Method

SAVED, STEPS = 7, 12


def build():
    model = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    inner = torch.optim.SGD(model.parameters(), 0.125, momentum=0.5)
    return model, Method(model, inner, steps=STEPS, evaluate=lambda: model.weight[0, 0], every=3)


def train(model, optimizer, first, end):
    for step in range(first, end):
        optimizer.zero_grad()
        loss = (model.weight - optimizer.rank).square().sum()
        loss.backward()
        chorale.log(own=step + optimizer.rank)
        optimizer.step()


def main():
    model, optimizer = build()
    train(model, optimizer, 0, SAVED)
    saved = copy.deepcopy({"model": model.state_dict(), "optimizer": optimizer.state_dict()})
    train(model, optimizer, SAVED, STEPS)
    optimizer.finish()
    torch.save({**saved, "final": model.weight.item()}, f"optimizer-{optimizer.rank}.pt")


if __name__ == "__main__":
    main()
