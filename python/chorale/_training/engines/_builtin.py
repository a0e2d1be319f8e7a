"""Runs a method of the library's catalogue on the model's own tensors.

The library describes a method as a loop of turns (chorale.h). One step of it is:

    PASS       The script computes a gradient.
    ACTS       Python performs a list of acts on numbered vectors. An update calls the optimizer, a
               combination is a weighted sum of vectors, and an exchange involves other workers.
    STEP_END   The step is complete.

The script owns the training loop, so between two calls of step() the library rests at a PASS. An
exchange runs in the background until an act needs its vector, and can therefore overlap the pass.

Checks of values are read only at exchanges, at saves and at the end, so other steps stay cheap.
They do not make the host wait for a GPU, and report a fault there in a later step.
"""

from __future__ import annotations

import contextlib
import dataclasses
from typing import Any, Callable, NamedTuple

import torch
from torch import Tensor

import chorale

from ... import Error
from ..._bindings import _turns
from ..._bindings._turns import GRADIENT, MOMENTUM, OWN, PARAMETERS, SQUARES, Act
from ..._common import spec as specs
from ..context import _host, _record
from ..context._context import Context
from ..context._findings import Rule
from ..context._settings import Settings
from ..exchanging import _usage
from ..exchanging._peers import Peers
from ..model._replica import Replica, checksum, flatten
from ..model._tensors import equal
from . import _builtin_state
from ._acts import Performer, lasting_vectors, reads_gradient
from ._engines import MOVED_BY_MOMENTUM, Engine, Handover, Traits
from ._prediction import Prediction, can_predict
from ._stability import StabilityCheck
from ._vectors import Vectors, has_equal_updates, members
from ._weight_watch import WeightWatch


def describe(settings: Settings, replica: Replica, group: chorale.Group, spec: str) -> Any:
    """Check a method of the catalogue without communication, and return its facts."""
    with _turns.Loop(group, replica.sizes, method=spec, wire=settings.chosen_wire()) as loop:
        facts = loop.facts
    if facts.needs_sgd and not isinstance(replica.optimizer, torch.optim.SGD):
        optimizer_name = type(replica.optimizer).__name__
        raise Error(f"{facts.method}: {optimizer_name} has no SGD momentum: use torch.optim.SGD")
    if facts.asynchronous and not settings.simulation.clock and not settings.stored_meetings():
        raise Error(
            f"{facts.method}: the method is asynchronous, and the ranks of one job can only replay "
            "it: run it between jobs with chorale.launch --sites, or pass the list of exchanges "
            "that chorale.simulate stores to chorale.launch --meetings=FILE or CHORALE_MEETINGS"
        )
    return facts


def _method_options(settings: Settings, spec: str) -> dict[str, Any]:
    return {"method": spec, "wire": settings.chosen_wire(), "seed": settings.seed}


class Setup(NamedTuple):
    """What a Training chooses for its engine."""

    spec: str
    peers: Peers
    length: int | None  # of the script's loop, which an asynchronous run needs
    step_ended: Callable[[int], None]  # Such a run counts its own steps, and calls this after each.
    offloads: bool


@dataclasses.dataclass
class _Life:
    """What a loop has been through, besides its steps."""

    # A loaded state has these vectors for the model and the optimizer, until the next step.
    loaded: dict[int, Tensor] = dataclasses.field(default_factory=dict)
    # These need no broadcast at the beginning.
    resumed_vectors: set[int] = dataclasses.field(default_factory=set)
    last_rate: float = 0.0
    has_begun: bool = False
    has_saved_last: bool = False


class Builtin(Engine):
    """Takes the library's loop through its turns. Creating it is collective."""

    group: chorale.Group

    def __init__(
        self, context: Context, replica: Replica, update: Callable[[], Any], setup: Setup
    ) -> None:
        group = setup.peers.group
        settings = context.settings
        super().__init__(replica, update, group)
        self._context = context
        self._setup = setup
        asynchronous = bool(describe(settings, replica, group, setup.spec).asynchronous)
        meetings = None
        clock = settings.simulation.clock
        if asynchronous and clock:  # The meetings depend on times only, not on values.
            options = {**clock, **_method_options(settings, setup.spec), "steps": setup.length}
            with _turns.Loop(None, replica.sizes, workers=group.size, **options) as run:
                meetings = run.facts.meetings
        self.traits = Traits(asynchronous=asynchronous, meetings=meetings)
        self._open(predicts=can_predict(replica))

    @property
    def agrees(self) -> bool:  # type: ignore[override]
        return self.traits.exact or PARAMETERS in self._acts.equal

    @property
    def update_is_local(self) -> bool:  # type: ignore[override]
        return self._acts.update_is_local

    @property
    def _predicts_by_default(self) -> bool:
        return "predict" not in specs.parse(self._setup.spec)[1]

    def _open(self, predicts: bool) -> None:
        """Set up the method. Unless the spec decides that, double buffering `predicts` or not."""
        context, replica, settings = self._context, self.replica, self._context.settings
        self._loop = _turns.Loop(
            self.group,
            replica.sizes,
            lists_acts=True,
            can_predict=predicts,
            steps=self._setup.length if self.traits.asynchronous else None,
            meetings=self.traits.meetings or settings.stored_meetings(),
            **_method_options(settings, self._setup.spec),
        )
        facts = self._loop.facts
        self._turn: _turns.Turn | None = None  # the library's current turn

        vectors = Vectors(replica, self._call_optimizer, facts, self._setup.offloads)
        self.weight_watch = WeightWatch(context, replica, facts.method, bool(facts.push_sum))
        self._acts = Performer(context, self._loop, self._setup.peers, vectors, self.weight_watch)
        self.routes = self._acts.exchanges.routes
        self._stability = StabilityCheck(context, replica, self._loop)
        if facts.pass_vector != PARAMETERS:
            is_default = self._predicts_by_default
            self._acts.prediction = Prediction(context, replica, vectors, facts, is_default)
        self.prediction = self._acts.prediction
        self._life = _Life()

        self._read_facts()
        # An asynchronous run can have acts before its first pass, so its first step starts it.
        if not self.traits.asynchronous:
            self._turn = self._loop.next()

    def _read_facts(self) -> None:
        facts = self._loop.facts
        options = specs.parse(facts.method)[1]
        allreduce = self.traits.allreduce
        if not facts.asynchronous:  # Otherwise `inner` can be a rule that selects partners.
            allreduce = specs.without_brackets(options.get("inner", allreduce))
        self.traits = self.traits._replace(
            name=facts.method,
            wire=facts.wire,
            clock=facts.method,
            allreduce=allreduce,
            exact=bool(facts.exact),
            replicated=has_equal_updates(facts),
            keeps_state=bool(facts.keeps_vectors),
            has_warmup=options.get("warmup", "0") != "0",
            has_residuals=_builtin_state.has_residuals(facts),
            has_shared_model=facts.shared_vector >= 0,
        )

    # ---- the beginning ----

    def begin(self) -> None:
        if self._life.has_begun:
            return
        self._life.has_begun = True
        facts = self._loop.facts
        with self._context.record.waiting(_record.IN_METHOD):
            self._apply_loaded_moments()
            self._acts.vectors.fetch_parked()
            flats = len(lasting_vectors(self._loop.facts)) + self._prepare_steps()
            self._acts.vectors.reserve(flats)
            if self._acts.vectors.offloads:
                self._context.tally.effects["--offload"] += flats
            for vector in members(facts.model_vectors & facts.saved_vectors):
                if vector != PARAMETERS and vector not in self._life.resumed_vectors:
                    with self._context.tally.left_out(self.group):
                        self._acts.exchanges.broadcast(vector)

    def _prepare_steps(self) -> int:
        """Return the most flat tensors that a step needs besides the lasting vectors.

        The final acts take the memory of the lasting vectors that they do not write.
        """
        if self.traits.asynchronous:
            self._acts.exchanges.prepare_meetings()
            scratch = members(self._loop.facts.scratch_vectors)
            return sum(vector >= OWN for vector in scratch)
        most = 0
        for acts, are_final in self._loop.previews():
            widens_model = any(
                self._acts.vectors.needs_widening(act, acts[index + 1 :])
                for index, act in enumerate(acts)
            )
            borrowed = self._acts.exchanges.prepare(acts, widens_model)
            needed = borrowed + widens_model + self._acts.vectors.scratch_needed(acts)
            if not are_final:
                most = max(most, needed)
            elif any(vector >= OWN for act in acts for vector in act.reads):
                self.traits = self.traits._replace(ends_from_own_state=True)
        return most

    # ---- steps ----

    def updates_first(self, steps: int) -> bool:
        acts = self._loop.acts()  # At a PASS, these are the acts that will follow it.
        for index, act in enumerate(acts):
            if act.kind == _turns.ACT_UPDATE:
                is_plain_update = act.vector == PARAMETERS and act.term[0] == GRADIENT
                return is_plain_update and not reads_gradient(acts[index + 1 :])
            written = (act.vector, act.sent)
            if GRADIENT in act.reads or GRADIENT in written or PARAMETERS in written:
                return False
        return False

    def step(self, steps: int, skips: bool) -> Any:
        self.passes += 1
        if self.traits.asynchronous and self._setup.length and self.passes > self._setup.length:
            raise self._wrong_length_error()
        # Replicated workers skip together, so none of them waits for an exchange.
        if self.over or (skips and self.traits.replicated):
            return None
        if self._turn is None:  # This is the first step of an asynchronous run.
            self._run_to_next_pass()
        rate = self._end_pass(allows_sparse=False)
        self._apply_loaded_moments()
        self._stability.before_step()
        if self._acts.vectors.coasting:
            names = [self.replica.name(each) for each in self._acts.vectors.coasting]
            text = MOVED_BY_MOMENTUM.format(method=self.traits.name)
            self._context.findings.report(Rule.NO_GRADIENT, self.passes, names, text)
        if self._loop.facts.needs_sgd and not self.prediction:
            self._check_one_rate()
        # A format with residuals loses the mark of a missing gradient.
        if self.traits.has_residuals and self._context.is_synchronous(self._setup.spec):
            has_gradient = [parameter.grad is not None for parameter in self.replica.trained]
            with self._context.record.waiting(_record.IN_METHOD):
                self._acts.vectors.unused = set(_usage.find_unused(self.group, has_gradient))
        self._life.last_rate = rate
        return self._run_to_next_pass(rate)

    def remembers_weights(self) -> bool:
        has_own_vectors = self._loop.facts.push_sum or (
            self.traits.keeps_state and not self.traits.replicated
        )
        return bool(has_own_vectors) and not self.over

    def finish(self, steps: int) -> None:
        if self.over:
            return
        if self.traits.asynchronous:
            raise self._wrong_length_error()
        self._settle()
        self._acts.exchanges.drop_early()
        self._loop.finish()
        self._acts.is_finishing = True
        with self.replica.rates_of_last_pass():
            self._run_to_next_pass()
        self._acts.exchanges.wait_for_all()
        if self._life.has_saved_last:
            self._acts.vectors.free_all()
        self.weight_watch.forget()

    def close(self) -> None:
        if self.prediction:
            self.prediction.close()
        with contextlib.suppress(RuntimeError):  # The results are not needed.
            self._acts.exchanges.drop_early()
            self._acts.exchanges.wait_for_all()
        self._acts.exchanges.close()

    def _check_one_rate(self) -> None:
        rates = self.replica.rates
        if any(rate != rates[0] for rate in rates):
            raise Error(
                f"{self.traits.name}: the parameter groups have different learning rates: "
                "use the same one in all"
            )

    def _wrong_length_error(self) -> Error:
        length = (
            f"{self._setup.length} steps" if self._setup.length else "the steps of the replayed run"
        )
        return Error(
            f"{self.traits.name}: the loop of worker {self._context.rank()} does not have "
            f"{length}: pass its exact length as --steps or Method(steps=), and do not stop early"
        )

    # ---- turns ----

    def _run_to_next_pass(self, rate: float = 0) -> Any:
        """Perform turns until the next pass or the end, and return the optimizer's result.

        `rate` is the learning rate of the pass that has just ended, if there was one.
        """
        result = None
        while True:
            with self._context.record.waiting(_record.IN_METHOD):
                turn = self._loop.next(rate)
                self._turn = turn
                acts = self._loop.acts()
            if turn.kind == _turns.ACTS:
                result = self._acts.perform(acts, turn.step)
            elif turn.kind == _turns.JOIN:
                self._rejoin(turn)
            elif turn.kind == _turns.STEP_END:
                if self.traits.asynchronous:
                    self._setup.step_ended(turn.step + 1)
            else:
                self._return_to_script(turn, acts)
                return result

    def _return_to_script(self, turn: _turns.Turn, next_acts: list[Act]) -> None:
        """Prepare for the script's pass, or for the rest of the script if the run is over."""
        self.over = turn.kind == _turns.OVER
        if self.traits.asynchronous and not self.over:
            self._context.collectives.refuse_during(self.traits.name)
        else:
            self._context.collectives.allow()
        self._acts.equal.discard(GRADIENT)
        with self._context.record.waiting(_record.IN_METHOD):
            self._acts.exchanges.wait(self._acts.vectors.scratch_in_use())
            self._acts.vectors.drop(self._acts.vectors.scratch_in_use())
            loop_has_ended = turn.step == self._setup.length  # An early message would be wasted.
            if next_acts and next_acts[0].early and not loop_has_ended:
                self._acts.exchanges.start_early(next_acts[0], turn.step)

    def _rejoin(self, turn: _turns.Turn) -> None:
        """Make the worker that returns from a failure a copy of the donor. This is collective."""
        state = bytearray()
        if turn.donor == self.group.rank:
            flats = {}
            for vector in {PARAMETERS, GRADIENT, *self._acts.vectors.own}:
                flats[vector] = flatten(self._acts.vectors.parts(vector), torch.float32)
            state = bytearray(self.replica.export(flats))
        length = _host.gather_one(self.group, len(state))[turn.donor]
        if turn.donor != self.group.rank:
            state = bytearray(length)
        state = self.group.broadcast(state, turn.donor)
        if turn.rank == self.group.rank:
            self._acts.vectors.drop(self._acts.vectors.own)
            self._acts.vectors.put(self.replica.adopt(bytes(state)))

    # ---- models ----

    def is_alive(self) -> bool:
        return self._loop.is_alive(self.group.rank)

    def shared(self) -> list[Tensor] | None:
        vector = self._loop.facts.shared_vector
        return self._acts.vectors.read(vector) if self.traits.has_shared_model else None

    def average(self) -> Tensor:
        flat = self._acts.vectors.copy_to_host(PARAMETERS)
        if not self.traits.exact:  # The mean of equal numbers can differ from them by rounding.
            with self._context.record.waiting(_record.IN_METHOD):
                self._acts.exchanges.average(flat)
        return flat

    # ---- states ----

    def save(self) -> dict[str, Any]:
        return self._save(self._acts.vectors.copy_to_host)

    def save_last(self) -> dict[str, Any]:
        self._life.has_saved_last = not self.traits.asynchronous
        return self._save(self._acts.vectors.park)

    def _save(self, own_on_host: Callable[[int], Tensor]) -> dict[str, Any]:
        if self.traits.asynchronous:  # Such a run cannot resume.
            return {}
        self._settle()
        facts = self._loop.facts
        live = {}
        for vector in members(facts.saved_vectors & ~facts.scratch_vectors):
            starts_as_zeros = vector not in members(facts.model_vectors)
            is_still_zero = starts_as_zeros and not self._acts.vectors.exists(vector)
            if vector in (MOMENTUM, SQUARES):
                live[vector] = self._acts.vectors.copy_to_host(vector)
            elif vector >= OWN and not is_still_zero:
                live[vector] = own_on_host(vector)
        shared = self.shared()
        if shared and all(map(equal, self.replica.values, shared)):
            live[PARAMETERS] = live[facts.shared_vector]  # torch.save() stores the two only once.
        else:
            live[PARAMETERS] = self._acts.vectors.copy_to_host(PARAMETERS)
        fields = _builtin_state.save(self._loop, self.group.rank, live, self._acts.equal)
        fields["withheld"] = {key: part.cpu() for key, part in self._acts.vectors.withheld.items()}
        return fields

    def _settle(self) -> None:
        """End all exchanges but the early one, and make the checks that an exchange would make."""
        assert self._turn
        if self.prediction:
            self.prediction.suspend()
        self._apply_loaded_moments()
        self._acts.exchanges.wait_for_all()
        if self._loop.facts.push_sum:  # Otherwise a script may swap other weights in to save them.
            self.weight_watch.compare()
        self.weight_watch.report()
        self._acts.exchanges.check_finite(
            self._acts.vectors.parts(PARAMETERS), "parameters", self._turn.step
        )
        self._context.readings.deliver(waits=True)

    def load(self, entry: dict[str, Any], as_copy: bool) -> None:
        has_predicted = (
            specs.parse(entry.get("method", self._setup.spec))[1].get("predict") == "local"
        )
        if self.prediction and self._predicts_by_default and not has_predicted:
            self.close()  # A resumed run keeps its rule.
            self._open(predicts=False)
        state = _builtin_state.library_state(entry, self._loop.facts)
        if self.prediction:
            self.prediction.drop_pass()
        self._acts.exchanges.wait_for_all()
        self._acts.exchanges.drop_early()
        self._loop.load(self.group.rank, state.data_ptr(), len(state), as_copy)
        facts = self._loop.facts  # A state of an earlier release can change them.
        assert self._turn
        self._turn.step = _builtin_state.step_of(state)
        saved = _builtin_state.saved_vectors(entry, state, facts)
        self._life.loaded = {vector: flat for vector, flat in saved.items() if vector < OWN}
        own = {vector: flat for vector, flat in saved.items() if vector >= OWN}
        self._resume_vectors({vector: own[vector] for vector in lasting_vectors(self._loop.facts)})
        self._acts.vectors.withheld = dict(entry.get("withheld", {}))
        if as_copy:
            self._acts.equal = set(saved)
        elif "equal" in entry:
            self._acts.equal = set(entry["equal"])
        else:
            # An older entry does not list them. A method with a shared model shares all its own.
            self._acts.equal = set(own) if self.traits.has_shared_model else set()
        self.weight_watch.forget()
        if facts.wire != self.traits.wire:
            self._context.warn(
                f"the checkpoint is of an earlier release, so the run continues with "
                f"wire={facts.wire}, which loses small updates: start a new run to avoid that"
            )
        self._read_facts()

    def _resume_vectors(self, flats: dict[int, Tensor]) -> None:
        self._acts.vectors.put_parked(flats)
        self._life.resumed_vectors = set(flats)
        if self._life.has_begun:
            self._acts.vectors.fetch_parked()

    def inherit(self, entry: dict[str, Any]) -> bool:
        facts = self._loop.facts
        if not self.traits.has_shared_model:
            return False
        lasting = lasting_vectors(self._loop.facts)
        offered = _builtin_state.vectors_of_same_method(entry, facts)
        # A checksum is never negative.
        checksums = [checksum(offered[each]) if each in offered else -1 for each in lasting]
        common = {}
        for vector, found in zip(lasting, _host.gather(self.group, *checksums)):
            if vector in offered and not _host.differ(found):
                common[vector] = offered[vector]
        if facts.shared_vector not in common:
            return False
        self._resume_vectors(common)
        self._acts.equal.discard(PARAMETERS)
        return True

    def hand_over(self) -> Handover | None:
        """New parameters would move the borders of fragments, and lack push-sum's weights."""
        assert self._turn
        facts = self._loop.facts
        if facts.push_sum or len(facts.fragment_start) > 1:
            return None
        self._settle()
        vectors = {}
        for vector in lasting_vectors(self._loop.facts):
            parts = self._acts.vectors.split(self._acts.vectors.park(vector))
            vectors[vector] = dict(zip(map(id, self.replica.trained), parts))
        self._acts.vectors.free_all()
        return Handover(
            self._turn.step, self._life.last_rate, vectors, self._acts.equal - {PARAMETERS}
        )

    def take_over(self, handover: Handover) -> bool:
        assert self._turn
        with self._context.record.waiting(_record.IN_METHOD):
            while self._turn.step < handover.step or self._turn.kind != _turns.PASS:
                self._turn = self._loop.next(handover.rate)  # The library only counts these steps.
            models = members(self._loop.facts.model_vectors)
            for vector in lasting_vectors(self._loop.facts):
                known = handover.vectors.get(vector, {})
                for parameter, part in zip(self.replica.trained, self._acts.vectors.parts(vector)):
                    if id(parameter) in known:
                        part.copy_(known[id(parameter)])
                    elif vector in models:
                        _host.broadcast(self.group, part)
        self._life.resumed_vectors = set(lasting_vectors(self._loop.facts))
        self._acts.equal = handover.equal
        return True

    def restore_model(self) -> None:
        self._acts.vectors.put(self._life.loaded)

    def _apply_loaded_moments(self) -> None:
        """The script owns its weights, so the loaded model counts only through restore_model()."""
        self._life.loaded.pop(PARAMETERS, None)
        self._acts.vectors.put(self._life.loaded)
        self._life.loaded = {}
