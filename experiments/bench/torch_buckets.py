"""Times the steps of a DDP script on gloo, for experiments/torch_schedules.py.

    torch_buckets.py LAYERS WIDTH STEPS

DDP has its default buckets of 25 MiB. Rank 0 prints the times as JSON.
"""

from __future__ import annotations

import json
import sys
import time

import torch
import torch.distributed as dist
from torch import nn

BATCH = 16
WARM_STEPS = 3  # DDP rebuilds its buckets after the first step.


def main(layers: int, width: int, steps: int) -> None:
    dist.init_process_group("gloo")
    inner = nn.Sequential(*(nn.Linear(width, width, bias=False) for _ in range(layers)))
    model = nn.parallel.DistributedDataParallel(inner)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    inputs = torch.randn(BATCH, width)
    times_ms = []
    for _ in range(WARM_STEPS + steps):
        began = time.perf_counter()
        optimizer.zero_grad(set_to_none=False)
        model(inputs).square().mean().backward()
        optimizer.step()
        times_ms.append(1000 * (time.perf_counter() - began))
    if dist.get_rank() == 0:
        print(json.dumps({"ms": times_ms[WARM_STEPS:], "torch": torch.__version__}))
    dist.barrier()
    dist.destroy_process_group()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
