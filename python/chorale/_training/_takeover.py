"""Trains an unchanged DDP or FSDP2 script by the chosen method. chorale.launch and chorale.simulate use this.

Every optimizer's step() is intercepted. If it updates parameters that DDP would average, the method makes the step.
A training belongs to a set of parameters, so it continues when the script replaces or wraps its optimizer.
"""

import contextlib
import functools
import os
import runpy
import sys
import weakref
from typing import Any, Callable, Dict, FrozenSet, List, Optional, Sequence, Set

import torch
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

from .. import Error, PeerLost, Timeout, _backend
from .._bindings import _turns
from . import _checkpoint, _ddp, _job, _sharded, _training
from ._checkpoint import loaded
from ._patch import around
from ._replica import Replica, optimized
from ._training import Training
from ._update import Closure

_optimizers: "weakref.WeakSet[Optimizer]" = weakref.WeakSet()
_taken: Dict[FrozenSet[int], "_Taken"] = {}  # by the id() of their parameters
_stepping: List[Callable] = []  # An optimizer's step() may call another's.


def _spec() -> str:
    assert _job.settings.method
    return _job.settings.method


class _Taken(Training):
    """The script sees its optimizer and its gradients as it left them."""

    def __init__(
        self, optimizer: Optimizer, model: torch.nn.Module, shared: Any, ranks: _job.Ranks
    ) -> None:
        super().__init__(
            Replica(model, optimizer, None, shared), _spec(), ranks, _job.settings.steps
        )
        self.replica.optimize = lambda: _unwatched(self.update)
        self.at_next_step.append(_ddp.check_no_join)

    def plain_update(self) -> Any:
        return type(self.replica.optimizer).step(self.replica.optimizer)

    def follow(self, earlier: "_Taken") -> None:
        """Continue the count of a training with some of the same parameters. It ends if it had this optimizer."""
        self.lane, self.inherited = earlier.lane, earlier.steps
        self.steps = max(self.steps, earlier.steps)
        if earlier.replica.optimizer is self.replica.optimizer and not earlier.finished:
            if earlier.engine and earlier.engine.asynchronous:
                raise Error(
                    f"{self.spec}: the trained parameters change after step {self.steps}: use fixed partners"
                )
            if earlier.engine and earlier.engine.keeps_state:
                _job.warn(
                    f"the trained parameters change after step {self.steps}: {self.spec} starts anew"
                )
            earlier.leave()
            earlier.close()

    def is_averaged(self) -> bool:
        return bool(_job.allreduce_of(_spec()))

    def step(
        self,
        skips: bool = False,
        call: Optional[Callable[..., Any]] = None,
        closure: Optional[Closure] = None,
    ) -> Any:
        if self.steps & (self.steps + 1) == 0 and not self.is_averaged():
            _orphans.check()
        gradients = [p.grad for p in self.replica.trained] if skips else []
        result = super().step(skips, call, closure)
        for p, gradient in zip(self.replica.trained, gradients):
            p.grad = gradient
        return result

    def finish(self, extensible: bool = False) -> bool:
        if (
            self.engine and self.engine.is_plain
        ):  # DDP leaves nothing to do, and join() allows unequal loops.
            self.leave()
            return False
        return super().finish(extensible)


class _Orphans:
    """DDP's parameters that no optimizer has. No method exchanges them, so they must not learn."""

    def __init__(self) -> None:
        self._sums: Dict[int, torch.Tensor] = {}
        self._with_gradient: Set[int] = set()

    def check(self) -> None:
        owned = {id(p) for optimizer in _optimizers for p in optimized(optimizer)}.union(*_taken)
        for claim in filter(None, _ddp.models.values()):
            for name, p in claim.module.named_parameters():
                if id(p) in owned or id(p) not in claim.parameters or not p.requires_grad:
                    continue
                if id(p) not in self._sums:
                    p.register_hook(
                        functools.partial(lambda key, _: self._with_gradient.add(key), id(p))
                    )
                total = (
                    p.detach().reshape(-1).view(torch.int16).sum(dtype=torch.int16)
                )  # a checksum on the device
                first = self._sums.setdefault(id(p), total)
                if id(p) in self._with_gradient and first != total:
                    raise Error(
                        f"{claim.spec}: {name} learns without an optimizer, so the workers would drift apart: "
                        "update it by a torch.optim.Optimizer"
                    )


_orphans = _Orphans()


def _unwatched(call: Callable[[], Any]) -> Any:
    _stepping.append(call)
    try:
        return call()
    finally:
        _stepping.pop()


def _watched(closure: Closure) -> Any:
    """A closure may step another optimizer."""
    outer, _stepping[:] = _stepping[:], []
    try:
        return closure()
    finally:
        _stepping[:] = outer


def _has_method(optimizer: Any) -> bool:
    training = _training.by_optimizer.get(id(optimizer))
    return training is not None and not isinstance(training, _Taken)


def _shared(optimizer: Optimizer) -> FrozenSet[int]:
    """Return the parameters that DDP or FSDP would average. A single worker needs neither."""
    parameters = optimized(optimizer)
    claimed = {key for claim in _ddp.claims(parameters) for key in claim.parameters}
    return frozenset(
        [id(p) for p in parameters if id(p) in claimed]
        or [id(p) for p in parameters if _sharded.is_sharded(p) or _job.place()[1] == 1]
    )


def _begin(optimizer: Optimizer, shared: FrozenSet[int]) -> _Taken:
    parameters = [p for p in optimized(optimizer) if id(p) in shared]
    claims = _ddp.claims(parameters)
    if len({claim.ranks for claim in claims}) > 1 and not _job.allreduce_of(_spec()):
        raise Error(
            f"{_spec()}: one optimizer has DDP models of different groups: give each its own optimizer"
        )
    ranks = (
        claims[0].ranks
        if claims
        else _sharded.join(_spec(), parameters, False)
        if _job.place()[1] > 1
        else (0,)
    )
    training = _Taken(
        optimizer,
        torch.nn.ModuleList(claim.module for claim in claims)
        if len(claims) != 1
        else claims[0].module,
        shared,
        ranks,
    )
    for key in [key for key in _taken if not key.isdisjoint(shared)]:
        training.follow(_taken[key])
        if _taken[key].engine is None and _taken[key].finished:
            del _taken[key]
    return training


def _find(optimizer: Any) -> Optional[_Taken]:
    """Return the optimizer's training, which begins here if DDP or FSDP has its parameters."""
    shared = _shared(optimizer) if optimizer in _optimizers and not _has_method(optimizer) else None
    if not shared:
        return None
    if shared not in _taken:
        _taken[shared] = _begin(optimizer, shared)
    training = _taken[shared]
    training.replica.optimizer = optimizer
    _resume(optimizer, training)
    return training


def _resume(optimizer: Optimizer, training: Training) -> None:
    if optimizer in loaded:
        entry = loaded.pop(optimizer)
        if entry:
            _checkpoint.resume(training, entry, strict=False)
        else:
            _checkpoint.expect_loss(training)


def _check_takes_effect() -> None:
    """An optimizer outside DDP stays local, as it would under DDP. But the method must get some optimizer."""
    if _training.by_optimizer or any(
        _ddp.claims(optimized(other)) or any(map(_sharded.is_sharded, optimized(other)))
        for other in _optimizers
    ):
        return
    cause = (
        "no optimizer has DDP's own parameters"
        if any(_ddp.models.values())
        else "the script has no DDP or FSDP2 model"
    )
    raise Error(
        f"{_spec()}: {cause}, so the method would never take effect: wrap the model in DistributedDataParallel, "
        "or add optimizer = chorale.torch.Method(model, optimizer)",
        "script",
    )


def _step(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> Any:
    if _stepping or _has_method(optimizer) or _training.only_initialises(optimizer):
        return _unwatched(lambda: original(optimizer, *arguments, **named))
    given = named.get("closure", arguments[0] if arguments else None)
    closure, training = (
        functools.partial(_watched, given) if callable(given) else None,
        _find(optimizer),
    )

    def call(passed: Optional[Closure] = closure) -> Any:
        if passed and "closure" in named:
            return original(optimizer, *arguments, **{**named, "closure": passed})
        return original(optimizer, *((passed, *arguments[1:]) if passed else arguments), **named)

    if training is None:
        _check_takes_effect()
        return _unwatched(call)
    return training.step(call=call, closure=closure)


def _watch_optimizers(keeps_state: bool) -> None:
    step = getattr(torch, "_disable_dynamo", lambda function: function)(
        _step
    )  # torch.compile cannot trace the library.

    @around(Optimizer, "__init__")
    def created(original: Callable, optimizer: Optimizer, *arguments: Any, **named: Any) -> None:
        original(optimizer, *arguments, **named)
        _optimizers.add(optimizer)
        if not hasattr(type(optimizer).step, "chorale_watches"):
            around(type(optimizer), "step")(step).chorale_watches = True  # type: ignore[attr-defined]

    @around(Optimizer, "state_dict")
    def save(original: Callable, optimizer: Optimizer) -> dict:
        state = original(optimizer)
        if not keeps_state or _has_method(optimizer):
            return state
        entry = loaded.get(optimizer) or _checkpoint.entry_of(
            _taken.get(_shared(optimizer)), optimizer
        )
        return _checkpoint.insert(state, entry)

    @around(Optimizer, "load_state_dict")
    def load(original: Callable, optimizer: Optimizer, state_dict: dict) -> None:
        original(optimizer, state_dict)
        if _has_method(optimizer) or optimizer not in _optimizers:
            return
        entry = _checkpoint.extract(optimizer.param_groups) or state_dict.get("chorale")
        if keeps_state and not (entry and entry["steps"] == 0):
            loaded[optimizer] = entry
            _find(optimizer)
        elif not keeps_state and _job.chosen_wire() and state_dict.get("state"):
            with _turns.Loop(
                None, [64], method=_spec(), workers=2, wire=_job.chosen_wire()
            ) as loop:
                if loop.facts.keeps_vectors:
                    _job.warn(
                        f"no checkpoint keeps the residuals of {loop.facts.wire} on DDP's buckets: they start at 0"
                    )


def _created(model: DDP) -> None:
    _ddp.take_over(model, _spec())
    for optimizer in list(loaded):  # DDP has just given all workers rank 0's model.
        if _ddp.claims(optimized(optimizer)):
            _find(optimizer)


def install() -> None:
    """Call this once, after filling in _job.settings."""
    synchronous = bool(_job.allreduce_of(_spec()))
    _training.begun, _training.unfinished = 0, []  # A forked worker has its parent's.
    _backend.register()
    _ddp.on_creation.append(_created)
    _training.finders.append(_find)
    _training.watch_scalers()
    _watch_optimizers(keeps_state=not synchronous)
    if not synchronous:
        _sharded.separate_replicas()
        _training.watch_script()

    @around(torch.multiprocessing, "spawn")
    def spawn(*_: Any, **__: Any) -> None:
        raise Error(
            f"{_spec()}: the script starts its own workers by mp.spawn, so the method would never take effect: "
            "let it read RANK and WORLD_SIZE instead",
            "script",
        )


def _finish(training: Training) -> bool:
    """Return whether a training that was taken over ended with different models, which the script may have saved."""
    if not isinstance(training, _Taken):
        training.finish()
        return False
    with contextlib.suppress(
        PeerLost, Timeout
    ):  # The script's work is done, and rank 0 may go on alone for long.
        return training.finish() and not (_job.settings.shared_model and training.open().shared())
    return False


def run(command: Sequence[str], module: bool) -> None:
    """Run the script as Python would, and finish its trainings."""
    sys.argv = list(command)
    try:
        if module:
            runpy.run_module(command[0], run_name="__main__", alter_sys=True)
        else:
            sys.path[0] = os.path.dirname(os.path.realpath(command[0]))
            runpy.run_path(command[0], run_name="__main__")
    except SystemExit as request:
        if request.code:
            raise
    steps = [
        training.steps
        for training in list(_training.unfinished)
        if not training.failed and _finish(training)
    ]
    if steps:
        _job.warn(
            f"the workers' models differed after step {max(steps)}, so a saved model is one worker's own: "
            f"pass --steps={max(steps)} to end with their average"
        )
    if not _training.begun:
        raise Error(
            f"{_spec()}: {command[0]} made no step with DDP or Method, so the method never took effect: "
            "check that it trains",
            "script",
        )
