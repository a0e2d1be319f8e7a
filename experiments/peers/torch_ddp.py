#!/usr/bin/env python3
"""Times a DDP step on gloo and on chorale, for the experiment ddp.py. A launcher starts one copy per worker.

The backends alternate within the same processes, so a change in the machine's load affects both.
Rank 0 prints one row of a table, and with --json the milliseconds of each round.
Exits with 1 if the backends trained different models.
"""

import argparse
import json
import sys
import time
from typing import Callable, Dict, List

import torch
import torch.distributed as dist
from torch_allreduce import BATCH, LAYERS, WIDTH

import chorale.torch  # noqa: F401
from chorale.lab.experiment import alternate
from chorale.lab.stats import spread

WARMUP = 3  # DDP rebuilds its buckets in the second step.


def trainer(model: torch.nn.Module, backend: str) -> Callable[[int], float]:
    """Return a function that makes some steps, and returns the milliseconds of one."""
    parallel = torch.nn.parallel.DistributedDataParallel(
        model, process_group=dist.new_group(backend=backend)
    )
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    batch = torch.randn(BATCH, WIDTH, generator=torch.Generator().manual_seed(dist.get_rank()))

    def train(steps: int) -> float:
        dist.barrier()
        begin = time.perf_counter()
        for _ in range(steps):
            optimizer.zero_grad()
            parallel(batch).square().mean().backward()
            optimizer.step()
        seconds = torch.tensor(time.perf_counter() - begin)
        dist.all_reduce(seconds, dist.ReduceOp.MAX)
        return 1e3 * seconds.item() / steps

    return train


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--steps", type=int, default=4, help="steps of each backend per round")
    parser.add_argument("--title", default="", help="the row's first cell")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.rounds, options.steps) < 1:
        parser.error("--rounds and --steps: use at least 1")
    torch.set_num_threads(1)
    dist.init_process_group("gloo")
    models, trainers = {}, {}
    times: Dict[str, List[float]] = {"gloo": [], "chorale": []}
    for backend in times:
        torch.manual_seed(1)
        models[backend] = torch.nn.Sequential(
            *(torch.nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(LAYERS))
        )
        trainers[backend] = trainer(models[backend], backend)
        trainers[backend](WARMUP)
    for _, backend in alternate(options.rounds, sorted(times)):
        times[backend].append(trainers[backend](options.steps))
    gradients = [
        torch.cat([part.grad.flatten() for part in model.parameters()]) for model in models.values()
    ]
    equal = bool((gradients[0] - gradients[1]).abs().max() <= 1e-4 * gradients[0].abs().max())
    if equal and dist.get_rank() == 0:
        ratios = [ours / times["gloo"][turn] for turn, ours in enumerate(times["chorale"])]
        cells = (
            options.title,
            spread(times["gloo"], ".1f"),
            spread(times["chorale"], ".1f"),
            spread(ratios, ".2f"),
        )
        print(
            json.dumps({**times, "torch": torch.__version__})
            if options.json
            else f"| {' | '.join(cells)} |"
        )
    dist.destroy_process_group()
    if not equal:
        print(
            "torch_ddp.py: the backends' gradients differ: don't use these times", file=sys.stderr
        )
    return 0 if equal else 1


if __name__ == "__main__":
    sys.exit(main())
