"""One simulated worker: a forked process that runs the script as torchrun would, and records what takes time."""

import atexit
import contextlib
import ctypes
import gc
import io
import multiprocessing
import os
import random
import signal
import sys
import time
import traceback
from pathlib import Path
from typing import Any, Callable, Dict, Optional, Sequence

import torch
import torch.distributed as dist
from torch import Tensor

from .. import Error, PeerLost
from .._training import _collectives, _dcp, _job, _sharded, _takeover
from .._training._patch import around
from .._training._replica import Replica
from ..results import _record
from ._jobs import ENDING_SIGNALS

_PR_SET_PDEATHSIG = 1


def prepare() -> None:
    """Import in the launcher what every worker would import. It computes nothing with torch, so it can fork."""
    torch.optim.SGD([torch.empty(1)], 1)
    _sharded.parameter_groups()
    _dcp.module("state_dict")
    gc.freeze()  # Otherwise each worker's garbage collector copies torch's pages.
    atexit.register(gc.unfreeze)  # Some extensions report frozen objects as leaks.


def _variables(rank: int, size: int, port: int) -> Dict[str, Any]:
    """Workers that outnumber the GPUs share them, as if they were on several hosts."""
    local = min(size, torch.cuda.device_count() or size)
    return dict(
        RANK=rank,
        WORLD_SIZE=size,
        LOCAL_RANK=rank % local,
        LOCAL_WORLD_SIZE=local,
        GROUP_RANK=rank // local,
        GROUP_WORLD_SIZE=-(-size // local),
        ROLE_RANK=rank,
        ROLE_WORLD_SIZE=size,
        ROLE_NAME="default",
        MASTER_ADDR="127.0.0.1",
        MASTER_PORT=port,
        GLOO_SOCKET_IFNAME="lo",
        TORCHELASTIC_RUN_ID=f"chorale-{port}",
        TORCHELASTIC_RESTART_COUNT=0,
        TORCHELASTIC_MAX_RESTARTS=0,
        TORCHELASTIC_USE_AGENT_STORE=False,
    )


def _isolate(launcher: int, output: Optional[int], errors: Optional[Path]) -> None:
    """Undo what the fork has inherited. The process group lets the launcher end the script's children too."""
    os.setpgid(0, 0)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != launcher:
        os._exit(1)
    for number in ENDING_SIGNALS[1:]:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDING_SIGNALS)
    atexit._clear()
    torch.init_num_threads()  # torch rebuilds its thread pool after a fork, and aborts if autograd's threads all try at once.
    multiprocessing.set_start_method(None, force=True)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(os.devnull, os.O_WRONLY) if output is None else output, 1)
    if errors:
        os.dup2(os.open(errors, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), 2)
    sys.stdout, sys.stderr = (
        open(number, "w", 1, errors="backslashreplace", closefd=False) for number in (1, 2)
    )


def _watch_passes(record: _record.Record) -> None:
    scaled: Dict[str, Any] = {}  # GradScaler's last result, its input and its factor
    weight = 1.0  # If FSDP sums the workers' gradients, each worker's loss is only a share of the script's.

    def divides(original: Callable, module: Any, factor: float) -> None:
        nonlocal weight
        original(module, factor)
        state = module._get_fsdp_state()
        for group in filter(
            None, getattr(state, "_fsdp_param_groups", None) or [state._fsdp_param_group]
        ):
            weight = group.mesh_info.mesh.size() / factor

    modules = getattr(sys.modules.get("torch.distributed.fsdp"), "FSDPModule", None)
    for name in "set_gradient_divide_factor", "set_reduce_scatter_divide_factor":
        if hasattr(modules, name):
            around(modules, name)(divides)

    @around(getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler, "scale")
    def scale(original: Callable, scaler: Any, outputs: Any) -> Any:
        result = original(scaler, outputs)
        scaled.update(result=result, loss=outputs, factor=scaler.get_scale())
        return result

    @around(Tensor, "backward")
    def backward(original: Callable, loss: Tensor, *arguments: Any, **named: Any) -> Any:
        if loss.numel() == 1:
            record.losses.append(
                weight
                * (
                    scaled["loss"].detach()
                    if loss is scaled.get("result")
                    else loss.detach() / scaled.get("factor", 1)
                )
            )
        scaled.clear()
        record.begin_backward()
        return original(loss, *arguments, **named)

    @around(Replica, "step")
    def update(original: Callable, *arguments: Any, **named: Any) -> Any:
        with record.updating():
            return original(*arguments, **named)


def _watch_groups(purpose: str) -> None:
    """NCCL cannot put two workers on one GPU. The worker that measures the memory has no peers to wait for."""

    @around(dist, "init_process_group")
    def init(
        original: Callable, backend: Optional[str] = None, *arguments: Any, **named: Any
    ) -> Any:
        if (
            purpose == "memory"
            and named.get("world_size", arguments[2] if len(arguments) > 2 else 1) > 1
        ):
            os._exit(1)
        if "nccl" in str(backend).lower() or (backend is None and torch.cuda.device_count()):
            backend, named = (
                "gloo",
                {key: named[key] for key in named if key not in ("pg_options", "device_id")},
            )
        return original(backend, *arguments, **named)


def _seed(number: int) -> None:
    """Without the script's own seed, workers differ as processes do, but runs are repeatable."""
    torch.manual_seed(number)
    random.seed(number)
    if "numpy" in sys.modules:
        sys.modules["numpy"].random.seed(number)


def _explain(error: BaseException, rank: int) -> str:
    if isinstance(error, Error):
        return str(error)
    if isinstance(error, SystemExit):
        return f"the script called sys.exit({error.code!r})"
    frames = error.__traceback__
    while (
        frames
        and frames.tb_next
        and frames.tb_frame.f_globals.get("__name__") in (__name__, _takeover.__name__, "runpy")
    ):
        frames = frames.tb_next
    return (
        f"worker {rank} raised an exception\n"
        + "".join(traceback.format_exception(type(error), error, frames)).rstrip()
    )


def _is_symptom(error: BaseException) -> bool:
    """Return whether another worker's failure may have caused this one."""
    return isinstance(error, PeerLost) or any(
        words in str(error) for words in ("closed by peer", "reset by peer", "Broken pipe")
    )


def _flush_files() -> None:
    """A forked process ends without destroying its objects."""
    for found in gc.get_objects():
        if type(found) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                found.flush()


def main(
    settings: _job.Settings,
    command: Sequence[str],
    module: bool,
    purpose: str,
    rank: int,
    size: int,
    port: int,
    launcher: int,
    output: int,
    places: Any,
) -> None:
    """Only rank 0 of a training writes to the launcher's `output` and to the standard error."""
    assert settings.folder
    folder, shown = Path(settings.folder), rank == 0 and purpose == "training"
    _isolate(launcher, output if shown else None, None if shown else folder / f"errors{rank}")
    os.environ.update((name, str(value)) for name, value in _variables(rank, size, port).items())
    _job.settings = settings
    record = _record.current = _record.Record(folder / f"events{rank}", rank, purpose, places)
    try:
        _takeover.install()
        _collectives.watch()
        _watch_passes(record)
        _watch_groups(purpose)
        _seed(rank)
        _takeover.run(command, module)
        record.write("ended")
    except BaseException as error:
        record.write(
            "failure",
            _is_symptom(error),
            time.monotonic(),
            getattr(error, "status", None),
            _explain(error, rank),
        )
        record.flush()
        _flush_files()
        os._exit(1)
    record.flush()
    atexit._run_exitfuncs()
    _flush_files()
