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
from typing import Any, Callable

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
from . import _builtin_state
from ._engines import MOVED_BY_MOMENTUM, Engine, Handover
from ._exchanges import Exchanges
from ._prediction import Prediction, can_predict
from ._stability import StabilityCheck
from ._vectors import Vectors, has_equal_updates, members
from ._weight_watch import WeightWatch

_SCRIPT_VECTORS = {PARAMETERS, MOMENTUM, SQUARES}  # The script's model and optimizer hold these.


def describe(settings: Settings, replica: Replica, group: chorale.Group, spec: str) -> Any:
    """Check a method of the catalogue without communication, and return its facts."""
    with _turns.Loop(group, replica.sizes, method=spec, wire=settings.chosen_wire()) as loop:
        facts = loop.facts
    if facts.needs_sgd and not isinstance(replica.optimizer, torch.optim.SGD):
        optimizer_name = type(replica.optimizer).__name__
        raise Error(f"{facts.method}: {optimizer_name} has no SGD momentum: use torch.optim.SGD")
    if facts.asynchronous and not settings.clock and not settings.stored_meetings():
        raise Error(
            f"{facts.method}: the method is asynchronous, and the ranks of one job can only replay "
            "it: run it between jobs with chorale.launch --sites, or pass the list of exchanges "
            "that chorale.simulate stores to chorale.launch --meetings=FILE or CHORALE_MEETINGS"
        )
    return facts


def _method_options(settings: Settings, spec: str) -> dict[str, Any]:
    return {"method": spec, "wire": settings.chosen_wire(), "seed": settings.seed}


def _simulate_meetings(
    settings: Settings, spec: str, sizes: list[int], workers: int, length: int | None
) -> str:
    """Return the meetings of an asynchronous run. They depend on times only, not on values."""
    options = {**settings.clock, **_method_options(settings, spec)}
    with _turns.Loop(None, sizes, workers=workers, steps=length, **options) as run:
        return run.facts.meetings


def _reads_gradient(acts: list[Act]) -> bool:
    """Return whether the acts read GRADIENT before they overwrite it."""
    for act in acts:
        if GRADIENT in act.reads:
            return True
        if act.vector == GRADIENT:
            return False
    return False


class Builtin(Engine):
    """Performs the acts that the library lists. Creating it is collective.

    An asynchronous run needs the `length` of the script's loop. It counts its own steps, and calls
    step_ended() with their number after each.
    """

    group: chorale.Group

    def __init__(
        self,
        context: Context,
        replica: Replica,
        update: Callable[[], Any],
        peers: Peers,
        spec: str,
        *,
        length: int | None,
        step_ended: Callable[[int], None],
        offloads: bool,
    ) -> None:
        group = peers.group
        settings = context.settings
        super().__init__(replica, update, group)
        self._context = context
        self._record = context.record
        self._rank = group.rank
        self._length = length
        self._step_ended = step_ended
        self._applies_gradient_at_once = context.is_synchronous(spec)

        self.asynchronous = bool(describe(settings, replica, group, spec).asynchronous)
        if self.asynchronous and settings.clock:
            self.meetings = _simulate_meetings(settings, spec, replica.sizes, group.size, length)
        self._peers = peers
        self._spec = spec
        self._offloads = offloads
        self._predicts_by_default = "predict" not in specs.parse(spec)[1]
        self._open(predicts=can_predict(replica))

    def _open(self, predicts: bool) -> None:
        """Set up the method. Unless the spec decides that, double buffering `predicts` or not."""
        context, replica, settings = self._context, self.replica, self._context.settings
        self._loop = _turns.Loop(
            self.group,
            replica.sizes,
            lists_acts=True,
            can_predict=predicts,
            steps=self._length if self.asynchronous else None,
            meetings=self.meetings or settings.stored_meetings(),
            **_method_options(settings, self._spec),
        )
        facts = self._loop.facts
        self._turn: _turns.Turn | None = None  # the library's current turn

        self._vectors = Vectors(replica, self._call_optimizer, facts, self._offloads)
        self._exchanges = Exchanges(context, self._loop, self._peers, self._vectors)
        self.routes = self._exchanges.routes
        self.weight_watch = WeightWatch(context, replica, facts.method, bool(facts.push_sum))
        self._stability = StabilityCheck(context, replica, self._loop)
        self.prediction = None
        if facts.pass_vector != PARAMETERS:
            is_default = self._predicts_by_default
            self.prediction = Prediction(context, replica, self._vectors, facts, is_default)

        # These vectors are the same on all workers.
        self._equal = set(members(facts.saved_vectors))
        # A loaded state has these vectors for the model and the optimizer, until the next step.
        self._loaded: dict[int, Tensor] = {}
        self._resumed_vectors: set[int] = set()  # These need no broadcast at the beginning.
        self._last_rate = 0.0
        self._has_begun = False
        self._is_finishing = False
        self._has_saved_last = False

        self._read_facts()
        # An asynchronous run can have acts before its first pass, so its first step starts it.
        if not self.asynchronous:
            self._turn = self._loop.next()

    def _read_facts(self) -> None:
        facts = self._loop.facts
        self.name = facts.method
        options = specs.parse(facts.method)[1]
        self.has_warmup = options.get("warmup", "0") != "0"
        if not facts.asynchronous:  # Otherwise `inner` can be a rule that selects partners.
            inner = options.get("inner", self.allreduce)
            self.allreduce = specs.without_brackets(inner)
        self.clock = facts.method
        self.wire = facts.wire
        self.exact = bool(facts.exact)
        self.replicated = has_equal_updates(facts)
        self.keeps_state = bool(facts.keeps_vectors)
        self.has_residuals = _builtin_state.has_residuals(facts)
        self.has_shared_model = facts.shared_vector >= 0
        self.agrees = self.exact or PARAMETERS in self._equal

    # ---- the beginning ----

    def _lasting_vectors(self) -> list[int]:
        """Return those of the method's own vectors that a later step reads."""
        facts = self._loop.facts
        lasting = members(facts.saved_vectors & ~facts.scratch_vectors)
        return [vector for vector in lasting if vector >= OWN]

    def begin(self) -> None:
        if self._has_begun:
            return
        self._has_begun = True
        facts = self._loop.facts
        with self._record.waiting(_record.IN_METHOD):
            self._apply_loaded_moments()
            self._vectors.fetch_parked()
            flats = len(self._lasting_vectors()) + self._prepare_steps()
            self._vectors.reserve(flats)
            if self._vectors.offloads:
                self._context.tally.effects["--offload"] += flats
            for vector in members(facts.model_vectors & facts.saved_vectors):
                if vector != PARAMETERS and vector not in self._resumed_vectors:
                    with self._context.tally.left_out(self.group):
                        self._exchanges.broadcast(vector)

    def _prepare_steps(self) -> int:
        """Return the most flat tensors that a step needs besides the lasting vectors.

        The final acts take the memory of the lasting vectors that they do not write.
        """
        if self.asynchronous:
            self._exchanges.prepare_meetings()
            scratch = members(self._loop.facts.scratch_vectors)
            return sum(vector >= OWN for vector in scratch)
        most = 0
        for acts, are_final in self._loop.previews():
            widens_model = any(
                self._vectors.needs_widening(act, acts[index + 1 :])
                for index, act in enumerate(acts)
            )
            borrowed = self._exchanges.prepare(acts, widens_model)
            needed = borrowed + widens_model + self._vectors.scratch_needed(acts)
            if not are_final:
                most = max(most, needed)
            elif any(vector >= OWN for act in acts for vector in act.reads):
                self.ends_from_own_state = True
        return most

    # ---- steps ----

    def updates_first(self, steps: int) -> bool:
        acts = self._loop.acts()  # At a PASS, these are the acts that will follow it.
        for index, act in enumerate(acts):
            if act.kind == _turns.ACT_UPDATE:
                is_plain_update = act.vector == PARAMETERS and act.term[0] == GRADIENT
                return is_plain_update and not _reads_gradient(acts[index + 1 :])
            written = (act.vector, act.sent)
            if GRADIENT in act.reads or GRADIENT in written or PARAMETERS in written:
                return False
        return False

    def step(self, steps: int, skips: bool) -> Any:
        self.passes += 1
        if self.asynchronous and self._length and self.passes > self._length:
            raise self._wrong_length_error()
        # Replicated workers skip together, so none of them waits for an exchange.
        if self.over or (skips and self.replicated):
            return None
        if self._turn is None:  # This is the first step of an asynchronous run.
            self._run_to_next_pass()
        rate = self._end_pass(allows_sparse=False)
        self._apply_loaded_moments()
        self._stability.before_step()
        if self._vectors.coasting:
            names = [self.replica.name(each) for each in self._vectors.coasting]
            text = MOVED_BY_MOMENTUM.format(method=self.name)
            self._context.findings.report(Rule.NO_GRADIENT, self.passes, names, text)
        if self._loop.facts.needs_sgd and not self.prediction:
            self._check_one_rate()
        # A format with residuals loses the mark of a missing gradient.
        if self._applies_gradient_at_once and self.has_residuals:
            has_gradient = [parameter.grad is not None for parameter in self.replica.trained]
            with self._record.waiting(_record.IN_METHOD):
                self._vectors.unused = set(_usage.find_unused(self.group, has_gradient))
        self._last_rate = rate
        return self._run_to_next_pass(rate)

    def remembers_weights(self) -> bool:
        has_own_vectors = self._loop.facts.push_sum or (self.keeps_state and not self.replicated)
        return bool(has_own_vectors) and not self.over

    def finish(self, steps: int) -> None:
        if self.over:
            return
        if self.asynchronous:
            raise self._wrong_length_error()
        self._settle()
        self._exchanges.drop_early()
        self._loop.finish()
        self._is_finishing = True
        with self.replica.rates_of_last_pass():
            self._run_to_next_pass()
        self._exchanges.wait_for_all()
        if self._has_saved_last:
            self._vectors.free_all()
        self.weight_watch.forget()

    def close(self) -> None:
        if self.prediction:
            self.prediction.close()
        with contextlib.suppress(RuntimeError):  # The results are not needed.
            self._exchanges.drop_early()
            self._exchanges.wait_for_all()
        self._exchanges.close()

    def _check_one_rate(self) -> None:
        rates = self.replica.rates
        if any(rate != rates[0] for rate in rates):
            raise Error(
                f"{self.name}: the parameter groups have different learning rates: "
                "use the same one in all"
            )

    def _wrong_length_error(self) -> Error:
        length = f"{self._length} steps" if self._length else "the steps of the replayed run"
        return Error(
            f"{self.name}: the loop of worker {self._context.rank()} does not have {length}: "
            "pass its exact length as --steps or Method(steps=), and do not stop early"
        )

    # ---- turns ----

    def _run_to_next_pass(self, rate: float = 0) -> Any:
        """Perform turns until the next pass or the end, and return the optimizer's result.

        `rate` is the learning rate of the pass that has just ended, if there was one.
        """
        result = None
        while True:
            with self._record.waiting(_record.IN_METHOD):
                turn = self._loop.next(rate)
                self._turn = turn
                acts = self._loop.acts()
            if turn.kind == _turns.ACTS:
                result = self._perform(acts, turn.step)
            elif turn.kind == _turns.JOIN:
                self._rejoin(turn)
            elif turn.kind == _turns.STEP_END:
                if self.asynchronous:
                    self._step_ended(turn.step + 1)
            else:
                self._return_to_script(turn, acts)
                return result

    def _return_to_script(self, turn: _turns.Turn, next_acts: list[Act]) -> None:
        """Prepare for the script's pass, or for the rest of the script if the run is over."""
        self.over = turn.kind == _turns.OVER
        if self.asynchronous and not self.over:
            self._context.collectives.refuse_during(self.name)
        else:
            self._context.collectives.allow()
        self._equal.discard(GRADIENT)
        with self._record.waiting(_record.IN_METHOD):
            self._exchanges.wait(self._vectors.scratch_in_use())
            self._vectors.drop(self._vectors.scratch_in_use())
            loop_has_ended = turn.step == self._length  # An early message would be wasted.
            if next_acts and next_acts[0].early and not loop_has_ended:
                self._exchanges.start_early(next_acts[0], turn.step)

    def _rejoin(self, turn: _turns.Turn) -> None:
        """Make the worker that returns from a failure a copy of the donor. This is collective."""
        state = bytearray()
        if turn.donor == self._rank:
            flats = {}
            for vector in {PARAMETERS, GRADIENT, *self._vectors.own}:
                flats[vector] = flatten(self._vectors.parts(vector), torch.float32)
            state = bytearray(self.replica.export(flats))
        length = _host.gather_one(self.group, len(state))[turn.donor]
        if turn.donor != self._rank:
            state = bytearray(length)
        state = self.group.broadcast(state, turn.donor)
        if turn.rank == self._rank:
            self._vectors.drop(self._vectors.own)
            self._vectors.put(self.replica.adopt(bytes(state)))

    # ---- acts ----

    def _perform(self, acts: list[Act], step: int) -> Any:
        """Perform the acts of one turn, and return the optimizer's result."""
        if self._is_finishing and acts:
            self._park_unused(acts)
        result = None
        is_deferred = False
        predicting = self.prediction.replaced_acts(acts) if self.prediction else range(0)
        for index, act in enumerate(acts):
            if index in predicting:
                self._predict(act)
                continue
            later = acts[index + 1 :]
            if self._vectors.needs_widening(act, later):
                with self._record.waiting(_record.IN_METHOD):
                    self._exchanges.wait({PARAMETERS})
                    self._vectors.widen_model()
            if act.kind == _turns.ACT_UPDATE:
                result = self._update(act, later)
            elif act.kind == _turns.ACT_EXCHANGE:
                with self._record.waiting(_record.IN_METHOD):
                    self.weight_watch.report()
                    self._exchanges.start(index, act, step)
                    is_deferred = self._defer_if_possible(act, later)
            elif not is_deferred:
                with self._record.waiting(_record.IN_METHOD):
                    self._combine(act, later)
            self._track_equal_vectors(act)
        with self._record.waiting(_record.IN_METHOD):
            self._exchanges.wait(_SCRIPT_VECTORS)  # The script's pass comes next.
            self._vectors.round_model()
        return result

    def _predict(self, act: Act) -> None:
        """The copies around the trial update are not needed."""
        if self.prediction and act.kind == _turns.ACT_UPDATE:
            with self._record.updating():
                self.prediction.predict()
            self._equal.discard(act.vector)

    def _park_unused(self, acts: list[Act]) -> None:
        """Make room for the final acts."""
        written = {vector for act in acts for vector in (act.vector, act.sent)}
        for vector in set(self._vectors.own) - written:
            self._vectors.park(vector)

    def _defer_if_possible(self, exchange: Act, later: list[Act]) -> bool:
        """Let the rest of a step wait for an exchange, if the next pass needs nothing of it."""
        elements = (exchange.offset, exchange.count)
        are_sums_of_its_elements = all(
            act.kind == _turns.ACT_COMBINE and (act.offset, act.count) == elements for act in later
        )
        if not later or not are_sums_of_its_elements:
            return False
        used = {vector for act in (exchange, *later) for vector in (act.vector, *act.reads)}
        if not used.issubset(self._lasting_vectors()):
            return False

        def combine_all() -> None:
            for act in later:
                self._vectors.combine(act, swaps=False)

        self._exchanges.after_last(used, combine_all)
        return True

    def _update(self, act: Act, later: list[Act]) -> Any:
        self.update_is_local = act.term[0] not in self._equal
        with self._record.waiting(_record.IN_METHOD):
            self._exchanges.wait({act.vector, *act.reads, *_SCRIPT_VECTORS})
            self._vectors.round_model()
            if act.term[0] == GRADIENT and _reads_gradient(later):
                # The optimizer may change the gradient that it gets, so keep a flat copy.
                self._vectors.flat(GRADIENT)
        return self._vectors.update(act)

    def _combine(self, act: Act, later: list[Act]) -> None:
        """Compute a weighted sum. _vectors.py explains the two shortcuts, swapping and renaming."""
        vectors = self._vectors
        is_last = not later
        # Only with fixed partners does one list have all acts of a step, as the shortcuts need.
        allows_shortcuts = not self.asynchronous
        if is_last and vectors.swapped:
            self._exchanges.wait(set(vectors.swapped))
            vectors.end_swap()
        elif is_last and allows_shortcuts and vectors.can_rename(act):
            source = act.term[0]
            self._exchanges.rename(source, act.vector)
            vectors.rename(source, act.vector)
        else:
            self._exchanges.wait({act.vector, *act.reads}, act)
            vectors.combine(act, swaps=allows_shortcuts and vectors.can_swap(act, later))

    def _track_equal_vectors(self, act: Act) -> None:
        """Follow which vectors are the same on all workers, without looking at their values."""
        if act.kind == _turns.ACT_EXCHANGE:
            result_is_equal = bool(act.averages)
        elif act.kind == _turns.ACT_UPDATE:
            result_is_equal = self._equal.issuperset([act.vector, *act.reads])
        else:
            result_is_equal = self._equal.issuperset(act.reads)
        self._equal.discard(act.sent)  # It receives what this worker has sent.
        if not result_is_equal:
            self._equal.discard(act.vector)
        elif act.count == self._loop.facts.count:
            self._equal.add(act.vector)
        self.agrees = self.exact or PARAMETERS in self._equal

    # ---- models ----

    def is_alive(self) -> bool:
        return self._loop.is_alive(self._rank)

    def shared(self) -> list[Tensor] | None:
        return self._vectors.read(self._loop.facts.shared_vector) if self.has_shared_model else None

    def average(self) -> Tensor:
        flat = self._vectors.copy_to_host(PARAMETERS)
        if not self.exact:  # The mean of equal numbers can differ from them by rounding.
            with self._record.waiting(_record.IN_METHOD):
                self._exchanges.average(flat)
        return flat

    # ---- states ----

    def save(self) -> dict[str, Any]:
        return self._save(self._vectors.copy_to_host)

    def save_last(self) -> dict[str, Any]:
        self._has_saved_last = not self.asynchronous
        return self._save(self._vectors.park)

    def _save(self, own_on_host: Callable[[int], Tensor]) -> dict[str, Any]:
        if self.asynchronous:  # Such a run cannot resume.
            return {}
        self._settle()
        facts = self._loop.facts
        live = {}
        for vector in members(facts.saved_vectors & ~facts.scratch_vectors):
            starts_as_zeros = vector not in members(facts.model_vectors)
            is_still_zero = starts_as_zeros and not self._vectors.exists(vector)
            if vector in (MOMENTUM, SQUARES):
                live[vector] = self._vectors.copy_to_host(vector)
            elif vector >= OWN and not is_still_zero:
                live[vector] = own_on_host(vector)
        if self._holds_shared_model():
            live[PARAMETERS] = live[facts.shared_vector]  # torch.save() stores the two only once.
        else:
            live[PARAMETERS] = self._vectors.copy_to_host(PARAMETERS)
        fields = _builtin_state.save(self._loop, self._rank, live, self._equal)
        fields["withheld"] = {key: part.cpu() for key, part in self._vectors.withheld.items()}
        return fields

    def _holds_shared_model(self) -> bool:
        shared = self.shared()
        if not shared:
            return False
        pairs = zip(self.replica.values, shared)
        return all(torch.equal(value, part.to(value)) for value, part in pairs)

    def _settle(self) -> None:
        """End all exchanges but the early one, and make the checks that an exchange would make."""
        assert self._turn
        if self.prediction:
            self.prediction.suspend()
        self._apply_loaded_moments()
        self._exchanges.wait_for_all()
        if self._loop.facts.push_sum:  # Otherwise a script may swap other weights in to save them.
            self.weight_watch.compare()
        self.weight_watch.report()
        self._exchanges.check_finite(self._vectors.parts(PARAMETERS), "parameters", self._turn.step)
        self._context.readings.deliver(waits=True)

    def load(self, entry: dict[str, Any], as_copy: bool) -> None:
        has_predicted = specs.parse(entry.get("method", self._spec))[1].get("predict") == "local"
        if self.prediction and self._predicts_by_default and not has_predicted:
            self.close()  # A resumed run keeps its rule.
            self._open(predicts=False)
        state = _builtin_state.library_state(entry, self._loop.facts)
        if self.prediction:
            self.prediction.drop_pass()
        self._exchanges.wait_for_all()
        self._exchanges.drop_early()
        self._loop.load(self._rank, state.data_ptr(), len(state), as_copy)
        facts = self._loop.facts  # A state of an earlier release can change them.
        assert self._turn
        self._turn.step = _builtin_state.step_of(state)
        saved = _builtin_state.saved_vectors(entry, state, facts)
        self._loaded = {vector: flat for vector, flat in saved.items() if vector < OWN}
        own = {vector: flat for vector, flat in saved.items() if vector >= OWN}
        self._resume_vectors({vector: own[vector] for vector in self._lasting_vectors()})
        self._vectors.withheld = dict(entry.get("withheld", {}))
        if as_copy:
            self._equal = set(saved)
        elif "equal" in entry:
            self._equal = set(entry["equal"])
        else:
            # An older entry does not list them. A method with a shared model shares all its own.
            self._equal = set(own) if self.has_shared_model else set()
        self.weight_watch.forget()
        if facts.wire != self.wire:
            self._context.warn(
                f"the checkpoint is of an earlier release, so the run continues with "
                f"wire={facts.wire}, which loses small updates: start a new run to avoid that"
            )
        self._read_facts()

    def _resume_vectors(self, flats: dict[int, Tensor]) -> None:
        self._vectors.put_parked(flats)
        self._resumed_vectors = set(flats)
        if self._has_begun:
            self._vectors.fetch_parked()

    def inherit(self, entry: dict[str, Any]) -> bool:
        facts = self._loop.facts
        if not self.has_shared_model:
            return False
        lasting = self._lasting_vectors()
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
        self._equal.discard(PARAMETERS)
        self._read_facts()
        return True

    def hand_over(self) -> Handover | None:
        """New parameters would move the borders of fragments, and lack push-sum's weights."""
        assert self._turn
        facts = self._loop.facts
        if facts.push_sum or len(facts.fragment_start) > 1:
            return None
        self._settle()
        vectors = {}
        for vector in self._lasting_vectors():
            parts = self._vectors.split(self._vectors.park(vector))
            vectors[vector] = dict(zip(map(id, self.replica.trained), parts))
        self._vectors.free_all()
        return Handover(self._turn.step, self._last_rate, vectors, self._equal - {PARAMETERS})

    def take_over(self, handover: Handover) -> bool:
        assert self._turn
        with self._record.waiting(_record.IN_METHOD):
            while self._turn.step < handover.step or self._turn.kind != _turns.PASS:
                self._turn = self._loop.next(handover.rate)  # The library only counts these steps.
            models = members(self._loop.facts.model_vectors)
            for vector in self._lasting_vectors():
                known = handover.vectors.get(vector, {})
                for parameter, part in zip(self.replica.trained, self._vectors.parts(vector)):
                    if id(parameter) in known:
                        part.copy_(known[id(parameter)])
                    elif vector in models:
                        _host.broadcast(self.group, part)
        self._resumed_vectors = set(self._lasting_vectors())
        self._equal = handover.equal
        self._read_facts()
        return True

    def restore_model(self) -> None:
        self._vectors.put(self._loaded)

    def _apply_loaded_moments(self) -> None:
        """The script owns its weights, so the loaded model counts only through restore_model()."""
        self._loaded.pop(PARAMETERS, None)
        self._vectors.put(self._loaded)
        self._loaded = {}
