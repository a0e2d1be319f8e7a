"""Trains an unchanged DDP or FSDP2 script by the chosen method.

chorale.launch and chorale.simulate call install() and then run(). The take-over has three parts:

1. DDP and FSDP2 stop averaging the gradients between replicas (_ddp.py, _sharded.py). In
   synchronous training they go on.
2. The method makes the step of each optimizer that has their parameters (_optimizer_patches.py,
   _taken.py).
3. When the script ends, its trainings are finished.
"""

from __future__ import annotations

import os
import runpy
import sys
from typing import Any, NoReturn, Sequence

from torch.nn.parallel import DistributedDataParallel as DDP

from .. import Error, PeerLost, Timeout, _backend, _patches
from . import (
    _background,
    _checkpoint,
    _claims,
    _ddp,
    _job,
    _optimizer_patches,
    _scalers,
    _sharded,
    _taken,
    _training,
)
from ._replica import optimized


def _take_over_new_model(model: DDP) -> None:
    _ddp.take_over(model, _job.launcher_method())
    # DDP has just given all workers rank 0's model. If an optimizer has loaded a checkpoint
    # before, resuming gives each worker its own model back.
    for optimizer in list(_checkpoint.loaded):
        if _claims.covering(optimized(optimizer)):
            _taken.attach(optimizer)


def _refuse_spawn(*_arguments: Any, **_named: Any) -> NoReturn:
    raise Error(
        f"{_job.launcher_method()}: the script starts its own workers by mp.spawn, so the method "
        "would never take effect: let it read RANK and WORLD_SIZE instead",
        "script",
    )


def install() -> None:
    """Patch torch. Call this once, after filling in _job.settings. A wrong spec raises Error."""
    is_synchronous = _job.allreduce_of(_job.launcher_method()) is not None
    _training.forget_parents_trainings()
    _backend.register()
    _ddp.on_creation.append(_take_over_new_model)
    _scalers.finders.append(_taken.attach)
    _scalers.install()
    _optimizer_patches.install()
    if not is_synchronous:
        # Without that ability, _sharded.join() refuses only the scripts that use FSDP.
        if _sharded.can_separate_replicas():
            _sharded.separate_replicas()
        _training.watch_script()
        # An exchange can be in flight while the script uses other groups. With this variable,
        # NCCL 2.26 and later start the calls of all groups in the host's order.
        os.environ.setdefault("NCCL_LAUNCH_ORDER_IMPLICIT", "1")
    _background.install()  # The script may import the patched function by its name.
    _patches.around("multiprocessing.spawn", _refuse_spawn)


def _run_script(command: Sequence[str], module: bool) -> None:
    script = command[0]
    sys.argv = list(command)
    try:
        if module:
            runpy.run_module(script, run_name="__main__", alter_sys=True)
        else:
            sys.path[0] = os.path.dirname(os.path.realpath(script))
            runpy.run_path(script, run_name="__main__")
    except SystemExit as request:
        if request.code:  # After a successful exit, the trainings still need to be finished.
            raise


def _finish(training: _training.Training) -> bool:
    """Finish a training. Return whether the script may have saved one worker's model unawares."""
    if not isinstance(training, _taken.TakenTraining):
        training.finish()
        return False
    try:
        models_differed = training.finish()
    except (PeerLost, Timeout):  # The script's work is done, and rank 0 may go on alone for long.
        return False
    if not models_differed:
        return False
    assert training.engine  # Only an open engine finds that models differ.
    has_saved_shared_model = _job.settings.shared_model and training.engine.has_shared_model
    return not has_saved_shared_model


def _finish_all() -> None:
    trainings = [training for training in _training.unfinished if not training.failed]
    needs_warning = [_finish(training) for training in trainings]
    if any(needs_warning):
        steps = max(training.steps for training in trainings)
        _job.warn(
            f"the workers' models differed after step {steps}, so a saved model is one worker's "
            f"own: pass --steps={steps} to end with their average"
        )


def run(command: Sequence[str], module: bool) -> None:
    """Run the script as Python would, and finish its trainings."""
    _run_script(command, module)
    _finish_all()
    if not _training.any_began:
        raise Error(
            f"{_job.launcher_method()}: {command[0]} made no step with DDP or Method, so the "
            "method never took effect: check that it trains",
            "script",
        )
