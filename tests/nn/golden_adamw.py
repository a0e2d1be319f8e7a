#!/usr/bin/env python3
"""Print the weights that test_optimizer.c expects after 30 steps of torch.optim.AdamW with clipping."""
import torch

index = torch.arange(62, dtype=torch.float64)
sizes = [37, 5, 20]
weights = [part.clone() for part in index.sin().float().split(sizes)]
groups = [{"params": [w], "weight_decay": decay} for w, decay in zip(weights, [0.1, 0.3, 0.1])]
optimizer = torch.optim.AdamW(groups, betas=(0.8, 0.95))
for step in range(1, 31):
    gradient = (0.2 * step + index).sin() * 10 ** -(index % 10)  # the smallest are near epsilon
    for group, w, g in zip(optimizer.param_groups, weights, gradient.float().split(sizes)):
        group["lr"], w.grad = 0.2 / step, g
    torch.nn.utils.clip_grad_norm_(weights, 1.85)
    optimizer.step()
print(", ".join(f"{w:.7f}" for w in torch.cat(weights).tolist()))
