"""The training script of card.sh's part `pytorch`, which chorale.launch starts.

    torch_script.py FOLDER ddp|fsdp2 ROLE DEVICE BACKEND

    reference   stores its final weights
    whole       must reach those weights, up to rounding, and saves a checkpoint on the way
    resumed     continues from that checkpoint, and must reach the bits of `whole`

The model is long enough for an exchange to be cut into several messages.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn

WIDTH, LAYERS, BATCH = 512, 4, 8
SAVED, STEPS = 5, 12  # card.sh passes the steps to the launcher too.
TOLERANCE = 1e-3  # of the distance that the weights have moved


def wrap(model: nn.Module, wrapper: str, device: torch.device) -> nn.Module:
    if wrapper == "ddp":
        return nn.parallel.DistributedDataParallel(model, bucket_cap_mb=1)
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    shape = (2, dist.get_world_size() // 2)
    mesh = init_device_mesh(device.type, shape, mesh_dim_names=("replicas", "shards"))
    for layer in model.children():
        if isinstance(layer, nn.Linear):
            fully_shard(layer, mesh=mesh)
    return fully_shard(model, mesh=mesh)


def weights_of(model: nn.Module) -> torch.Tensor:
    """Return this worker's shards."""
    shards = [p.to_local() if hasattr(p, "to_local") else p for p in model.parameters()]
    return torch.cat([shard.detach().flatten() for shard in shards]).cpu()


def main(folder: str, wrapper: str, role: str, device_type: str, backend: str) -> None:
    device = torch.device(device_type)
    if device_type == "cuda":
        device = torch.device("cuda", int(os.environ["LOCAL_RANK"]) % torch.cuda.device_count())
        torch.cuda.set_device(device)
    dist.init_process_group(backend)
    rank = dist.get_rank()

    def file(name: str) -> Path:
        return Path(folder, f"{name}-{rank}.pt")

    torch.manual_seed(0)
    layers = [part for _ in range(LAYERS) for part in (nn.Linear(WIDTH, WIDTH), nn.Tanh())]
    model = wrap(nn.Sequential(*layers).to(device), wrapper, device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5, momentum=0.5)
    start = weights_of(model)
    if role == "resumed":
        saved = torch.load(file("checkpoint"), weights_only=False)
        model.load_state_dict(saved["model"])
        optimizer.load_state_dict(saved["optimizer"])
    for step in range(SAVED if role == "resumed" else 0, STEPS):
        if step == SAVED and role == "whole":
            state = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
            torch.save(state, file("checkpoint"))
        batch = torch.Generator().manual_seed(100 * step + rank)
        inputs = torch.randn(BATCH, WIDTH, generator=batch).to(device)
        optimizer.zero_grad()
        (model(inputs) - inputs).square().mean().backward()
        optimizer.step()

    weights = weights_of(model)
    torch.save(weights, file(role))
    dist.barrier()
    dist.destroy_process_group()
    if role == "reference":
        return
    expected = torch.load(file("reference" if role == "whole" else "whole"))
    error = float((weights - expected).norm() / (expected - start).norm())
    limit = TOLERANCE if role == "whole" else 0
    print(f"rank {rank}, {role}: {error:.2g} of the way off, tolerated {limit:g}", flush=True)
    if not error <= limit:
        sys.exit(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
