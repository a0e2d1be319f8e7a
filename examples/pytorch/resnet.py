"""Trains a small ResNet with batch norms on Fashion-MNIST: alone, under torchrun or on simulated workers."""
import argparse

import torch
from torch import nn
from torch.utils.data import DataLoader, DistributedSampler, Subset

import chorale.torch  # new
from fashion import test, train  # Simulated workers share imported modules, so the images are in memory once.

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--epochs", type=int, default=1, help="(default 1)")
parser.add_argument("--images", type=int, default=len(train), help="training images of all workers (default: all)")
args = parser.parse_args()


def convolution(inputs, outputs, size, stride):
    return nn.Sequential(nn.Conv2d(inputs, outputs, size, stride, size // 2, bias=False), nn.BatchNorm2d(outputs))


class Block(nn.Module):
    def __init__(self, inputs, outputs):
        super().__init__()
        self.body = nn.Sequential(convolution(inputs, outputs, 3, 2), nn.ReLU(), convolution(outputs, outputs, 3, 1))
        self.shortcut = convolution(inputs, outputs, 1, 2)

    def forward(self, x):
        return (self.body(x) + self.shortcut(x)).relu()


def test_loss():
    images, labels = test[:1000]
    return nn.functional.cross_entropy(model.eval()(images / 255), labels).item()


torch.manual_seed(1)
model = nn.Sequential(convolution(1, 8, 3, 2), nn.ReLU(), Block(8, 16), Block(16, 32),
                      nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(32, 10))
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9, weight_decay=1e-4)
optimizer = chorale.torch.Method(model, optimizer, evaluate=test_loss, every=20)  # new
data = Subset(train, range(args.images))
sampler = DistributedSampler(data, optimizer.size, optimizer.rank)  # new
for epoch in range(args.epochs):
    sampler.set_epoch(epoch)
    for images, labels in DataLoader(data, 32, sampler=sampler):
        loss = nn.functional.cross_entropy(model.train()(images / 255), labels)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
optimizer.finish()  # new and optional; every worker now has the average model
print(f"test loss {test_loss():.9g}")
