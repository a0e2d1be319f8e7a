"""Trains one model over gloo and over each given algorithm, and compares step times and losses.

    chorale run -n 2 -- python3 compare.py ring rhd
"""

import statistics
import sys
import time

import torch
import torch.distributed as dist
from torch import nn

import chorale.torch


def train(group):
    """Yields the milliseconds and the loss of each step. Put your own model here."""
    torch.manual_seed(0)
    network = nn.Sequential(nn.Linear(32, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10))
    model = nn.parallel.DistributedDataParallel(network, process_group=group)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    torch.manual_seed(1 + dist.get_rank())
    for inputs in torch.randn(30, 16, 32):
        dist.barrier()
        start = time.perf_counter()
        loss = nn.functional.cross_entropy(model(inputs), inputs[:, :10].argmax(1))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        yield 1e3 * (time.perf_counter() - start), loss.item()


dist.init_process_group("gloo")
groups = {"gloo": dist.group.WORLD}
for spec in sys.argv[1:] or ["auto", "ring"]:
    groups[spec] = dist.new_group(backend="chorale", pg_options=chorale.torch.Options(allreduce=spec))

# The groups alternate after every step, so a change in the machine's load affects them all.
steps = list(zip(*map(train, groups.values())))

if dist.get_rank() == 0:
    print(f"{'':16} {'ms/step':>8} {'quartiles':>16} {'last loss':>11} {'largest difference':>20}")
    for index, name in enumerate(groups):
        low, median, high = statistics.quantiles(step[index][0] for step in steps[5:])
        difference = max(abs(step[index][1] - step[0][1]) for step in steps)
        print(f"{name:16} {median:8.2f} {f'{low:.2f}..{high:.2f}':>16} {steps[-1][index][1]:11.6f} {difference:20.2g}")

dist.destroy_process_group()
