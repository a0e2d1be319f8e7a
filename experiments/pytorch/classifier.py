"""Trains a small classifier on Fashion-MNIST with DistributedDataParallel. It knows nothing about chorale."""

import argparse

import torch
import torch.distributed as dist
from fashion import train
from torch import nn

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--lr", type=float, default=0.05, help="(default 0.05)")
parser.add_argument("--seed", type=int, default=1, help="(default 1)")
parser.add_argument("--max_iters", type=int, default=300, help="steps per worker (default 300)")
args = parser.parse_args()

dist.init_process_group("gloo")
torch.manual_seed(
    1000 * args.seed + dist.get_rank()
)  # Workers draw different images. DDP broadcasts rank 0's parameters.
model = nn.parallel.DistributedDataParallel(
    nn.Sequential(nn.Flatten(), nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))
)
optimizer = torch.optim.SGD(model.parameters(), lr=args.lr, momentum=0.9)
schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.max_iters)

for _ in range(args.max_iters):
    images, labels = train[torch.randint(len(train), (32,))]
    loss = nn.functional.cross_entropy(model(images / 255), labels)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    schedule.step()

dist.destroy_process_group()
