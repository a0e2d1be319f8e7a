"""Times step() under chorale.launch, in turn with the plain optimizer's. method_step.py runs this.

    torch_step.py sgd|adamw STEPS WIDTH

Rank 0 prints JSON. Memory is counted in vectors of the model's size, beyond the memory that the
process has before the method's first step.
"""

import gc
import json
import re
import sys
import time
from pathlib import Path
from typing import Any, Callable

import torch
import torch.distributed as dist

OPTIMIZER = sys.argv[1]
STEPS = int(sys.argv[2])
WIDTH = int(sys.argv[3])
LAYERS = 50  # The help of method_step.py states this number too.
VECTOR_BYTES = 4 * LAYERS * WIDTH * (WIDTH + 1)  # the weights and biases in float32
OPTIMIZERS: dict = {"sgd": (torch.optim.SGD, {"momentum": 0.9}), "adamw": (torch.optim.AdamW, {})}


def memory_in_vectors(file: str, field: str) -> float:
    """Read a field of a file in /proc/self."""
    text = Path("/proc/self", file).read_text()
    kibibytes = int(re.findall(rf"{field}:\s*(\d+)", text)[0])
    return 1024 * kibibytes / VECTOR_BYTES


def held_vectors() -> float:
    """The proportional set size divides shared memory among the workers."""
    return memory_in_vectors("smaps_rollup", "Pss")


def reset_peak_memory() -> None:
    Path("/proc/self/clear_refs").write_text("5")  # proc(5) defines this number.


def time_ms(step: Callable[[], Any]) -> float:
    """All workers must call this together."""
    dist.barrier()
    began = time.perf_counter()
    step()
    return 1e3 * (time.perf_counter() - began)


def timed_class(optimizer_class: type, plain_step: Callable[[Any], Any]) -> Any:
    """Return a subclass whose `update_ms` is the time of its latest update, without the method."""

    def step(optimizer: Any) -> None:
        began = time.perf_counter()
        plain_step(optimizer)
        optimizer.update_ms = 1e3 * (time.perf_counter() - began)

    return type(optimizer_class.__name__, (optimizer_class,), {"step": step})


def new_model() -> torch.nn.Module:
    return torch.nn.Sequential(*(torch.nn.Linear(WIDTH, WIDTH) for _ in range(LAYERS)))


def set_random_gradients(model: torch.nn.Module) -> None:
    """With these, no step needs a backward pass."""
    for parameter in model.parameters():
        parameter.grad = torch.randn_like(parameter)


def main() -> None:
    dist.init_process_group("gloo")
    optimizer_class, options = OPTIMIZERS[OPTIMIZER]
    # This must precede the first optimizer, whose creation makes chorale wrap the class's step().
    plain_step = optimizer_class.step

    # The method applies only to the model under DDP.
    method_model = torch.nn.parallel.DistributedDataParallel(new_model())
    plain_model = new_model()
    method_class = timed_class(optimizer_class, plain_step)
    method_optimizer = method_class(method_model.parameters(), 1e-3, **options)
    plain_optimizer = optimizer_class(plain_model.parameters(), 1e-3, **options)
    for model, optimizer in (method_model, method_optimizer), (plain_model, plain_optimizer):
        set_random_gradients(model)
        plain_step(optimizer)  # This allocates the optimizer's state, which must not be counted.

    gc.collect()  # Otherwise one step would pay for the full collection that the imports made due.
    reset_peak_memory()
    held_before = held_vectors()
    resident_before = memory_in_vectors("status", "VmRSS")
    steps = []
    for _ in range(STEPS):
        plain_ms = time_ms(lambda: plain_step(plain_optimizer))
        method_ms = time_ms(method_optimizer.step)
        added_ms = method_ms - method_optimizer.update_ms
        held = held_vectors() - held_before
        steps.append({"plain_ms": plain_ms, "ms": method_ms, "added_ms": added_ms, "held": held})
    peak = memory_in_vectors("status", "VmHWM") - resident_before
    if dist.get_rank() == 0:
        print(json.dumps({"steps": steps, "peak": peak, "torch": torch.__version__}))


if __name__ == "__main__":
    main()
