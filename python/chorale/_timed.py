"""One worker of a sweep over a PyTorch script. It runs the script with chorale.launch, and ends it
after a number of optimizer steps.

Rank 0 writes summary.json and metrics.jsonl into --out, with the fields of `chorale train` that
the sweep reads. A single worker also writes profile.txt.
"""

from __future__ import annotations

import argparse
import functools
import json
import os
import shlex
import socket
import statistics
import sys
import time
from pathlib import Path
from typing import Any

import chorale

from . import launch
from ._common.errors import FAILED
from ._simulate import _profile
from ._simulate._run import Parameter, Pass
from ._training.context._record import Opening, Recorder, Route

ADDRESS_BYTES = 320  # for a host's name and a port
INTERFACE_VARIABLES = ("CHORALE_INTERFACE", "GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME")


def _processor_times() -> tuple[float, float, float]:
    """Return the clock, this process's time on a core, and its main thread's waits for one."""
    try:
        waited_s = int(Path("/proc/self/schedstat").read_text().split()[1]) / 1e9
    except (OSError, IndexError):
        waited_s = 0.0
    return time.perf_counter(), time.process_time(), waited_s


class Timer(Recorder):
    """A step ends whenever the optimizer that stepped first has stepped again."""

    def __init__(self, untimed: int, steps: int, writes_profile: bool) -> None:
        super().__init__()
        self.untimed = untimed
        self.wanted_steps = steps
        self.ends = [time.perf_counter()]
        self.processor: list[tuple[float, float, float]] = []  # before and after the timed steps
        self.opening: Opening | None = None
        self.routes: list[Route] = []
        self.facts: dict[str, Any] = {}
        self.backend = ""
        self.device = ""
        self.tensors: dict[int, Parameter] = {}
        self.passes: list[Pass] = []
        self._writes_profile = writes_profile
        self._leader: object = None
        self._forward_ended = 0.0
        self._gradients: dict[int, float] = {}

    def opened(self, training: int, opening: Opening, trained: list[Any], model: Any) -> None:
        import torch.distributed as dist

        self.opening = self.opening or opening
        self.backend = str(dist.get_backend())
        self.device = trained[0].device.type
        if not self._writes_profile:
            return
        model.register_forward_hook(self._after_forward)
        names = {id(parameter): name for name, parameter in model.named_parameters()}
        for parameter in trained:
            key = id(parameter)
            self.tensors[key] = Parameter(names.get(key, "unnamed"), parameter.numel())
            if parameter.requires_grad:
                parameter.register_hook(functools.partial(self._after_gradient, key))

    def _after_forward(self, *_: object) -> None:
        self._forward_ended = time.perf_counter()

    def _after_gradient(self, key: int, _gradient: object) -> None:
        self._gradients[key] = time.perf_counter() - self._forward_ended

    def routed(self, training: int, routes: list[Route]) -> None:
        self.routes += routes

    def summarized(self, summary: dict[str, Any]) -> None:
        self.facts = summary

    def stepped(self, optimizer: object) -> None:
        self._leader = self._leader or optimizer
        if optimizer is not self._leader:
            return
        step = len(self.ends)
        is_boundary = step in (self.untimed, self.wanted_steps)
        if is_boundary and self.device == "cuda":  # In between, the host may run ahead.
            sys.modules["torch"].cuda.synchronize()
        self.ends.append(time.perf_counter())
        if step > self.untimed:
            self.passes.append(Pass(self.ends[-1] - self.ends[-2], [], self._gradients))
        self._gradients = {}
        if is_boundary:
            self.processor.append(_processor_times())
        if step >= self.wanted_steps:
            raise SystemExit(0)  # The launcher then finishes the method's exchanges.


def _summary(timer: Timer) -> dict[str, Any]:
    assert timer.opening is not None
    wall_s, run_s, wait_s = (after - before for before, after in zip(*timer.processor))
    sent = timer.facts["bytes_sent"]
    return {
        "workers": int(os.environ["WORLD_SIZE"]),
        "backend": timer.backend,
        "device": timer.device,
        "resolved_method": timer.opening.name,
        "wire": timer.opening.wire,
        "bytes_sent_per_step": None if sent is None else sent / timer.wanted_steps,
        "processor": {"wall_s": [wall_s], "run_s": [run_s], "wait_s": [wait_s]},
    }


def _write(timer: Timer, out: Path) -> None:
    """The summary comes last, because the sweep waits for it."""
    out.mkdir(parents=True, exist_ok=True)
    steps_ms = [1e3 * (end - start) for start, end in zip(timer.ends, timer.ends[1:])]
    (out / "metrics.jsonl").write_text("".join(f'{{"step_ms": {ms}}}\n' for ms in steps_ms))
    if timer.tensors:
        seconds = statistics.fmean(each.seconds for each in timer.passes)
        profile = _profile.text(timer.tensors, timer.passes, seconds, timer.device)
        (out / "profile.txt").write_text(profile)
    (out / "summary.json").write_text(json.dumps(_summary(timer), indent=2) + "\n")


def _set_torchrun_variables() -> None:
    """Under srun or mpirun, libchorale finds the other workers."""
    with socket.socket() as unused, chorale.open(transport="tcp") as group:
        unused.bind(("", 0))
        own = f"{socket.gethostname()} {unused.getsockname()[1]}".encode().ljust(ADDRESS_BYTES)
        everyone = group.allgather(own, bytearray(ADDRESS_BYTES * group.size))
        rank = group.rank
    words = everyone.decode().split()
    hosts = words[::2]
    variables = {
        "RANK": rank,
        "WORLD_SIZE": len(hosts),
        "LOCAL_RANK": hosts[:rank].count(hosts[rank]),
        "LOCAL_WORLD_SIZE": hosts.count(hosts[rank]),
        "MASTER_ADDR": hosts[0],
        "MASTER_PORT": words[1],
    }
    os.environ.update((name, str(value)) for name, value in variables.items())


def _set_variables(options: argparse.Namespace) -> None:
    for name in "CHORALE_METHOD", "CHORALE_WIRE", "CHORALE_ALLREDUCE":  # The row's key lacks them.
        os.environ.pop(name, None)
    os.environ["OMP_NUM_THREADS"] = options.threads
    if options.interface:
        os.environ.update(dict.fromkeys(INTERFACE_VARIABLES, options.interface))
    if not {"RANK", "WORLD_SIZE", "LOCAL_RANK", "MASTER_ADDR"} <= os.environ.keys():
        _set_torchrun_variables()
    if options.transport:
        os.environ["CHORALE_TRANSPORT"] = options.transport
    if options.per_node:
        os.environ["CHORALE_NODE"] = str(int(os.environ["RANK"]) // options.per_node)


def main() -> int:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    for name in "script", "threads", "transport", "interface":
        parser.add_argument(f"--{name}")
    for name in "timed-from", "timed-to", "per-node":
        parser.add_argument(f"--{name}", type=int)
    parser.add_argument("--out", type=Path)
    options, of_launcher = parser.parse_known_args()
    _set_variables(options)
    out = options.out.absolute()  # The script may change the folder, and the variables.
    is_first, is_alone = os.environ["RANK"] == "0", os.environ["WORLD_SIZE"] == "1"
    timer = Timer(options.timed_from, options.timed_to, writes_profile=is_alone)
    code = launch.main([*of_launcher, *shlex.split(options.script)], timer)
    made = len(timer.ends) - 1
    if code == 0 and made < timer.wanted_steps:
        cause = f"the script ended after {made} of {timer.wanted_steps} optimizer steps"
        sys.stderr.write(f"chorale.launch: {cause}: pass {{steps}} to it, or let it train longer\n")
        return FAILED
    if code == 0 and is_first:
        _write(timer, out)
    return code


if __name__ == "__main__":
    sys.exit(main())
