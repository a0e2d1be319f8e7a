"""Times step() under chorale.launch, in turn with the plain optimizer's. method_step.py runs this."""

import json
import re
import sys
import time
from pathlib import Path
from typing import Any, Callable

import torch
import torch.distributed as dist

WIDTH, LAYERS = int(sys.argv[3]), 50
RULES: dict = {"sgd": (torch.optim.SGD, {"momentum": 0.9}), "adamw": (torch.optim.AdamW, {})}


def vectors(file: str, field: str) -> float:
    """Return a field of the process's memory, in sizes of the model."""
    kibibytes = int(re.findall(rf"{field}:\s*(\d+)", Path("/proc/self", file).read_text())[0])
    return 1024 * kibibytes / (4 * LAYERS * WIDTH * (WIDTH + 1))


def timed(step: Callable[[], Any]) -> float:
    dist.barrier()
    began = time.perf_counter()
    step()
    return 1e3 * (time.perf_counter() - began)


dist.init_process_group("gloo")
rule, options = RULES[sys.argv[1]]
plain_step = rule.step  # chorale wraps this function when the first optimizer is created.
models = [
    torch.nn.Sequential(*(torch.nn.Linear(WIDTH, WIDTH) for _ in range(LAYERS))) for _ in range(2)
]
wrapped = torch.nn.parallel.DistributedDataParallel(models[0])
optimizer, plain = (rule(model.parameters(), 1e-3, **options) for model in models)
for model, each in zip(models, (optimizer, plain)):
    for p in model.parameters():
        p.grad = torch.randn_like(p)
    plain_step(each)
Path("/proc/self/clear_refs").write_text("5")  # This resets the peak.
own, resident = vectors("smaps_rollup", "Pss"), vectors("status", "VmRSS")
steps = [
    {
        "plain_ms": timed(lambda: plain_step(plain)),
        "ms": timed(optimizer.step),
        "held": vectors("smaps_rollup", "Pss") - own,
    }
    for _ in range(int(sys.argv[2]))
]
if dist.get_rank() == 0:
    print(
        json.dumps(
            {
                "steps": steps,
                "peak": vectors("status", "VmHWM") - resident,
                "torch": torch.__version__,
            }
        )
    )
