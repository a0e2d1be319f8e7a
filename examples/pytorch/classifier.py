"""Trains a small classifier on Fashion-MNIST with DistributedDataParallel.

It knows nothing about chorale.
"""

import argparse

import torch
import torch.distributed as dist
from fashion import train
from torch import nn

BATCH = 32

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--lr", type=float, default=0.05, help="(default 0.05)")
parser.add_argument("--seed", type=int, default=1, help="(default 1)")
parser.add_argument("--max_iters", type=int, default=300, help="steps per worker (default 300)")
args = parser.parse_args()

dist.init_process_group("gloo")
# Workers draw different images. DDP broadcasts rank 0's parameters.
torch.manual_seed(1000 * args.seed + dist.get_rank())
network = nn.Sequential(nn.Flatten(), nn.Linear(28 * 28, 64), nn.ReLU(), nn.Linear(64, 10))
model = nn.parallel.DistributedDataParallel(network)
optimizer = torch.optim.SGD(model.parameters(), lr=args.lr, momentum=0.9)
schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.max_iters)

for _ in range(args.max_iters):
    indices = torch.randint(len(train), (BATCH,))
    images, labels = train[indices]
    loss = nn.functional.cross_entropy(model(images / 255), labels)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    schedule.step()

dist.destroy_process_group()
