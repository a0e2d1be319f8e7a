"""One simulated worker: a forked process that runs the script as torchrun would, and records it."""

import atexit
import contextlib
import ctypes
import dataclasses
import gc
import io
import math
import multiprocessing
import os
import random
import signal
import sys
import traceback
from types import TracebackType
from typing import Any, Dict, Optional

import torch

from .. import Error
from .._common import opened_files
from .._training import _launcher
from .._training.attaching import _fsdp
from .._training.context._settings import Settings
from .._training.patches import _dcp
from . import _failures, _watch
from ._options import Options
from ._processes import ENDING_SIGNALS, TERMINATING_SIGNALS, WorkerContext
from ._recorder import Purpose, Record

_PR_SET_PDEATHSIG = 1
_STDIN, _STDOUT, _STDERR = range(3)
_LINE_BUFFERED = 1
_MODULES_THAT_START_THE_SCRIPT = (__name__, _launcher.__name__, "runpy")


def prepare() -> None:
    """Import in the launcher what every worker would import.

    This computes nothing with torch, because its threads would not survive a fork.
    """
    # Only the imports that these three calls cause are of use.
    torch.optim.SGD([torch.empty(1)], 1)
    _fsdp.parameter_groups()
    _dcp.module("state_dict")
    gc.freeze()  # Otherwise each worker's garbage collector copies torch's pages.
    atexit.register(gc.unfreeze)  # Some extensions report frozen objects as leaks.


def _torchrun_variables(context: WorkerContext) -> Dict[str, Any]:
    """Workers that outnumber the GPUs share them, as if they were on several hosts."""
    gpus = torch.cuda.device_count()
    host_workers = min(context.workers, gpus) if gpus else context.workers
    return {
        "RANK": context.rank,
        "WORLD_SIZE": context.workers,
        "LOCAL_RANK": context.rank % host_workers,
        "LOCAL_WORLD_SIZE": host_workers,
        "GROUP_RANK": context.rank // host_workers,
        "GROUP_WORLD_SIZE": math.ceil(context.workers / host_workers),
        "ROLE_RANK": context.rank,
        "ROLE_WORLD_SIZE": context.workers,
        "ROLE_NAME": "default",
        "MASTER_ADDR": "127.0.0.1",
        "MASTER_PORT": context.port,
        "GLOO_SOCKET_IFNAME": "lo",
        "TORCHELASTIC_RUN_ID": f"chorale-{context.port}",
        "TORCHELASTIC_RESTART_COUNT": 0,
        "TORCHELASTIC_MAX_RESTARTS": 0,
        "TORCHELASTIC_USE_AGENT_STORE": False,
    }


def _end_with_launcher(launcher_pid: int) -> None:
    os.setpgid(0, 0)  # The process group lets the launcher end the script's children too.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != launcher_pid:  # The launcher died before that request.
        os._exit(1)


def _reset_inherited_state() -> None:
    for number in TERMINATING_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    # The worker is outside the terminal's foreground group, where writing could stop it.
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDING_SIGNALS)
    atexit._clear()  # The launcher's exit handlers must not run here; see the end of main().
    # torch rebuilds its thread pool after a fork, and aborts if autograd's threads all try at once.
    torch.init_num_threads()
    multiprocessing.set_start_method(None, force=True)  # The script may choose its own.


def _redirect_streams(context: WorkerContext, is_shown: bool) -> None:
    """A worker that is not shown keeps its error messages in a file, in case it dies."""
    os.dup2(os.open(os.devnull, os.O_RDONLY), _STDIN)
    if is_shown:
        os.dup2(context.output, _STDOUT)
    else:
        os.dup2(os.open(os.devnull, os.O_WRONLY), _STDOUT)
        errors = os.open(context.errors_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.dup2(errors, _STDERR)
    sys.stdout = open(_STDOUT, "w", _LINE_BUFFERED, errors="backslashreplace", closefd=False)
    sys.stderr = open(_STDERR, "w", _LINE_BUFFERED, errors="backslashreplace", closefd=False)


def _seed(number: int) -> None:
    """Without the script's own seed, workers differ as processes do, but runs are repeatable."""
    torch.manual_seed(number)
    random.seed(number)
    if "numpy" in sys.modules:
        sys.modules["numpy"].random.seed(number)


def _from_the_script(frames: Optional[TracebackType]) -> Optional[TracebackType]:
    """Drop the first frames of a traceback, which only start the script."""
    while frames and frames.tb_next:
        if frames.tb_frame.f_globals.get("__name__") not in _MODULES_THAT_START_THE_SCRIPT:
            break
        frames = frames.tb_next
    return frames


def _explain(error: BaseException, rank: int) -> str:
    if isinstance(error, Error):
        return str(error)
    if isinstance(error, SystemExit):
        return f"the script called sys.exit({error.code!r})"
    lines = traceback.format_exception(type(error), error, _from_the_script(error.__traceback__))
    return f"worker {rank} raised an exception\n" + "".join(lines).rstrip()


def _flush_files() -> None:
    """A forked process ends without destroying its objects, so the script's files would be cut."""
    for found in gc.get_objects():
        if type(found) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                found.flush()


def main(options: Options, settings: Settings, purpose: Purpose, context: WorkerContext) -> None:
    """Run the script. Only the output of a training's rank 0 is shown."""
    _end_with_launcher(context.launcher_pid)
    _reset_inherited_state()
    _redirect_streams(context, is_shown=context.rank == 0 and purpose is Purpose.TRAINING)
    for name, value in _torchrun_variables(context).items():
        os.environ[name] = str(value)
    record = Record(
        context.events_path,
        context.rank,
        purpose,
        context.wait_states,
        times_gradients=options.profile_out is not None,
    )
    groups = _watch.Groups(record)
    try:
        simulation = settings.simulation._replace(folder=str(context.folder))
        session = _launcher.start(dataclasses.replace(settings, simulation=simulation), record)
        _watch.Losses(record).install()
        groups.install()
        _seed(context.rank)
        opened_files.log_if_asked()
        _launcher.run(session, options.command, options.module)
        record.write("ended")
    except BaseException as error:
        failure = _failures.WorkerError(
            kind=_failures.kind_of(error),
            time=groups.time_of_failure(error),
            status=getattr(error, "status", None),
            text=_explain(error, context.rank),
        )
        record.write("failure", failure)
        record.flush()
        _flush_files()
        os._exit(1)
    record.flush()
    atexit._run_exitfuncs()  # multiprocessing would skip the script's exit handlers.
    _flush_files()
