"""A DDP script that sleeps where it would wait for a GPU, so that many hosts fit on few cores. experiments/scripts.py runs it.

Rank 0 prints its mean seconds per step, between the ends of steps 5 and 25.
"""

import time

import torch
import torch.distributed as dist
from torch import nn

LAYERS, WIDTH, FORWARD_SECONDS, BACKWARD_SECONDS = 3, 520, 0.02, 0.04  # The times are per layer.


class Layer(nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        time.sleep(FORWARD_SECONDS)
        y = super().forward(x).tanh()
        y.register_hook(lambda _: time.sleep(BACKWARD_SECONDS))
        return y


dist.init_process_group("gloo")
torch.manual_seed(dist.get_rank())
model = nn.parallel.DistributedDataParallel(
    nn.Sequential(*(Layer(WIDTH, WIDTH) for _ in range(LAYERS))), bucket_cap_mb=1
)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
ends = {}
for step in range(1, 27):
    optimizer.zero_grad()
    model(torch.randn(2, WIDTH)).square().mean().backward()
    optimizer.step()
    ends[step] = time.perf_counter()
if dist.get_rank() == 0:
    print(f"seconds per step: {(ends[25] - ends[5]) / 20}")
dist.destroy_process_group()
