"""One optimizer's training by a method, on one worker.

A training goes through these phases:

1. It is created before the script has loaded its weights, so it has no engine yet.
2. The first step, or a checkpoint, opens the engine.
3. Each step() lets the engine update and exchange. Audits and evaluations follow.
4. finish() performs the method's final acts, and puts the average into every worker's model. If
   the script does not call it, it runs when the session or the process ends.

Two fields tell the phase, and the engine's presence does not. `began` turns true in the first step
of this process, and `finished` in finish() or leave(). Only _start_anew() resets them. `failed` is
independent of them, and stays true.

The engine has a life of its own. It stays open after finish(), because checkpoints and the
launcher's last checks still read it. close() drops it in any phase, as for a resume, and keeps all
other fields. The next open() then creates a new engine and new peers, and _begin() does not repeat.

A training has a fixed set of parameters. If that set changes, a new training calls replace().

attaching/ has the subclasses for chorale.torch.Method and for the launchers, and sites/ has one.
"""

from __future__ import annotations

import contextlib
import dataclasses
import multiprocessing.util
from typing import Any, Callable, Iterator

import chorale

from ... import Error, Mismatch, Timeout
from ..._bindings import _exit, _turns
from ...results.training.scored_models import AVERAGE
from ..checks import _last_facts, _sameness
from ..checks._rules import Rules, is_audit_due
from ..context import _host, _record
from ..context._context import Context, allreduce_of
from ..context._findings import Rule, listed
from ..context._ranks import Ranks, spacing
from ..context._settings import python_file
from ..engines import _exchanges
from ..engines._builtin import Builtin, Setup
from ..engines._engines import Engine
from ..engines._plugin_engine import Plugin
from ..exchanging._peers import Peers
from ..model._inputs import is_capturing
from ..model._replica import Replica, checksum, host_copies
from ..model._sharded import is_sharded
from ..reads._reads import Reads
from ._announce import Announcer
from ._average_model import AverageModel
from ._trainings import Trainings
from ._update import Closure, Update

_EXIT_PRIORITY = _exchanges.EXIT_PRIORITY + 1  # A training finishes before its loop closes.


@dataclasses.dataclass(frozen=True)
class Choices:
    """What the user has chosen for one training."""

    spec: str | None  # the method; without one, the optimizer trains alone
    ranks: Ranks  # the workers that hold replicas
    length: int | None  # the steps of the script's loop, if they are known
    carrier: str | None = None  # the script's own choice, which the settings override
    offloads: bool = False  # The method's own vectors are in host memory.
    evaluate: Callable[[], Any] | None = None  # returns one number for the average model


@dataclasses.dataclass
class Phase:
    """Where a training stands. The module's docstring has the phases."""

    began: bool = False  # It has begun a step in this process.
    finished: bool = False
    failed: bool = False
    has_finished_with_another: bool = False
    has_final_average: bool = False  # of an asynchronous run
    last_state: dict[str, Any] | None = None  # the engine's state before the final acts
    at_exit: multiprocessing.util.Finalize | None = None  # set while it is unfinished


@dataclasses.dataclass
class Lane:
    """A sequence of trainings that replace each other, which the simulator counts as one."""

    training: int  # the number of the present one
    number: int  # that of the first
    inherited_steps: int = 0  # those that the earlier ones have made


class Callbacks:
    """Each of these functions runs once."""

    def __init__(self) -> None:
        self.before_next_step: list[Callable[[], None]] = []  # and before the engine opens
        self.after_next_pass: list[Callable[[], None]] = []  # The parameters then have gradients.
        self.after_this_step: list[Callable[[], None]] = []
        self.before_finish: list[Callable[[], None]] = []


def _run_and_clear(callbacks: list[Callable[[], None]]) -> None:
    while callbacks:
        callback = callbacks.pop(0)
        callback()


class Training:
    """The training of one replica. Creating it sends nothing, and adds it to the `trainings`."""

    def __init__(
        self, context: Context, trainings: Trainings[Training], replica: Replica, choices: Choices
    ) -> None:
        self.context = context
        self.replica = replica
        self.choices = choices
        self._trainings = trainings

        self.engine: Engine | None = None
        self._peers: Peers | None = None  # those of the latest engine that exchanges
        self._announcer: Announcer | None = None  # It exists once a method has begun.

        self.steps = 0  # including those before a resume
        self.phase = Phase()
        self.callbacks = Callbacks()
        number = trainings.add(self, replica.optimizer)
        self.lane = Lane(training=number, number=number)

        watch = trainings.watch
        self.reads = Reads(context, self, watch.modules)
        watch.add(self.reads)
        self.average = AverageModel(
            context, watch, replica, self.ranks, choices.evaluate, trains_alone=not self.spec
        )
        self._update = Update(context, self)
        self.rules = Rules(context, replica, self.reads.passes, self.spec)

    @property
    def spec(self) -> str | None:
        return self.choices.spec

    @property
    def ranks(self) -> Ranks:
        return self.choices.ranks

    @property
    def finished(self) -> bool:
        return self.phase.finished

    @property
    def group(self) -> chorale.Group:
        return self.context.group(self.ranks)

    @property
    def offloads(self) -> bool:
        return self.choices.offloads or self.context.settings.offload

    @property
    def _length(self) -> int | None:
        return self.choices.length or self.context.settings.simulation.length

    def is_averaged(self) -> bool:
        """Return whether the gradients need no exchange, as when DDP or FSDP averages them."""
        if self.spec is None:
            return True
        if not self.context.is_synchronous(self.spec):
            return False
        by_ddp = self.context.claims.averaged_ids()
        return all(id(p) in by_ddp or is_sharded(p) for p in self.replica.trained)

    def continue_from(self, steps: int) -> None:
        """Take the count of steps from a checkpoint."""
        self.steps = steps
        self.rules.idle.stop()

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
        context = self.context
        if self.spec is None or self.is_averaged():
            return Engine(self.replica, self._update)
        self.replica.check(self.spec)
        carrier = context.settings.chosen_carrier(self.choices.carrier)
        self._peers = Peers(context, self.replica, self.ranks, carrier)
        if python_file(self.spec):
            return Plugin(context, self.replica, self._update, self._peers, self.spec)
        setup = Setup(self.spec, self._peers, self._length, self._step_ended, self.offloads)
        return Builtin(context, self.replica, self._update, setup)

    def follow(self, earlier: Training) -> None:
        """Continue the count of a training that has some of the same parameters."""
        self.lane.number = earlier.lane.number
        self.lane.inherited_steps = (
            earlier.steps if earlier.phase.began else earlier.lane.inherited_steps
        )
        if earlier.steps > self.steps:
            self.continue_from(earlier.steps)

    def replace(self, earlier: Training) -> None:
        """End that training, and go on from its state as far as possible. This is collective."""
        self.follow(earlier)
        _run_and_clear(earlier.callbacks.before_next_step)
        old = earlier.engine
        added = [self.replica.name(p) for p in self.replica.trained if not earlier.replica.has(p)]
        change = f"the trained parameters change after step {self.steps}"
        if added:
            change += f", by {listed(added)}"
        if old is not None and old.traits.asynchronous:
            raise Error(f"{self.spec}: {change}: use a method that is not asynchronous")
        keeps_all = self.ranks == earlier.ranks and all(
            map(self.replica.has, earlier.replica.trained)
        )
        handover = old.hand_over() if old is not None and keeps_all else None
        earlier.leave()
        earlier.close()
        goes_on = handover is not None and self.open().take_over(handover)
        cure = "let DDP and the optimizer have all parameters from the start, and then freeze"
        if old is not None and old.traits.keeps_state and not goes_on:
            self.report_restart(old, f"{change}: {self.spec} starts anew: {cure}")
        elif old is not None and old.traits.has_residuals:
            text = f"{change}: the residuals of {old.traits.wire} would start at 0: {cure}"
            self.context.findings.stop(Rule.KEEPS_RESIDUALS, text)

    def report_restart(self, engine: Engine, text: str) -> None:
        """The method starts anew. Without a state of its own, it loses only its phase."""
        if engine.traits.keeps_state:
            self.context.findings.stop(Rule.KEEPS_STATE, text)
        else:
            self.context.warn(text)

    def _check_has_effect(self, engine: Engine) -> None:
        """One replica of several ranks exchanges nothing, but an outer step still changes it."""
        lacks_shared_model = (
            self.context.settings.shared_model and self.reads.common.kind() == AVERAGE
        )
        # All methods of a simulation share the option, and its results name each one's model.
        if lacks_shared_model and not self.context.record.simulates:
            raise Error(
                f"--shared-model: {self.spec} has no shared model: "
                "remove the option, so that saves and evaluations get the average model"
            )
        if engine.group is None or len(self.ranks) > 1 or self.context.world_size() == 1:
            return
        if not engine.traits.keeps_state:
            raise Error(
                f"{self.spec}: the model has one replica, so the method would never take effect: "
                "use a smaller --replica, or give fully_shard() a mesh of replicas x shards"
            )

    def _begin(self) -> None:
        trainings = self._trainings
        trainings.any_began = True
        self.phase.began = True
        if self.is_averaged():
            self.close()  # A checkpoint may have opened the method before DDP came.
        engine = self.open()
        self._check_has_effect(engine)
        engine.begin()
        trainings.check_can_begin(engine)
        if engine.group is None or engine.traits.asynchronous:  # No audit can compare the workers.
            self.rules.idle.stop()
        is_first_training = not trainings.unfinished and self.lane.inherited_steps == 0
        needs_finish = bool(self.spec) or self.average.every > 0
        if needs_finish:
            trainings.unfinished.append(self)
            self.phase.at_exit = multiprocessing.util.Finalize(
                None, self._finish_at_exit, exitpriority=_EXIT_PRIORITY
            )
        if self.spec:
            self._report_beginning(engine, self.spec, prints_banner=is_first_training)
            self._begin_measuring(engine, self.spec)
        self.average.evaluate_start(self.steps)
        if self.reads.common.needs_averages():
            # A fast worker can evaluate before the run's first step has ended.
            self.reads.common.average = host_copies(self.replica.values + self.replica.statistics())

    def _begin_measuring(self, engine: Engine, spec: str) -> None:
        context = self.context
        context.tally.methods.append(spec)
        context.tally.position = self.steps
        context.tally.replicas.are_several |= len(self.ranks) > 1
        context.collectives.note_step()
        self.rules.compare_ranks(
            self._ranks_kept_equal(engine), self.lane.training, engine.is_plain
        )
        if not context.is_synchronous(spec):
            self.rules.check_layers(spec, self.ranks)

    def _ranks_kept_equal(self, engine: Engine) -> Ranks:
        """Return the ranks among which DDP or FSDP2 averages this worker's gradients."""
        return self.ranks if engine.is_plain or not self._peers else self._peers.slices.ranks

    def _report_beginning(self, engine: Engine, spec: str, prints_banner: bool) -> None:
        record = self.context.record
        replicas = len(self.ranks)
        name = engine.traits.name
        wire: str | None = engine.traits.wire
        if engine.is_plain:  # Only DDP's hook exchanges, if anything of chorale's does.
            with _turns.Loop(None, [1], method=spec, workers=replicas) as loop:
                name = loop.facts.method
            claims = self.context.claims.covering(self.replica.trained)
            wire = claims[0].wire if claims else None
        sizes = self.replica.sizes
        opening = _record.Opening(
            name=name,
            wire=wire,
            clock=engine.traits.clock,
            allreduce=allreduce_of(spec, replicas) or engine.traits.allreduce,
            sizes=sizes if self._peers is None else self._peers.slices.sizes(sizes),
            replicas=replicas,
            spacing=spacing(self.ranks),
            start=checksum(*self.replica.values) if record.simulates else 0,
            meetings=engine.traits.meetings,
            declared=self.choices.length,
            first_step=self.steps - self.lane.inherited_steps,
        )
        record.opened(self.lane.training, opening, self.replica.trained, self.replica.model)
        self._announcer = Announcer(self.context, self.replica, self.lane.training)
        if prints_banner:
            self._announcer.print_banner(engine, name, replicas)

    def _report_new_routes(self, engine: Engine, step: int) -> None:
        if self._announcer is not None:
            self._announcer.report_new_routes(engine, step)

    # ---- steps ----

    @contextlib.contextmanager
    def _guarded(self) -> Iterator[None]:
        """Surround exchanges. After an exception in one, the workers are out of step for good."""
        if self.phase.failed:
            raise Error(
                "cannot continue the training: an earlier step failed: restart from a checkpoint"
            )
        was_busy = self._trainings.is_busy
        self._trainings.is_busy = True
        try:
            yield
        except BaseException as error:
            # Without a group, no worker is left waiting, so the script may catch this and go on.
            self.phase.failed = self.engine is None or self.engine.group is not None
            if isinstance(error, (Mismatch, Timeout)) and not self.context.settings.sites:
                message = f"{error}: give all workers the same number of batches and steps"
                raise type(error)(message, error.status) from None
            raise
        finally:
            self._trainings.is_busy = was_busy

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
            if not is_capturing():  # A capture forbids asking the device.
                self.context.readings.deliver()
            if self.engine and self.engine.prediction:
                self.engine.prediction.suspend()
            _run_and_clear(self.callbacks.before_next_step)
            if not self.phase.began:
                self._begin()
            engine = self.open()
            if self._peers is not None:
                self._peers.roll_call.step = self.steps + 1
            engine.begin()  # A resume may have replaced the engine.
            with self.context.record.stepping():
                self.reads.begin_step()
                result = self._step_engine(engine, skips, call, closure)
                if not engine.traits.asynchronous:  # An asynchronous engine makes this call itself.
                    self._step_ended(self.steps + 1)
                elif engine.over:  # A slow or dead worker's remaining steps change nothing.
                    self._take_final_average(engine)
                    if self._length and self.spec:
                        self._trainings.idle_steps.note_step(self.spec, engine.passes, self._length)
                self._trainings.watch.end_step(self.reads)
        _run_and_clear(self.callbacks.after_this_step)
        self._count_step()
        self._trainings.note_step(self)
        if not engine.traits.asynchronous:
            self._trainings.finish_those_due(self)
        return result

    def _count_step(self) -> None:
        if not self.spec:
            return
        self.context.tally.steps += 1
        self.context.tally.passes_before_steps.append(self.context.tally.passes)
        self.context.tally.position = self.steps
        self.context.collectives.note_step()
        if not is_capturing():
            self.rules.after_step(self.steps)

    def _take_final_average(self, engine: Engine) -> None:
        """Asynchronous workers meet only in their first call, so they are compared there."""
        tally = self.context.tally
        compares = not self.phase.has_final_average
        self.phase.has_final_average = True
        if compares:
            self.average.count_kept(self.reads.common)
            tally.replicas.note_comparison(self._weights_differ())
        self.average.become_final(engine, self.steps)
        if compares:
            tally.replicas.note_last_comparison(self._weights_differ())
            self._compare_buffers()
            tally.effects["--steps"] += 1

    def _check_not_captured(self) -> None:
        if is_capturing() and not self.is_averaged():
            raise Error(
                f"{self.spec}: a CUDA graph would repeat this step without the method: "
                "capture only the forward and backward pass"
            )

    def _check_not_finished(self) -> None:
        if not self.finished:
            return
        if self.phase.has_finished_with_another:
            self._start_anew()
            return
        if self.steps == self.context.settings.steps:
            raise Error(
                f"step: the script goes on after --steps={self.steps}: "
                "pass the exact length of its loop"
            )
        raise Error("step: finish() has ended the training: call finish() after the last step")

    def _start_anew(self) -> None:
        """Undo finish_with_another(), whose prediction of the last step was wrong."""
        text = (
            f"an optimizer steps after another has reached --steps={self.context.settings.steps}: "
            f"{self.spec} starts anew from the average model: step at regular intervals"
        )
        self.report_restart(self.open(), text)
        self.close()
        # The simulator times the earlier steps under the old number.
        self.lane.training = self._trainings.add(self, self.replica.optimizer)
        self.lane.inherited_steps = self.steps
        self.phase.last_state = None
        self.phase.began = False
        self.phase.finished = False
        self.phase.has_finished_with_another = False

    def _step_engine(
        self, engine: Engine, skips: bool, call: Callable[..., Any] | None, closure: Closure | None
    ) -> Any:
        updates_first = (
            not skips and not engine.traits.asynchronous and engine.updates_first(self.steps)
        )
        # Only then does the optimizer itself make the pass. Otherwise the pass precedes the step.
        passes_inside = updates_first and closure is not None
        self._update.prepare(call, closure, passes_inside)
        if not passes_inside:
            self._pass_ended(engine)
        if skips:
            self.replica.drop_gradients()
        self.rules.begin_step(engine)
        result = engine.step(self.steps, skips)
        if passes_inside:
            self._pass_ended(engine)
        roll_call = self._peers.roll_call if self._peers else None
        self.rules.end_step(engine, roll_call, self.steps + 1, skips)
        return self._update.end_step(result)

    def _pass_ended(self, engine: Engine) -> None:
        if engine.prediction:
            engine.prediction.end_pass(self._trainings.watch.has_seen_capture)
        _run_and_clear(self.callbacks.after_next_pass)
        self.rules.idle.note_gradients()
        self.context.record.begin_step(
            self.lane.training, self.lane.number, self.steps, engine.traits.asynchronous
        )

    def _step_ended(self, steps: int) -> None:
        self.steps = steps
        engine = self.open()
        if engine.traits.replicated and not engine.is_plain:
            self.rules.buffers.keep_equal(engine, compares=is_audit_due(steps))
        if is_audit_due(steps):
            self._trainings.coverage.check_no_averaging(steps)
        # Only in a simulation can each step afford to wait for all workers.
        engine.compare_models(is_due=self.context.record.simulates or is_audit_due(steps))
        if self.reads.common.needs_averages():
            self.average.keep_for_reads(engine, steps, self.reads.common)
        self.average.evaluate_if_due(engine, steps)
        self._report_new_routes(engine, steps)
        self.context.record.end_step(steps if engine.traits.asynchronous else None)

    # ---- the end ----

    def finish(self, extensible: bool = False) -> None:
        """Perform the final acts, and put the average into every model. This is collective.

        If the run is `extensible`, later checkpoints get the method's state from before these acts,
        so that a longer run can resume from them.
        """
        if self.finished:
            return
        self.reads.end_training()
        self.leave()
        if self.engine is None and not self.phase.began:
            return
        engine = self.open()
        self.compare_ranks(follows_step=False)
        compares = not engine.is_plain and not engine.traits.asynchronous
        differed = compares and self._compare_workers()
        if differed and not engine.traits.exact:
            self.context.tally.replicas.note_comparison(differ=True)
        with self._guarded():
            if compares and not extensible:  # The script has ended with these buffers.
                self._compare_buffers()
            engine.begin()
            if engine.traits.replicated and not engine.is_plain:
                self.rules.buffers.keep_equal(engine, compares=True)
            if extensible and engine.traits.ends_from_own_state:
                engine.weight_watch.compare()
            self.phase.last_state = engine.save_last() if extensible else None
            engine.finish(self.steps)
            self._report_new_routes(engine, self.steps)
            self.rules.judge_own(engine)
            self.context.readings.deliver(waits=True)
            self.average.become_final(engine, self.steps)
            if extensible:
                self.reads.common.average_followers()
            with self.context.findings.deferred():
                _run_and_clear(self.callbacks.before_finish)
            if self.spec:
                self.rules.check_finite(self.steps)
            if extensible and self.spec:  # Otherwise the script has ended, and gets no model.
                self._check_common_model()
            if compares and extensible:
                self._compare_buffers()
            if compares:
                self._note_end(self._weights_differ() if extensible else differed)
        self.average.drop_final()
        self.reads.common.close()

    def _note_end(self, weights_differ: bool) -> None:
        if len(self.ranks) > 1:
            self.context.tally.replicas.note_last_comparison(weights_differ)
            _last_facts.compare_passes(self.context, self.group)

    def _compare_buffers(self) -> None:
        """This is collective."""
        if len(self.ranks) > 1:
            _last_facts.compare_buffers(self.context, self.group, self.replica.model)

    def compare_ranks(self, follows_step: bool) -> None:
        """Offer the last weights to the ranks that DDP or FSDP2 keeps equal, without waiting."""
        if self.rules.ranks is not None:
            self.rules.ranks.end(self.steps if follows_step else None)

    def finish_with_another(self) -> None:
        """Finish because another optimizer has reached --steps. A further step starts anew."""
        self.finish(extensible=True)
        self.phase.has_finished_with_another = True

    def leave(self) -> None:
        """Mark the training as finished, without the final acts and without communication."""
        self.phase.finished = True
        self.reads.leave()
        if self.engine and self.engine.prediction:
            self.engine.prediction.close()
        if self.phase.at_exit is not None:
            self.phase.at_exit.cancel()
            self._trainings.unfinished.remove(self)
        self.phase.at_exit = None

    def shut_down(self) -> None:
        """Finish if that is still due, and free the engine. The session's groups close next."""
        if self.phase.at_exit is not None:
            self._finish_at_exit()
        self.leave()
        self.close()

    def _compare_workers(self) -> bool:
        """Check that all workers have made the same steps. Return whether their models differ."""
        assert self._peers
        with self._guarded(), self.context.record.waiting(_record.IN_METHOD):
            self.context.readings.deliver(waits=True)
            self._peers.roll_call.end(self.steps, *self.rules.question(self.open(), self.steps))
            return self._weights_differ()

    def _weights_differ(self) -> bool:
        """This is collective."""
        with self.context.record.waiting(_record.IN_METHOD):
            return _host.differ(_host.gather_one(self.group, checksum(*self.replica.values)))

    def _check_common_model(self) -> None:
        still_training = {
            id(p) for each in self._trainings.unfinished for p in each.replica.trained
        }
        with self.context.record.waiting(), self.context.findings.deferred():
            _sameness.check(self.context, self.group, self.replica, still_training, self.steps)
            if self.is_averaged():  # All ranks learn the result for Method.summary().
                self.context.board.collect()
                self.group.barrier()  # Rank 0 may host the store.

    def _finish_at_exit(self) -> None:
        if self.phase.failed or _exit.closer()._cause():
            return
        try:
            self.finish()
        except Timeout:  # The script's work is done, and rank 0 may go on alone for long.
            pass
        except Error as error:
            self.context.findings.fail(error)
        finally:  # An engine that finish() has opened would otherwise outlive its group.
            self.close()
