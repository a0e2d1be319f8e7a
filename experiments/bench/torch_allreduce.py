#!/usr/bin/env python3
"""Times and checks torch.distributed.all_reduce as chorale bench does, for compare.sh.

    torch_allreduce.py --workers=N --sizes=BYTES[,BYTES...] [--system=gloo] [--ddp] [--calls=20] [--warmup=5] [--seconds=1]

The systems torch-ordinary and torch-own are chorale's backend, with tensors in ordinary or in shared memory.
--ddp adds a training step of four linear layers with 25 MiB of gradients, at batch 16.
The script starts its workers on this host. It makes fewer calls if they would exceed --seconds.
It prints CSV rows with means over calls and workers. Exit: 0 done, 1 failed or wrong elements.
"""

import argparse
import multiprocessing
import os
import signal
import sys
import tempfile
import time

try:
    import torch
    from torch import distributed
except ImportError:
    sys.exit("torch_allreduce.py: no PyTorch here: pip install torch")

TABLE = 1021  # data repeat after this prime number of elements
TRIAL = 3  # calls that show how long one takes
CALLS_LEAST = 5
SIZE = 4  # of f32
LAYERS, WIDTH, BATCH = 4, 1280, 16


# ---- data ----

def value(rank, k):
    """Small integers that depend on worker and index: partial sums are exact in every order."""
    return (k * 7 + rank * 13 + k // 11) % 41 - 20


def repeated(table, count):
    return torch.tensor(table, dtype=torch.float32).repeat(count // TABLE + 1)[:count].clone()


def input_of(rank, count):
    return repeated([value(rank, k) for k in range(TABLE)], count)


def sum_of(workers, count):
    return repeated([sum(value(r, k) for r in range(workers)) for k in range(TABLE)], count)


# ---- calls ----

def sum_over_workers(mine):
    total = torch.tensor([mine], dtype=torch.float64)
    distributed.all_reduce(total)
    return total.item()


def back_to_back(call, calls, workers):
    """Seconds of one call: mean over back-to-back calls and workers."""
    distributed.barrier()
    begin = time.perf_counter()
    for _ in range(calls):
        call()
    return sum_over_workers((time.perf_counter() - begin) / calls) / workers


def affordable(wanted, call_s, seconds):
    """The calls that fit `seconds`, between CALLS_LEAST and `wanted`; call_s is alike on all workers."""
    return max(min(CALLS_LEAST, wanted), min(wanted, int(seconds / call_s)))


def measure(options, operation, size, call, count_wrong):
    """Prints a row on rank 0. Returns False if elements are wrong."""
    workers = options.workers
    call()  # The first call connects.
    call_s = back_to_back(call, TRIAL, workers)
    warmup = affordable(options.warmup, call_s, options.seconds / 4)
    if warmup > 0:
        call_s = back_to_back(call, warmup, workers)
    calls = affordable(options.calls, call_s, options.seconds)
    time_s = back_to_back(call, calls, workers)
    wrong = int(sum_over_workers(count_wrong()))
    if distributed.get_rank() == 0:
        print(f"{options.system},{workers},{size},true,{time_s * 1e6:.7g},{wrong},{calls},{operation}", flush=True)
    return wrong == 0


def measure_allreduce(options, rank, size):
    count = size // SIZE
    vector = input_of(rank, count)
    if options.system == "torch-own":
        vector = torch.frombuffer(distributed.group.WORLD.group.alloc(count), dtype=torch.float32).copy_(vector)

    def count_wrong():
        distributed.all_reduce(vector.copy_(input_of(rank, count)))
        return int((vector != sum_of(options.workers, count)).sum())

    return measure(options, "allreduce", size, lambda: distributed.all_reduce(vector), count_wrong)


def measure_step(options, rank):
    torch.manual_seed(1)
    model = torch.nn.Sequential(*(torch.nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(LAYERS)))
    batches = torch.randn(options.workers, BATCH, WIDTH)
    parallel = torch.nn.parallel.DistributedDataParallel(model)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)

    def step():
        optimizer.zero_grad()
        parallel(batches[rank]).square().mean().backward()
        optimizer.step()

    def count_wrong():
        """The mean gradient must equal the gradient of all batches together, up to rounding."""
        expected = torch.autograd.grad(model(batches).square().mean(), list(model.parameters()))
        step()
        return sum(int((~((p.grad - e).abs() <= 1e-4 * e.abs().max())).sum()) for p, e in zip(model.parameters(), expected))

    return measure(options, "DDP step", LAYERS * WIDTH * WIDTH * SIZE, step, count_wrong)


# ---- program ----

def work(options, rank, meeting):
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    torch.set_num_threads(1)
    backend = "gloo" if options.system == "gloo" else "chorale"
    if backend == "chorale":
        os.environ.update(CHORALE_ALLREDUCE="auto", CHORALE_TRANSPORT="shm", CHORALE_WIRE="f32",
                          CHORALE_SHARE=str(int(options.system == "torch-own")))
        import chorale.torch  # noqa: F401
    distributed.init_process_group(backend, init_method=f"file://{meeting}", rank=rank, world_size=options.workers)
    right = all([measure_allreduce(options, rank, size) for size in options.sizes])
    if options.ddp:
        right &= measure_step(options, rank)
    distributed.destroy_process_group()
    sys.exit(0 if right else 1)


def read_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, required=True)
    parser.add_argument("--sizes", type=lambda text: [int(word) for word in text.split(",")], required=True)
    parser.add_argument("--system", choices=["gloo", "torch-ordinary", "torch-own"], default="gloo")
    parser.add_argument("--ddp", action="store_true")
    parser.add_argument("--calls", type=int, default=20)
    parser.add_argument("--warmup", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1)
    options = parser.parse_args()
    if options.workers < 1 or options.calls < 1 or options.warmup < 0 or not options.seconds > 0:
        parser.error("numbers have to be positive")
    if any(size < SIZE or size % SIZE != 0 for size in options.sizes):
        parser.error("--sizes: elements are f32: use multiples of 4")
    return options


def main():
    options = read_options()
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # ends the workers, too: they are daemons
    fork = multiprocessing.get_context("fork")
    print("system,workers,bytes,in_place,time_us,wrong,calls,operation", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        meeting = os.path.join(folder, "meeting")
        workers = [fork.Process(target=work, args=(options, rank, meeting), daemon=True)
                   for rank in range(options.workers)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
    return 0 if all(worker.exitcode == 0 for worker in workers) else 1


if __name__ == "__main__":
    sys.exit(main())
