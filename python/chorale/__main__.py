"""Checks this installation: loads the library, and runs an allreduce and a DDP step on two workers.

Exits with 1 if a check failed. tcp is only needed between hosts, and torch is optional.
"""
import argparse
import array
import importlib.util
import multiprocessing
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from datetime import timedelta
from pathlib import Path

import chorale
from ._bindings import _exit, _library

DEADLINE = 60


def on_two_workers(function, *arguments) -> str:
    with tempfile.TemporaryDirectory() as folder, ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as pool:
        workers = [pool.submit(function, folder, rank, *arguments) for rank in range(2)]
        return [worker.result() for worker in workers][0]


def allreduce(folder: str, rank: int, transport: str) -> str:
    with chorale.open(chorale._Folder(f"{folder}/"), rank, 2, transport=transport, deadline=DEADLINE) as group:
        if list(group.allreduce(array.array("f", range(rank, rank + 50000)))) != list(range(1, 100000, 2)):
            raise ArithmeticError("the sum is wrong")
        return group.description


def ddp_step(folder: str, rank: int) -> str:
    import torch
    torch.distributed.init_process_group("chorale", f"file://{folder}/store", timedelta(seconds=DEADLINE), 2, rank)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
    model(torch.full((1, 1), 1.0 + rank)).sum().backward()
    torch.distributed.destroy_process_group()
    if model.module.weight.grad.item() != 1.5:
        raise ArithmeticError("the mean gradient is wrong")
    return f"{torch.__version__} runs a DDP step"


def check_torch() -> str:
    import torch
    registered = hasattr(torch.distributed.Backend, "CHORALE")
    importlib.import_module("chorale.torch")
    return f"{on_two_workers(ddp_step)}; scripts {'do not need' if registered else 'need'} `import chorale.torch`"


def report(name: str, check, failure: str = "FAILED") -> bool:
    try:
        verdict, text = "ok", check()
    except Exception as error:
        verdict, text = failure, _exit.describe(error)
    print(f"{name:10}{verdict:9}{text}", flush=True)
    return verdict == "ok"


def main() -> int:
    argparse.ArgumentParser(prog="python3 -m chorale", description=__doc__).parse_args()
    report("python", lambda: f"{sys.version.split()[0]}, package in {Path(__file__).parent}")
    if not report("library", lambda: f"{chorale.version()}, {_library.find()}"):
        return 1
    works = report("one host", lambda: on_two_workers(allreduce, "auto"))
    report("tcp", lambda: on_two_workers(allreduce, "tcp"), "warning")
    if importlib.util.find_spec("torch") is None:
        print(f"{'torch':10}{'skipped':9}torch is not installed")
    else:
        works &= report("torch", check_torch)
    return 0 if works else 1


if __name__ == "__main__":
    sys.exit(main())
