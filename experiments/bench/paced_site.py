"""One rank of a job whose steps sleep, for experiments/studies/site_speed.py.

The script appends the time at which each step ends to a file. It uses plain DDP, or with
--lighthouse torchft's DiLoCo. Its model has 1 MB, and it runs until it is killed.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import time
from typing import Any, ContextManager

import torch
import torch.distributed as dist
from torch import nn

WIDTH = 500


def torchft_diloco(args: argparse.Namespace, network: nn.Module, inner: Any) -> ContextManager[Any]:
    from torchft import Manager, ProcessGroupGloo
    from torchft.local_sgd import DiLoCo

    def load(state: dict[str, Any]) -> None:
        network.load_state_dict(state["model"])
        inner.load_state_dict(state["inner"])

    manager = Manager(
        pg=ProcessGroupGloo(),
        load_state_dict=load,
        state_dict=lambda: {"model": network.state_dict(), "inner": inner.state_dict()},
        min_replica_size=args.majority,
        use_async_quorum=False,
        lighthouse_addr=args.lighthouse,
        replica_id=f"site{args.seed}",
    )
    outer = torch.optim.SGD(network.parameters(), lr=0.7, momentum=0.9, nesterov=True)
    return DiLoCo(manager, [network], inner, outer, sync_every=args.period, pin_memory=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("times", help="the file for the ends of the steps")
    parser.add_argument("--sleep", type=float, required=True, help="seconds per step")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--lighthouse", help="torchft: the address of its coordinator")
    parser.add_argument("--period", type=int, help="torchft: steps between outer steps")
    parser.add_argument("--majority", type=int, help="torchft: the fewest sites that may train")
    args = parser.parse_args()

    dist.init_process_group("gloo")
    torch.manual_seed(args.seed)
    network = nn.Linear(WIDTH, WIDTH, bias=False)
    model = network if args.lighthouse else nn.parallel.DistributedDataParallel(network)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    context: ContextManager[Any] = contextlib.nullcontext()
    if args.lighthouse:
        context = torchft_diloco(args, network, optimizer)
    times = os.open(args.times, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    with context:
        while True:
            time.sleep(args.sleep)
            optimizer.zero_grad()
            model(torch.randn(2, WIDTH)).square().mean().backward()
            optimizer.step()
            os.write(times, f"{time.monotonic():.4f}\n".encode())


if __name__ == "__main__":
    main()
