"""Sends DDP's gradients through chorale as bf16. All other communication stays with nccl, or with gloo on CPUs.

    chorale run -n 2 -- python3 hook.py
"""

import os

import torch
import torch.distributed as dist
from torch import nn

import chorale.torch

device = "cuda" if torch.cuda.is_available() else "cpu"
if device == "cuda":
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl" if device == "cuda" else "gloo")

torch.manual_seed(dist.get_rank())
model = nn.parallel.DistributedDataParallel(nn.Sequential(nn.Linear(32, 256), nn.ReLU(), nn.Linear(256, 10)).to(device))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)

gradients = dist.new_group(backend="chorale", pg_options=chorale.torch.Options(allreduce="ring", wire="bf16"))
model.register_comm_hook(gradients, chorale.torch.allreduce_hook)

for step in range(101):
    inputs = torch.randn(64, 32, device=device)
    loss = nn.functional.cross_entropy(model(inputs), inputs[:, :10].argmax(1))
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if step % 25 == 0:
        total = loss.detach()
        dist.all_reduce(total)  # The default group does not compress.
        if dist.get_rank() == 0:
            print(f"step {step}: loss {total.item() / dist.get_world_size():.4f}")

dist.destroy_process_group()
