"""One optimizer's training by a method, on one worker. chorale.torch.Method and the take-over of DDP both use it."""

import array
import contextlib
import functools
import itertools
import math
import multiprocessing.util
import sys
import weakref
import zlib
from typing import Any, Callable, Dict, Iterator, List, Optional

import torch
from torch import Tensor

import chorale

from .. import Error, Mismatch, Timeout
from .._bindings import _exit, _library, _turns
from ..results import _record
from . import _carrier, _collectives, _dcp, _ddp, _job, _outputs, _plugin, _sharded
from ._engines import Catalogue, Engine
from ._patch import around
from ._replica import Replica, checksum, clones, flatten, unflatten
from ._update import Closure, Update

by_optimizer: "weakref.WeakValueDictionary[int, Training]" = (
    weakref.WeakValueDictionary()
)  # by id()
unfinished: List["Training"] = []
begun = 0  # the trainings that have made a step
_numbers = itertools.count()
_AUDIT_STEPS = 64  # Audits come after steps 1, 2, 4 and so on, and then at this interval.


class Training:
    """`ranks` are the workers that hold replicas. Without a `spec`, the optimizer trains alone."""

    def __init__(
        self,
        replica: Replica,
        spec: Optional[str],
        ranks: _job.Ranks,
        length: Optional[int] = None,
        evaluate: Optional[Callable[[], Any]] = None,
        every: int = 0,
    ) -> None:
        self.replica, self.spec, self.ranks, self.length = replica, spec, ranks, length
        self.function, self.every = evaluate, every if evaluate else 0
        self.steps, self.finished, self.failed, self.began = 0, False, False, False
        self.evaluations: Dict[int, float] = {}
        self.engine: Optional[Engine] = None
        self.carrier: Optional[str] = None  # the script's own choice
        self.at_next_step: List[Callable[[], None]] = []
        self.last_state: Optional[Dict[str, Any]] = None
        self.after_next_pass: List[Callable[[], None]] = []
        self.update, self.outputs = Update(self), _outputs.Outputs(self)
        replica.optimize = self.update
        self.number, self._rates = next(_numbers), 0
        self.lane, self.inherited = self.number, 0  # Trainings that share a lane follow each other.
        self._followed: List[int] = []
        self._final: Optional[List[Tensor]] = None
        self.remember_start()
        self._at_exit: Optional[multiprocessing.util.Finalize] = None
        by_optimizer[id(replica.optimizer)] = self

    @property
    def group(self) -> chorale.Group:
        return _job.group(self.ranks)

    def remember_start(self) -> None:
        """The first pass changes the statistics before the initial model can be evaluated."""
        self._first_statistics = clones(self.replica.statistics()) if self.every else None

    def is_averaged(self) -> bool:
        """Return whether the gradients arrive as means, from DDP or FSDP."""
        if self.spec is None or not _job.allreduce_of(self.spec):
            return self.spec is None
        covered = {key for claim in _ddp.claims(self.replica.trained) for key in claim.parameters}
        return all(id(p) in covered or _sharded.is_sharded(p) for p in self.replica.trained)

    # ---- the beginning ----

    def open(self) -> Engine:
        """This is collective. It waits for the first step or a checkpoint, so the script can load its weights first."""
        if self.engine is None:
            if self.spec is None or self.is_averaged():
                self.engine = Engine(self.replica)
            elif _job.python_file(self.spec):
                self.replica.check(self.spec)
                self.engine = _plugin.Plugin(
                    self.replica, self.group, self.spec, _job.spacing(self.ranks), self._backend()
                )
            else:
                self.replica.check(self.spec)
                self.engine = Catalogue(
                    self.replica,
                    self.group,
                    self.spec,
                    self.length or _job.settings.length,
                    self._step_ended,
                    self._backend(),
                )
        return self.engine

    def _backend(self) -> Optional[_carrier.Backend]:
        device = self.replica.device
        return (
            _carrier.Backend(self.ranks, device)
            if len(self.ranks) > 1 and _carrier.is_torch(device, self.carrier)
            else None
        )

    def close(self) -> None:
        if self.engine:
            self.engine.close()
        self.engine = None

    def _begin(self) -> None:
        global begun
        self.began, begun = True, begun + 1
        if self.is_averaged():
            self.close()  # A checkpoint may have opened the method before DDP came.
        engine = self.open()
        others = [other.engine for other in unfinished if other.engine]
        if others and any(each.asynchronous for each in (engine, *others)):
            raise Error(
                f"{engine.name}: the meetings of two optimizers would wait for each other: use one, or fixed partners"
            )
        if self.spec or self.every:
            unfinished.append(self)
            self._at_exit = multiprocessing.util.Finalize(
                None, self._finish_at_exit, exitpriority=102
            )  # Loops: 101.
        if self.spec:
            self._announce(engine, self.spec)
        statistics, self._first_statistics = self._first_statistics, None
        if (
            statistics is not None and self.steps == 0
        ):  # The function may use names that the script defines late.
            self._evaluate(0, self.replica.values + statistics)

    def _announce(self, engine: Engine, spec: str) -> None:
        if engine.is_plain:
            with _turns.Loop(
                None, [1], method=spec, wire=_job.chosen_wire(), workers=len(self.ranks)
            ) as loop:
                engine.name, engine.wire = loop.facts.method, loop.facts.wire
        start = checksum(*self.replica.values) if _record.current.simulates else 0
        _record.current.opened(
            self.number,
            name=engine.name,
            wire=engine.wire,
            clock=engine.clock,
            start=start,
            sizes=self.replica.sizes,
            replicas=len(self.ranks),
            spacing=_job.spacing(self.ranks),
            meetings=engine.meetings,
            declared=self.length,
            first_step=self.steps - self.inherited,
            trained=self.replica.trained,
            model=self.replica.model,
        )
        if len(unfinished) > 1 or self.inherited:
            return
        size = _job.replica_size()
        if size > 1 and _ddp.claims(self.replica.trained):
            _job.warn(
                f"--replica: all {size} ranks of a replica exchange the whole model, so {engine.name} sends {size} "
                "times the bytes that it needs: to send each part once, use FSDP2 with a mesh of replicas x shards"
            )
        if any(p.is_cuda for p in self.replica.trained):
            _job.warn(
                "methods have never been tested with CUDA parameters: "
                + "each exchange copies them through host memory: "
                * bool(engine.group and not engine.backend)
                + "compare a short run with the CPU"
                + ", and give --pass" * _record.current.simulates
            )
        if _job.place()[0] == 0 and not _record.current.simulates:
            transport = f", {self.group.description}" if engine.group else ""
            transport = ", carrier=torch" * bool(engine.backend) + transport
            each = f" replicas of {size}" * (size > 1)
            sys.stderr.write(
                f"chorale: method={engine.name}, wire={engine.wire}, workers={len(self.ranks)}{each}{transport}\n"
            )

    # ---- steps ----

    @contextlib.contextmanager
    def _guarded(self) -> Iterator[None]:
        if self.failed:
            raise Error(
                "cannot continue the training: an earlier step failed: restart from a checkpoint"
            )
        try:
            yield
        except BaseException as error:
            self.failed = self.engine is None or not self.engine.is_plain
            if isinstance(error, (Mismatch, Timeout)):
                raise type(error)(
                    f"{error}: give all workers the same number of batches and steps", error.status
                ) from None
            raise

    def plain_update(self) -> Any:
        return self.replica.optimizer.step()

    def _pass_ended(self, engine: Engine) -> None:
        while self.after_next_pass:
            self.after_next_pass.pop(0)()
        _record.current.begin_step(self.number, self.lane, self.steps, engine.asynchronous)

    def step(
        self,
        skips: bool = False,
        call: Optional[Callable[..., Any]] = None,
        closure: Optional[Closure] = None,
    ) -> Any:
        """If it `skips`, the worker takes part in the exchanges, but makes no update of its own.

        `call` is the script's call of the optimizer. It takes a closure if the script has passed one.
        """
        if self.finished and self.steps == _job.settings.steps:
            raise Error(
                f"step: the script goes on after --steps={self.steps}: pass the exact length of its loop"
            )
        if self.finished:
            raise Error("step: finish() has ended the training: call finish() after the last step")
        with self._guarded():
            while self.at_next_step:
                self.at_next_step.pop(0)()
            if not self.began:
                self._begin()
            engine = self.open()
            with _record.current.stepping():
                if not engine.exact:
                    self.outputs.begin_step()
                result = self._act(engine, skips, call, closure)
                if not engine.asynchronous:
                    self._step_ended(self.steps + 1)
                elif engine.over:  # A slow or dead worker's remaining steps change nothing.
                    self._conclude()
                self.outputs.end_step()
        if self.steps == _job.settings.steps and not engine.asynchronous:
            self.finish(extensible=True)
        return result

    def _act(
        self,
        engine: Engine,
        skips: bool,
        call: Optional[Callable[..., Any]],
        closure: Optional[Closure],
    ) -> Any:
        untouched = not skips and not engine.asynchronous and engine.updates_first(self.steps)
        self.update.prepare(call, closure, passes_inside=untouched)
        if not (closure and untouched):
            self._pass_ended(engine)
        if skips:
            self.replica.drop_gradients()
        result = engine.step(self.steps, skips)
        if closure and untouched:
            self._pass_ended(engine)
        return self.update.end_step(result)

    def _step_ended(self, steps: int) -> None:
        self.steps, engine = steps, self.open()
        if engine.group and engine.replicated:
            self._keep_equal(audits=steps & (steps - 1) == 0 or steps % _AUDIT_STEPS == 0)
        if self.every and steps % self.every == 0:
            with _record.current.waiting():
                self._evaluate(steps, self._average())
        _record.current.end_step(steps if engine.asynchronous else None)

    def _keep_equal(self, audits: bool) -> None:
        """Compare the learning rates. As under DDP, buffers follow rank 0, but only those that differ are sent."""
        self._rates = zlib.crc32(repr(self.replica.rates).encode(), self._rates)
        if not audits and not self._followed:
            return
        assert self.spec
        norms = (
            torch.nn.modules.batchnorm._NormBase
        )  # No pass of the training reads their statistics.
        buffers = [
            buffer
            for module, buffer in self.replica.saved_buffers()
            if not isinstance(module, norms) and _job.allreduce_of(self.spec)
        ]
        with _record.current.waiting():
            if audits:
                rates, *sums = _job.gather(self.group, self._rates, *map(checksum, buffers))
                if len(set(rates)) > 1:
                    raise Error(
                        f"{self.open().name}: the workers' learning rates differ: use the same schedule on all"
                    )
                self._followed = [
                    k for k, each in enumerate(sums) if k in self._followed or len(set(each)) > 1
                ]
            for k in self._followed:
                _job.broadcast(self.group, buffers[k])
        size = sum(buffers[k].numel() * buffers[k].element_size() for k in self._followed)
        if size:
            _record.current.call(
                _record.Call(_record.BROADCAST, None, _library.F32, size, len(self.ranks))
            )

    # ---- the average model ----

    def _average(self) -> List[Tensor]:
        engine, statistics = self.open(), self.replica.statistics()
        if len(self.ranks) == 1 and engine.is_plain:
            return []
        total = torch.cat(
            [flatten(statistics, torch.float64), torch.ones(1, dtype=torch.float64, device="cpu")]
        )
        if statistics:
            total = _job.allreduce(
                self.group, "ring", total * engine.is_alive(), _library.F64, "sum"
            )
        parameters = unflatten(engine.average(), self.replica.shapes)
        return parameters + unflatten(
            total[:-1] / total[-1], [buffer.shape for buffer in statistics]
        )

    def _evaluate(self, steps: int, average: List[Tensor]) -> None:
        assert self.function
        value = math.nan
        if self.ranks[0] == _job.place()[0] or not self.spec:
            with _outputs.unwatched():
                value = self.replica.evaluate(self.function, average)
            if _record.current.simulates:
                _record.current.write("evaluation", steps, value)
            elif value != self.evaluations.get(steps):
                sys.stderr.write(f"chorale: step {steps}: evaluation {value:.9g}\n")
        (self.evaluations[steps],) = (
            self.group.broadcast(array.array("d", [value])) if self.spec else (value,)
        )

    # ---- the end ----

    def _conclude(self) -> None:
        if self._final is None:
            self._final = self._average()
            if self.every and (self.spec or self.steps not in self.evaluations):
                self._evaluate(self.steps, self._final)
        self.replica.become(self._final)

    def _differ(self) -> bool:
        """Return whether the workers' models differ. This is collective."""
        own = checksum(*self.replica.values)
        with self._guarded(), _record.current.waiting(_record.IN_METHOD):
            steps, models = _job.gather(self.group, self.steps, own)
            if len(set(steps)) > 1:
                raise Mismatch(
                    f"the workers left their loops after {min(steps)} to {max(steps)} steps",
                    "mismatch",
                )
        return len(set(models)) > 1

    def leave(self) -> None:
        self.finished = True
        if self._at_exit:
            self._at_exit.cancel()
            unfinished.remove(self)
        self._at_exit = None

    def finish(self, extensible: bool = False) -> bool:
        """Perform the final acts, and put the average into every model. Return whether the models differed.

        If the run is `extensible`, later checkpoints get the method's state from before these acts.
        """
        if self.finished:
            return False
        self.outputs.restore()
        self.leave()
        if self.engine is None and not self.began:
            return False
        differed = False
        engine = self.open()
        if engine.group and not engine.asynchronous:
            differed = self._differ()
        with self._guarded():
            if engine.group and engine.replicated:
                self._keep_equal(audits=True)
            self.last_state = engine.save_last() if extensible else None
            engine.finish(self.steps)
            self._conclude()
        self._final = None
        return differed

    def _finish_at_exit(self) -> None:
        if not self.failed and not _exit.closer()._cause():
            try:
                self.finish()
            finally:  # An engine that finish() has opened would otherwise outlive its group.
                self.close()


# ---- calls of torch that are no steps, and steps that torch leaves out ----


def only_initialises(optimizer: torch.optim.Optimizer) -> bool:
    """torch.distributed.checkpoint calls step() at the rate 0, to create the optimizer's state."""
    if any(group.get("lr") for group in optimizer.param_groups):
        return False
    frame: Any = sys._getframe(1)
    while frame and frame.f_code.co_name != "_init_optim_state":
        frame = frame.f_back
    return frame is not None


def watch_script() -> None:
    """Prepare for workers with different models."""
    _collectives.watch()
    _dcp.install()
    _outputs.install()


@functools.lru_cache(maxsize=None)
def watch_scalers() -> None:
    """After an overflow GradScaler omits step(), but the other workers expect this one's exchanges."""
    scalers = getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler

    @around(scalers, "step")
    def step(original: Callable, scaler: Any, optimizer: Any, *arguments: Any, **named: Any) -> Any:
        training = (
            next(filter(None, (find(optimizer) for find in finders)), None)
            if scaler.is_enabled()
            else None
        )
        state = scaler._per_optimizer_states[id(optimizer)] if training else {}
        if training is None or training.spec is None or state["stage"].name == "STEPPED":
            return original(scaler, optimizer, *arguments, **named)
        if training.is_averaged() and getattr(optimizer, "_step_supports_amp_scaling", False):
            return original(
                scaler, optimizer, *arguments, **named
            )  # A fused optimizer is called in any case.
        if state["stage"].name == "READY":
            scaler.unscale_(optimizer)
        flags = state["found_inf_per_device"].values()
        overflows = any(flag.item() for flag in flags)
        if (
            not training.is_averaged() and training.open().replicated
        ):  # As under DDP, all skip and lower their scale.
            with _record.current.waiting():
                overflows = any(_job.gather(training.group, overflows)[0])
        if not overflows:
            return original(scaler, optimizer, *arguments, **named)
        for flag in flags:
            flag.fill_(1)
        state["stage"] = type(state["stage"]).STEPPED
        training.step(skips=True)
        return None


finders: List[
    Callable[[Any], Optional[Training]]
] = []  # Each maps some kind of optimizer to its training.
