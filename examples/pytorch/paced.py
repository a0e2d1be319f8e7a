"""A DDP script that sleeps where it would wait for a GPU, so that many hosts fit on few cores.

Rank 0 prints its mean seconds per step, between the ends of steps 5 and 25. experiments/scripts.py
runs this, and relies on these two steps and on the printed line.
"""

import time

import torch
import torch.distributed as dist
from torch import nn

LAYERS = 3
WIDTH = 520  # A layer then fills one bucket of 1 MB.
FORWARD_SECONDS = 0.02  # per layer
BACKWARD_SECONDS = 0.04
FIRST_STEP = 5
LAST_STEP = 25
STEPS = 26


class Layer(nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        time.sleep(FORWARD_SECONDS)
        y = super().forward(x).tanh()
        y.register_hook(lambda _: time.sleep(BACKWARD_SECONDS))
        return y


dist.init_process_group("gloo")
torch.manual_seed(dist.get_rank())
network = nn.Sequential(*(Layer(WIDTH, WIDTH) for _ in range(LAYERS)))
model = nn.parallel.DistributedDataParallel(network, bucket_cap_mb=1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
ends = {}
for step in range(1, STEPS + 1):
    optimizer.zero_grad()
    model(torch.randn(2, WIDTH)).square().mean().backward()
    optimizer.step()
    ends[step] = time.perf_counter()
if dist.get_rank() == 0:
    seconds = ends[LAST_STEP] - ends[FIRST_STEP]
    print(f"seconds per step: {seconds / (LAST_STEP - FIRST_STEP)}")
dist.destroy_process_group()
