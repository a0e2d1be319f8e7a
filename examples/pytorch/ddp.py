"""Trains with DistributedDataParallel over chorale. Only the two marked lines differ from a script for gloo.

    CHORALE_ALLREDUCE=ring chorale run -n 2 -- python3 ddp.py
"""

import torch
import torch.distributed as dist
from torch import nn

import chorale.torch  # new; not needed with the wheel or the Debian package

dist.init_process_group("chorale")  # was "gloo"

torch.manual_seed(dist.get_rank())  # Workers draw different data. DDP broadcasts rank 0's parameters.
model = nn.parallel.DistributedDataParallel(nn.Sequential(nn.Linear(32, 256), nn.ReLU(), nn.Linear(256, 10)))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)

for step in range(101):
    inputs = torch.randn(64, 32)
    loss = nn.functional.cross_entropy(model(inputs), inputs[:, :10].argmax(1))
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if step % 25 == 0 and dist.get_rank() == 0:
        print(f"step {step}: loss {loss.item():.4f}")

dist.destroy_process_group()
