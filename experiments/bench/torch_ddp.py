#!/usr/bin/env python3
"""Times a DDP step on gloo and on chorale, for the experiment ddp.py.

A launcher starts one copy per worker. The backends alternate within the same processes, so a change
in the machine's load affects both.
Rank 0 prints one row of a table, and with --json the milliseconds of each round.
Exits with 1 if the backends trained different models.
"""

import argparse
import json
import sys
import time
from typing import Dict, List

import torch
import torch.distributed as dist
from torch_allreduce import BATCH, LAYERS, WIDTH

import chorale.torch  # noqa: F401 (The import registers the backend.)
from chorale.lab.experiment import alternate
from chorale.lab.stats import spread

BACKENDS = ("gloo", "chorale")  # ddp.py finds the JSON by its first key, which must be "gloo".
WARMUP_STEPS = 3  # DDP rebuilds its buckets in the second step.
TOLERANCE = 1e-4  # The backends' gradients may differ by this share of the largest element.


class Trainer:
    """Trains under DDP on one backend. All trainers of a worker have equal models and batches."""

    def __init__(self, backend: str) -> None:
        torch.manual_seed(1)
        layers = [torch.nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(LAYERS)]
        self.model = torch.nn.parallel.DistributedDataParallel(
            torch.nn.Sequential(*layers), process_group=dist.new_group(backend=backend)
        )
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.01)
        generator = torch.Generator().manual_seed(dist.get_rank())
        self.batch = torch.randn(BATCH, WIDTH, generator=generator)

    def train(self, steps: int) -> float:
        """Return the slowest worker's milliseconds per step. All workers must call this."""
        dist.barrier()
        begin = time.perf_counter()
        for _ in range(steps):
            self.optimizer.zero_grad()
            self.model(self.batch).square().mean().backward()
            self.optimizer.step()
        seconds = torch.tensor(time.perf_counter() - begin)
        dist.all_reduce(seconds, dist.ReduceOp.MAX)
        return 1e3 * seconds.item() / steps

    def gradient(self) -> torch.Tensor:
        return torch.cat([parameter.grad.flatten() for parameter in self.model.parameters()])


def agree(reference: torch.Tensor, other: torch.Tensor) -> bool:
    return bool((reference - other).abs().max() <= TOLERANCE * reference.abs().max())


def table_row(title: str, times: Dict[str, List[float]]) -> str:
    ratios = [ours / theirs for ours, theirs in zip(times["chorale"], times["gloo"])]
    gloo = spread(times["gloo"], ".1f")
    ours = spread(times["chorale"], ".1f")
    return f"| {title} | {gloo} | {ours} | {spread(ratios, '.2f')} |"


def parse_options() -> argparse.Namespace:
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
    return options


def main() -> int:
    options = parse_options()
    torch.set_num_threads(1)
    dist.init_process_group("gloo")
    trainers = {}
    for backend in BACKENDS:
        trainers[backend] = Trainer(backend)
        trainers[backend].train(WARMUP_STEPS)

    times: Dict[str, List[float]] = {backend: [] for backend in BACKENDS}
    for _, backend in alternate(options.rounds, sorted(BACKENDS)):
        times[backend].append(trainers[backend].train(options.steps))

    gradients_agree = agree(trainers["gloo"].gradient(), trainers["chorale"].gradient())
    if gradients_agree and dist.get_rank() == 0:
        if options.json:
            print(json.dumps({**times, "torch": torch.__version__}))
        else:
            print(table_row(options.title, times))
    dist.destroy_process_group()
    if not gradients_agree:
        message = "the backends' gradients differ: don't use these times"
        print(f"torch_ddp.py: {message}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
