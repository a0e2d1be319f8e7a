"""Prints the seconds in which DDP averages one gradient, for card.sh's part `tensors`.

    torch_timing.py gloo|chorale DEVICE BYTES

Each worker pretends to be a node. Gloo gets PyTorch's fp16 hook, and chorale sends 4 bits.
"""

import os
import statistics
import sys
import time

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks

import chorale.torch  # noqa: F401 (It registers the backend.)

WARMUP, STEPS = 3, 9


class Gradient(nn.Module):
    def __init__(self, elements):
        super().__init__()
        self.weight = nn.Parameter(torch.zeros(elements))

    def forward(self, values):
        return self.weight @ values


def main(backend, device_type, size_bytes):
    rank = int(os.environ["RANK"])
    os.environ.update(CHORALE_NODE=str(rank), CHORALE_TRANSPORT="tcp", CHORALE_WIRE="quantized")
    device = torch.device(device_type)
    dist.init_process_group(backend)
    torch.manual_seed(rank)
    values = torch.randn(int(size_bytes) // 4).to(device)
    model = nn.parallel.DistributedDataParallel(Gradient(len(values)).to(device))
    if backend == "gloo":
        model.register_comm_hook(None, default_hooks.fp16_compress_hook)
    seconds = []
    for _ in range(WARMUP + STEPS):
        model.zero_grad()
        dist.barrier()
        began = time.perf_counter()
        model(values).backward()
        model.module.weight.grad[0].item()
        seconds.append(time.perf_counter() - began)
    if rank == 0:
        print(f"seconds: {statistics.median(seconds[WARMUP:])}", flush=True)
    dist.destroy_process_group()


if __name__ == "__main__":
    main(*sys.argv[1:])
