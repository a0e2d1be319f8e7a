"""One optimizer's training by a method, on one worker.

chorale.torch.Method and the take-over of a script both use it. A training goes through these
phases:

1. It is created before the script has loaded its weights, so it has no engine yet.
2. The first step, or a checkpoint, opens the engine.
3. Each step() lets the engine update and exchange. Audits and evaluations follow.
4. finish() performs the method's final acts, and puts the average into every worker's model. If
   the script does not call it, it runs when the process ends.
"""

from __future__ import annotations

import array
import contextlib
import itertools
import math
import multiprocessing.util
import sys
import weakref
from typing import Any, Callable, Iterator

import torch
from torch import Tensor

import chorale

from .. import Error, Mismatch, Timeout
from .._bindings import _exit, _library, _turns
from ..results import _record
from . import (
    _audit,
    _carrier,
    _claims,
    _collectives,
    _dcp,
    _exchanges,
    _host,
    _job,
    _outputs,
    _pace,
    _slices,
)
from ._announce import announce
from ._catalogue import Catalogue
from ._engines import Engine
from ._plugin_engine import Plugin
from ._replica import Replica, checksum, clones, flatten, unflatten
from ._roll_call import RollCall
from ._sharded import is_sharded
from ._update import Closure, Update

_EXIT_PRIORITY = _exchanges.EXIT_PRIORITY + 1  # A training finishes before its loop closes.

by_optimizer: weakref.WeakValueDictionary[int, Training] = weakref.WeakValueDictionary()  # by id()
unfinished: list[Training] = []  # These have made a step, and need finish().
any_began = False  # Some training of this process has made a step.
_numbers = itertools.count()


def forget_parents_trainings() -> None:
    """Call this in a forked worker, which has inherited the lists of its parent."""
    global any_began
    any_began = False
    unfinished.clear()


def watch_script() -> None:
    """Patch torch for workers with different models."""
    _collectives.watch()
    _dcp.install()
    _outputs.install()


def _run_and_clear(callbacks: list[Callable[[], None]]) -> None:
    while callbacks:
        callback = callbacks.pop(0)
        callback()


class Training:
    """The training of one replica.

    spec      the method; without one, the optimizer trains alone
    ranks     the workers that hold replicas
    length    the steps of the script's loop, if they are known
    evaluate  returns one number for the average model; only the first of the ranks needs it
    every     the steps between evaluations
    """

    def __init__(
        self,
        replica: Replica,
        spec: str | None,
        ranks: _job.Ranks,
        length: int | None = None,
        evaluate: Callable[[], Any] | None = None,
        every: int = 0,
    ) -> None:
        self.replica = replica
        self.spec = spec
        self.ranks = ranks
        self.length = length
        self.carrier: str | None = None  # the script's own choice
        self.offloads = _job.settings.offload
        self.engine: Engine | None = None
        self._slices = _slices.Slices((_job.rank(),))
        self._roll_call: RollCall | None = None

        self.steps = 0  # A resume sets it too.
        self.began = False  # It has begun a step in this process.
        self.finished = False
        self.failed = False
        self._pace = _pace.Pace()
        self._has_finished_with_another = False
        self.at_next_step: list[Callable[[], None]] = []  # Each runs once, before the step.
        self.after_next_pass: list[Callable[[], None]] = []  # Each runs once, with the gradients.
        self.last_state: dict[str, Any] | None = None  # the engine's state before the final acts

        self.every = every if evaluate else 0  # With 0, nothing is evaluated.
        self.evaluations: dict[int, float] = {}
        self._evaluation_function = evaluate
        self._first_statistics: list[Tensor] | None = None
        self._final_average: list[Tensor] | None = None

        # A lane is a sequence of trainings that replace each other, which the simulator counts as
        # one. It has the number of the first. TakenTraining.follow() continues a lane.
        self.number = next(_numbers)
        self.lane = self.number
        self.inherited_steps = 0  # those that the lane's earlier trainings have made

        self.update = Update(self)  # This and Outputs read self.replica at once.
        self.outputs = _outputs.Outputs(self)
        self._audit = _audit.Audit(replica, spec)
        self._at_exit: multiprocessing.util.Finalize | None = None
        replica.optimize = self.update
        self.remember_start()
        by_optimizer[id(replica.optimizer)] = self

    @property
    def group(self) -> chorale.Group:
        return _job.group(self.ranks)

    def remember_start(self) -> None:
        """Copy the statistics, which the first pass changes before the first evaluation runs."""
        self._first_statistics = clones(self.replica.statistics()) if self.every else None

    def is_averaged(self) -> bool:
        """Return whether the gradients need no exchange, as when DDP or FSDP averages them."""
        if self.spec is None:
            return True
        if not _job.allreduce_of(self.spec):
            return False
        claimed = _claims.claimed_ids(self.replica.trained)
        return all(id(p) in claimed or is_sharded(p) for p in self.replica.trained)

    # ---- the beginning ----

    def open(self) -> Engine:
        """Return the engine. The call that creates it is collective."""
        if self.engine is None:
            self.engine = self._create_engine()
        return self.engine

    def close(self) -> None:
        """Drop the engine and its state. open() would start the method anew."""
        if self.engine is not None:
            self.engine.close()
        self.engine = None

    def _create_engine(self) -> Engine:
        if self.spec is None or self.is_averaged():
            return Engine(self.replica)
        self.replica.check(self.spec)
        group = self.group
        if len(self.ranks) > 1:
            self._slices = _slices.Slices(_slices.replica_ranks(self.replica.trained))
        self._roll_call = RollCall(group)
        backend = self._create_backend(self._roll_call)
        if _job.python_file(self.spec):
            spacing = _job.spacing(self.ranks)
            return Plugin(self.replica, group, self.spec, spacing, backend, self._slices)
        length = self.length or _job.settings.length
        return Catalogue(
            self.replica,
            group,
            self.spec,
            length,
            self._step_ended,
            backend,
            self._slices,
            self.offloads,
        )

    def _create_backend(self, roll_call: RollCall) -> _carrier.Backend | None:
        device = self.replica.device
        if len(self.ranks) == 1 or not _carrier.is_torch(device, self.carrier):
            return None
        elements = sum(self.replica.sizes)
        is_named = _carrier.is_named(self.carrier)
        return _carrier.Backend(self.ranks, device, elements, self._slices, roll_call, is_named)

    def _check_has_effect(self, engine: Engine) -> None:
        """One replica of several ranks exchanges nothing, but an outer step still changes it."""
        if engine.is_plain or len(self.ranks) > 1 or _job.world_size() == 1:
            return
        cure = "use a smaller --replica, or give fully_shard() a mesh of replicas x shards"
        if not engine.keeps_state:
            raise Error(
                f"{self.spec}: the model has one replica, so the method would never take effect: "
                f"{cure}"
            )
        _job.warn(f"{self.spec} has one replica, and exchanges nothing: to change that, {cure}")

    def _begin(self) -> None:
        global any_began
        any_began = True
        self.began = True
        if self.is_averaged():
            self.close()  # A checkpoint may have opened the method before DDP came.
        engine = self.open()
        self._check_has_effect(engine)
        engine.begin()
        others = [other.engine for other in unfinished if other.engine is not None]
        if others and any(each.asynchronous for each in (engine, *others)):
            raise Error(
                f"{engine.name}: the exchanges of two optimizers would wait for each other: "
                "use one optimizer, or a method that is not asynchronous"
            )
        needs_finish = bool(self.spec) or self.every > 0
        if needs_finish:
            unfinished.append(self)
            self._at_exit = multiprocessing.util.Finalize(
                None, self._finish_at_exit, exitpriority=_EXIT_PRIORITY
            )
        if self.spec:
            self._report_beginning(engine, self.spec)
        # The initial model is evaluated only here, because the function may use names that the
        # script defines late.
        first_statistics = self._first_statistics
        self._first_statistics = None
        if first_statistics is not None and self.steps == 0:
            self._evaluate(0, self.replica.values + first_statistics)

    def _report_beginning(self, engine: Engine, spec: str) -> None:
        replicas = len(self.ranks)
        if engine.is_plain:
            # A plain engine does not know by which schedule and wire format DDP's hook averages.
            wire = _job.chosen_wire()
            with _turns.Loop(None, [1], method=spec, wire=wire, workers=replicas) as loop:
                engine.name = loop.facts.method
                engine.wire = loop.facts.wire
        start = checksum(*self.replica.values) if _record.current.simulates else 0
        _record.current.opened(
            self.number,
            name=engine.name,
            wire=engine.wire,
            clock=engine.clock,
            start=start,
            sizes=self._slices.sizes(self.replica.sizes),
            replicas=replicas,
            spacing=_job.spacing(self.ranks),
            meetings=engine.meetings,
            declared=self.length,
            first_step=self.steps - self.inherited_steps,
            trained=self.replica.trained,
            model=self.replica.model,
        )
        # _begin() has added this training to the list.
        is_first_training = len(unfinished) == 1 and self.inherited_steps == 0
        if is_first_training:
            announce(engine, replicas)

    # ---- steps ----

    @contextlib.contextmanager
    def _guarded(self) -> Iterator[None]:
        """Surround exchanges. After an exception in one, the workers are out of step for good."""
        if self.failed:
            raise Error(
                "cannot continue the training: an earlier step failed: restart from a checkpoint"
            )
        try:
            yield
        except BaseException as error:
            # A plain engine exchanges nothing, so the script may catch the error and go on.
            self.failed = self.engine is None or not self.engine.is_plain
            if isinstance(error, (Mismatch, Timeout)):
                message = f"{error}: give all workers the same number of batches and steps"
                raise type(error)(message, error.status) from None
            raise

    def plain_update(self) -> Any:
        """Call the optimizer where there is no call of the script's, as in the final acts."""
        return self.replica.optimizer.step()

    def step(
        self,
        skips: bool = False,
        call: Callable[..., Any] | None = None,
        closure: Closure | None = None,
    ) -> Any:
        """Make one step of the method, and return the result of the script's step().

        If it `skips`, the worker takes part in the exchanges, but makes no update of its own.
        `call` is the script's call of the optimizer. It takes a closure if the script passed one.
        """
        self._check_not_captured()
        self._check_not_finished()
        with self._guarded():
            _run_and_clear(self.at_next_step)
            if not self.began:
                self._begin()
            engine = self.open()
            if self._roll_call is not None:
                self._roll_call.step = self.steps + 1
            engine.begin()  # A resume may have replaced the engine.
            with _record.current.stepping():
                if not engine.exact:
                    self.outputs.begin_step()
                result = self._step_engine(engine, skips, call, closure)
                if not engine.asynchronous:  # An asynchronous engine makes this call itself.
                    self._step_ended(self.steps + 1)
                elif engine.over:  # A slow or dead worker's remaining steps change nothing.
                    self._become_final_average()
                self.outputs.end_step()
        self._pace.note(max((other.steps for other in unfinished if other is not self), default=0))
        if not engine.asynchronous:
            self._finish_if_due()
        return result

    def _finish_if_due(self) -> None:
        """--steps counts the steps of the fastest optimizer, and the others end with it."""
        length = _job.settings.steps
        if self._pace.is_last_step or self.steps == length:
            self.finish(extensible=True)
        if self.steps != length:
            return
        for other in list(unfinished):
            if other.is_averaged() or other.steps == self.steps - 1:
                continue
            other._pace.is_last_step = other._pace.expects_step_after(self.steps)
            if not other._pace.is_last_step:
                other.finish(extensible=True)
                other._has_finished_with_another = True

    def _check_not_captured(self) -> None:
        is_capturing = torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing()
        if is_capturing and not self.is_averaged():
            raise Error(
                f"{self.spec}: a CUDA graph would repeat this step without the method: "
                "capture only the forward and backward pass"
            )

    def _check_not_finished(self) -> None:
        if not self.finished:
            return
        if self._has_finished_with_another:
            self._go_on_after_all()
            return
        if self.steps == _job.settings.steps:
            raise Error(
                f"step: the script goes on after --steps={self.steps}: "
                "pass the exact length of its loop"
            )
        raise Error("step: finish() has ended the training: call finish() after the last step")

    def _go_on_after_all(self) -> None:
        _job.warn(
            f"an optimizer steps after another has reached --steps={_job.settings.steps}: "
            f"{self.spec} starts anew from the average model"
        )
        self.close()
        self.inherited_steps = self.steps
        self.last_state = None
        self.began = False
        self.finished = False
        self._has_finished_with_another = False

    def _step_engine(
        self, engine: Engine, skips: bool, call: Callable[..., Any] | None, closure: Closure | None
    ) -> Any:
        updates_first = not skips and not engine.asynchronous and engine.updates_first(self.steps)
        # Only then does the optimizer itself make the pass. Otherwise the pass precedes the step.
        passes_inside = updates_first and closure is not None
        self.update.prepare(call, closure, passes_inside)
        if not passes_inside:
            self._pass_ended(engine)
        if skips:
            self.replica.drop_gradients()
        result = engine.step(self.steps, skips)
        if passes_inside:
            self._pass_ended(engine)
        return self.update.end_step(result)

    def _pass_ended(self, engine: Engine) -> None:
        _run_and_clear(self.after_next_pass)
        _record.current.begin_step(self.number, self.lane, self.steps, engine.asynchronous)

    def _step_ended(self, steps: int) -> None:
        self.steps = steps
        engine = self.open()
        if engine.replicated and not engine.is_plain:
            self._audit.keep_equal(engine, compares=_audit.is_due(steps))
        if self.every and steps % self.every == 0:
            with _record.current.waiting():
                self._evaluate(steps, self._average())
        _record.current.end_step(steps if engine.asynchronous else None)

    # ---- the average model ----

    def _average(self) -> list[Tensor]:
        """Return the mean parameters, followed by the mean statistics. This is collective.

        A single worker gets an empty list, which leaves its model as it is.
        """
        engine = self.open()
        if len(self.ranks) == 1 and engine.is_plain:
            return []
        statistics = self._average_statistics(engine)
        return unflatten(engine.average(), self.replica.shapes) + statistics

    def _average_statistics(self, engine: Engine) -> list[Tensor]:
        statistics = self.replica.statistics()
        if not statistics:
            return []
        # The last element of the sum counts the workers that are alive.
        one = torch.ones(1, dtype=torch.float64, device="cpu")
        own = torch.cat([flatten(statistics, torch.float64), one])
        if not engine.is_alive():
            own.zero_()
        total = _host.allreduce(self.group, "ring", own, _library.F64, "sum")
        mean = total[:-1] / total[-1]
        return unflatten(mean, [buffer.shape for buffer in statistics])

    def _evaluate(self, steps: int, average: list[Tensor]) -> None:
        """Let the first worker evaluate the average model, and give all workers the result."""
        trains_alone = not self.spec
        value = math.nan
        if trains_alone or _job.rank() == self.ranks[0]:
            assert self._evaluation_function
            with _outputs.unwatched():
                value = self.replica.evaluate(self._evaluation_function, average)
            if _record.current.simulates:
                _record.current.write("evaluation", steps, value)
            elif value != self.evaluations.get(steps):
                sys.stderr.write(f"chorale: step {steps}: evaluation {value:.9g}\n")
        if not trains_alone:
            value = self.group.broadcast(array.array("d", [value]))[0]
        self.evaluations[steps] = value

    # ---- the end ----

    def finish(self, extensible: bool = False) -> bool:
        """Perform the final acts, and put the average into every model. This is collective.

        Return whether the models differed. If the run is `extensible`, later checkpoints get the
        method's state from before these acts, so that a longer run can resume from them.
        """
        if self.finished:
            return False
        self.outputs.end_evaluation()
        self.leave()
        if self.engine is None and not self.began:
            return False
        engine = self.open()
        differed = False
        if not engine.is_plain and not engine.asynchronous:
            differed = self._compare_workers()
        with self._guarded():
            engine.begin()
            if engine.replicated and not engine.is_plain:
                self._audit.keep_equal(engine, compares=True)
            self.last_state = engine.save_last() if extensible else None
            engine.finish(self.steps)
            self._become_final_average()
        self._final_average = None
        return differed

    def leave(self) -> None:
        """Mark the training as finished, without the final acts and without communication."""
        self.finished = True
        if self._at_exit is not None:
            self._at_exit.cancel()
            unfinished.remove(self)
        self._at_exit = None

    def _compare_workers(self) -> bool:
        """Check that all workers have made the same steps. Return whether their models differ."""
        own_model = checksum(*self.replica.values)
        with self._guarded(), _record.current.waiting(_record.IN_METHOD):
            assert self._roll_call
            self._roll_call.end(self.steps)
            models = _host.gather_one(self.group, own_model)
        return _host.differ(models)

    def _become_final_average(self) -> None:
        """Only the first call is collective. A slow asynchronous worker makes several."""
        if self._final_average is None:
            self._final_average = self._average()
            # Without a method there are no final acts, so the last step's evaluation stays valid.
            is_evaluated = not self.spec and self.steps in self.evaluations
            if self.every and not is_evaluated:
                self._evaluate(self.steps, self._final_average)
        self.replica.become(self._final_average)

    def _finish_at_exit(self) -> None:
        if self.failed or _exit.closer()._cause():
            return
        try:
            self.finish()
        finally:  # An engine that finish() has opened would otherwise outlive its group.
            self.close()
