"""The ways to make one step: by the optimizer alone, or by a method of the catalogue. _plugin.py has a third."""

import contextlib
import math
import mmap
from typing import Any, Callable, Dict, List, Optional, Set

import torch
from torch import Tensor

import chorale

from .. import Error
from .._bindings import _turns
from .._bindings._turns import GRADIENT, PARAMETERS, Act
from ..results import _record
from . import _collectives, _job
from ._carrier import Backend
from ._exchanges import Exchanges
from ._replica import Replica, assign, checksum, flatten
from ._vectors import Vectors, members

_SAMPLE = 64  # elements of each tensor


class Engine:
    """Only calls the optimizer. That suffices for a single worker, and when DDP or FSDP has averaged the gradients."""

    name, wire = "synchronous", "f32"
    clock = "none"  # the method whose exchanges the simulator must time
    exact = True  # All workers end each step with the same model.
    replicated = True  # Their updates are equal too.
    keeps_state = asynchronous = over = False
    agrees = True  # All workers have the same model now.
    meetings: Optional[str] = None
    backend: Optional[Backend] = None  # Without one, the library carries all exchanges.

    def __init__(self, replica: Replica, group: Optional[chorale.Group] = None) -> None:
        self.replica, self.group, self.is_plain = replica, group, group is None

    def step(self, steps: int, skips: bool) -> Any:
        """Make the step after `steps` steps. If it `skips`, the gradients are gone."""
        return None if skips else self.replica.step()

    def finish(self, steps: int) -> None:
        """Perform the acts that follow the last step."""

    def updates_first(self, steps: int) -> bool:
        """Return whether step(steps) begins with the plain update, by the worker's own gradient at the pass's weights.

        Such an update may run the script's closure. Call this directly before step().
        """
        return True

    def shared(self) -> Optional[List[Tensor]]:
        """Return the model that all workers hold without communication, shaped like replica.values, or None."""
        return None

    def is_alive(self) -> bool:
        return True

    def average(self) -> Tensor:
        """Return the flat mean of the workers' models. This is collective, unless the engine is plain."""
        return flatten(self.replica.values, torch.float32)

    def save(self) -> Dict[str, Any]:
        return {}

    def save_last(self) -> Dict[str, Any]:
        """Like save(), but only finish() follows, so the result may share the engine's memory."""
        return self.save()

    def load(self, entry: Dict[str, Any], copy: bool) -> None:
        """Restore what save() returned, on another rank if `copy` is set. The model stays until show()."""

    def show(self) -> None:
        """Put the engine's parameters into the model."""

    def close(self) -> None:
        pass


class _Watch:
    """Notices that the script changes its weights between steps, without reading the device until report().

    Push-sum would undo any change, so it compares all elements. The warning is about large changes, which a sample shows.
    """

    def __init__(self, replica: Replica, facts: Any) -> None:
        self._replica, self._facts = replica, facts
        self._watches = facts.push_sum or (facts.keeps_vectors and not facts.replicated)
        self._left: Optional[Tensor] = None
        self._changed: Optional[Tensor] = None
        self._addresses: List[int] = []
        self._views: List[Tensor] = []
        self._alike = False

    def _sample(self) -> Tensor:
        values, device = self._replica.values, self._replica.device
        if self._facts.push_sum:
            return flatten(values, torch.float32, device).view(torch.int32)
        if self._addresses != (
            addresses := [value.data_ptr() for value in values]
        ):  # New views would slow each step.
            self._addresses, self._views = (
                addresses,
                [
                    each.detach().as_strided(
                        (min(_SAMPLE, each.numel()),), (max(1, each.numel() // _SAMPLE),)
                    )
                    for each in values
                ],
            )
            self._alike = all(
                (each.device, each.dtype) == (device, values[0].dtype) for each in values
            )
        sample = (
            torch.cat(self._views).float()
            if self._alike
            else flatten(self._views, torch.float32, device)
        )
        return sample.view(torch.int32)

    def remember(self) -> None:
        self._left = self._sample() if self._watches else None

    def forget(self) -> None:
        self._left = None

    def compare(self) -> None:
        if self._left is not None:
            changed = (self._sample() != self._left).any()
            self._changed = changed if self._changed is None else self._changed | changed

    def report(self) -> None:
        changed, self._changed = self._changed, None
        if changed is None or not changed:
            return
        name = self._facts.method
        if self._facts.push_sum:
            raise Error(
                f"{name}: push-sum would undo a change of the weights between steps: use gossip",
                "refused",
            )
        self._watches, self._left = False, None
        _job.warn(
            f"the script changes its weights between steps: {name} counts that as progress of the "
            "training: its momentum or corrections can carry a large change further"
        )


def _reads_gradient(acts: List[Act]) -> bool:
    """Return whether the acts read GRADIENT before they overwrite it."""
    return next(
        (GRADIENT in act.reads for act in acts if GRADIENT in (act.vector, *act.reads)), False
    )


def _blank(size: int) -> Tensor:
    """Return zero bytes, which take no memory until they are written."""
    return torch.frombuffer(mmap.mmap(-1, size, mmap.MAP_PRIVATE), dtype=torch.uint8)


def describe(replica: Replica, group: chorale.Group, spec: str) -> Any:
    """Check a method of the catalogue without communication, and return its facts."""
    with _turns.Loop(group, replica.sizes, method=spec, wire=_job.chosen_wire()) as loop:
        facts = loop.facts
    if facts.needs_sgd and not isinstance(replica.optimizer, torch.optim.SGD):
        raise Error(
            f"{facts.method}: {type(replica.optimizer).__name__} has no SGD momentum: use torch.optim.SGD"
        )
    if facts.asynchronous and not _job.settings.clock and not _job.stored_meetings():
        raise Error(
            f"{facts.method}: its partners meet by time: simulate it, "
            "and repeat the stored meetings with chorale.launch --meetings=FILE or CHORALE_MEETINGS"
        )
    return facts


class Catalogue(Engine):
    """Performs the acts that the library lists. Between steps it rests at a PASS, so an exchange can overlap the pass.

    A step without an exchange only calls the optimizer. It must not make the host wait for the device, so the checks of
    values are read at exchanges.
    """

    def __init__(
        self,
        replica: Replica,
        group: chorale.Group,
        spec: str,
        length: Optional[int],
        step_ended: Callable[[int], None],
        backend: Optional[Backend] = None,
    ) -> None:
        """An asynchronous run needs the `length` of the script's loop, and calls step_ended() after each of its steps."""
        super().__init__(replica, group)
        self._rank, self._length, self._step_ended, self._passes = group.rank, length, step_ended, 0
        options: Dict[str, Any] = dict(
            method=spec, wire=_job.chosen_wire(), seed=_job.settings.seed
        )
        self.asynchronous = bool(describe(replica, group, spec).asynchronous)
        if self.asynchronous and _job.settings.clock:
            with _turns.Loop(
                None,
                replica.sizes,
                workers=group.size,
                steps=length,
                **_job.settings.clock,
                **options,
            ) as run:
                self.meetings = run.facts.meetings
        self.loop = _turns.Loop(
            group,
            replica.sizes,
            lists_acts=True,
            steps=length if self.asynchronous else 0,
            meetings=self.meetings or _job.stored_meetings(),
            **options,
        )
        self.backend = None if self.asynchronous else backend
        self._vectors = Vectors(replica, self.loop.facts)
        self._exchanges = Exchanges(self.loop, group, self.backend, self._vectors)
        self._turn: Optional[_turns.Turn] = None
        self._loaded: Dict[
            int, Tensor
        ] = {}  # the vectors of a state that belong to the model and the optimizer
        self._kept: Set[int] = set()  # The last state shares the memory of these vectors.
        self._equal = set(
            members(self.loop.facts.saved_vectors)
        )  # These vectors are the same on all workers.
        self._stable_rate = (
            0.0
            if _job.place()[0] == 0 and isinstance(replica.optimizer, torch.optim.SGD)
            else math.inf
        )
        self._read_facts()
        self._watch = _Watch(replica, self.loop.facts)
        with _record.current.waiting(_record.IN_METHOD):
            for vector in set(members(self.loop.facts.model_vectors)) - {PARAMETERS}:
                self._exchanges.broadcast(vector)
        if not self.asynchronous:
            self._turn = self.loop.next()

    def _read_facts(self) -> None:
        facts = self.loop.facts
        self.name = self.clock = facts.method
        self.wire, self.exact, self.replicated = (
            facts.wire,
            bool(facts.exact),
            bool(facts.replicated),
        )
        self.keeps_state = bool(facts.keeps_vectors)
        self.agrees = self.exact or PARAMETERS in self._equal

    def _wrong_length(self) -> Error:
        length = f"{self._length} steps" if self._length else "the steps of the stored meetings"
        return Error(
            f"{self.name}: the loop of worker {self._rank} does not have {length}: "
            "pass its exact length as --steps or Method(steps=), and do not stop early"
        )

    def _check_stability(self) -> None:
        """Warn once. A warm-up is tested again whenever the rate has grown by a fifth."""
        group = max(
            self.replica.optimizer.param_groups, key=lambda group: float(group.get("lr") or 0)
        )
        rate = float(group.get("lr") or 0) * (1 - group.get("dampening", 0))
        if rate > 1.2 * self._stable_rate:
            self._stable_rate = math.inf
            with contextlib.suppress(chorale.Error):  # A failed test must not end the training.
                if warning := self.loop.instability(
                    rate, float(group.get("momentum", 0)), group.get("nesterov", False)
                ):
                    _job.warn(warning)
                else:
                    self._stable_rate = rate

    # ---- acts ----

    def _perform(self, acts: List[Act], step: int) -> Any:
        """Return the optimizer's result."""
        vectors, exchanges, result = self._vectors, self._exchanges, None
        for vector in self._kept & {written for act in acts for written in (act.vector, act.sent)}:
            vectors.own[vector] = vectors.own[vector].clone()
        for index, act in enumerate(acts):
            with _record.current.waiting(_record.IN_METHOD):
                if act.kind == _turns.ACT_EXCHANGE:
                    self._watch.report()
                    exchanges.start(index, act, step)
                elif act is acts[-1] and vectors.parked:
                    exchanges.wait(set(vectors.parked))
                    vectors.unpark()
                elif act is acts[-1] and not self.asynchronous and exchanges.renames(act):
                    vectors.own[act.vector] = vectors.own.pop(act.term[0])
                elif act.kind == _turns.ACT_COMBINE:
                    exchanges.wait({act.vector, *act.reads}, act)
                    vectors.combine(
                        act,
                        parks=not self.asynchronous and vectors.can_park(act, acts[index + 1 :]),
                    )
                else:
                    exchanges.wait(
                        {act.vector, *act.reads, PARAMETERS, _turns.MOMENTUM, _turns.SQUARES}
                    )
                    if act.term[0] == GRADIENT and _reads_gradient(acts[index + 1 :]):
                        vectors.flat(GRADIENT)  # The optimizer may change the one that it gets.
            if act.kind == _turns.ACT_UPDATE:
                result = vectors.update(act)
            self._follow_equality(act)
        with _record.current.waiting(_record.IN_METHOD):  # The script's pass comes next.
            exchanges.wait({PARAMETERS, _turns.MOMENTUM, _turns.SQUARES})
        return result

    def _follow_equality(self, act: Act) -> None:
        inputs = {*act.reads, act.vector} if act.kind == _turns.ACT_UPDATE else set(act.reads)
        equal = act.averages if act.kind == _turns.ACT_EXCHANGE else inputs <= self._equal
        self._equal -= {act.sent} if equal else {act.sent, act.vector}
        if equal and act.count == self.loop.facts.count:
            self._equal.add(act.vector)
        self.agrees = self.exact or PARAMETERS in self._equal

    def _run(self, rate: float = 0) -> Any:
        """Perform turns until the next pass or the end, and return the optimizer's result."""
        result = None
        while True:
            with _record.current.waiting(_record.IN_METHOD):
                self._turn = turn = self.loop.next(rate)
                acts = self.loop.acts()
            if turn.kind == _turns.ACTS:
                result = self._perform(acts, turn.step)
            elif turn.kind == _turns.JOIN:
                self._join(turn)
            elif turn.kind == _turns.STEP_END and self.asynchronous:
                self._step_ended(turn.step + 1)
            elif turn.kind != _turns.STEP_END:
                break
        self.over = turn.kind == _turns.OVER
        _collectives.refused_by = self.name if self.asynchronous and not self.over else None
        self._vectors.drop_scratch()
        self._equal.discard(GRADIENT)
        with _record.current.waiting(_record.IN_METHOD):
            if acts and acts[0].early:
                self._exchanges.start_early(acts[0], turn.step)
        return result

    def _join(self, turn: _turns.Turn) -> None:
        assert self.group
        state = bytearray()
        if turn.donor == self._rank:
            copied = {PARAMETERS, GRADIENT, *self._vectors.own}
            state += self.replica.export(
                {vector: flatten(self._vectors.parts(vector), torch.float32) for vector in copied}
            )
        length = _job.gather(self.group, len(state))[0][turn.donor]
        state = self.group.broadcast(state or bytearray(length), turn.donor)
        if turn.rank == self._rank:
            self._vectors.own.clear()
            self._put(self.replica.adopt(bytes(state)))

    def _put(self, flats: Dict[int, Tensor]) -> None:
        for vector, flat in flats.items():
            assign(self._vectors.parts(vector), self._vectors.split(flat))

    def _resume(self) -> None:
        """The script owns its weights, so a loaded model counts only if show() was called."""
        self._loaded.pop(PARAMETERS, None)
        self._put(self._loaded)
        self._loaded = {}

    def updates_first(self, steps: int) -> bool:
        acts = self.loop.acts()
        for index, act in enumerate(acts):
            if act.kind == _turns.ACT_UPDATE:
                return (act.vector, act.term[0]) == (PARAMETERS, GRADIENT) and not _reads_gradient(
                    acts[index + 1 :]
                )
            if GRADIENT in act.reads or not {act.vector, act.sent}.isdisjoint(
                {PARAMETERS, GRADIENT}
            ):
                break
        return False

    def step(self, steps: int, skips: bool) -> Any:
        self._passes += 1
        if self.asynchronous and self._length and self._passes > self._length:
            raise self._wrong_length()
        if self.over or (skips and self.replicated):
            return None
        if self._turn is None:
            _collectives.watch()
            self._run()
        self.replica.check_step()
        self._resume()
        self._watch.compare()
        if self._stable_rate < math.inf:
            with _record.current.waiting():
                self._check_stability()
        rate = self.replica.read_rates()
        if self.loop.facts.needs_sgd and any(
            each != self.replica.rates[0] for each in self.replica.rates
        ):
            raise Error(
                f"{self.name}: the parameter groups have different learning rates: use one rate"
            )
        result = self._run(rate)
        self._watch.remember()
        return result

    def finish(self, steps: int) -> None:
        if self.over:
            return
        if self.asynchronous:
            raise self._wrong_length()
        self._settle()
        self._exchanges.drop_early()
        self.loop.finish()
        with self.replica.rates_of_last_pass():
            self._run()
        self._exchanges.wait_for_all()
        self._watch.forget()

    def is_alive(self) -> bool:
        return self.loop.is_alive(self._rank)

    def shared(self) -> Optional[List[Tensor]]:
        vector = self.loop.facts.shared_vector
        return self._vectors.parts(vector) if vector >= 0 else None

    def average(self) -> Tensor:
        flat = flatten(
            self.replica.values, torch.float32, self.replica.device if self.backend else "cpu"
        )
        with _record.current.waiting(_record.IN_METHOD):
            if self.backend and not self.exact:
                self.backend.mean(flat)()
            elif not self.backend:
                self.loop.average(flat.data_ptr())
        return flat

    # ---- states ----

    def _settle(self) -> None:
        """End all exchanges but the early one, and make the checks that an exchange would make."""
        assert self._turn
        self._resume()
        self._exchanges.wait_for_all()
        self._watch.compare()
        self._watch.report()
        self._exchanges.check_finite(self._vectors.parts(PARAMETERS), "parameters", self._turn.step)

    def _gap(self) -> slice:
        """Return the place of the vectors in the library's state."""
        facts = self.loop.facts
        return slice(
            _turns.STATE_VECTORS,
            _turns.STATE_VECTORS + 4 * facts.count * len(members(facts.saved_vectors)),
        )

    def _copy_of(self, vector: int) -> Tensor:
        flat = torch.empty(self.loop.facts.count, dtype=torch.float32, device="cpu")
        assign(self._vectors.split(flat), self._vectors.parts(vector))
        return flat

    def save_last(self) -> Dict[str, Any]:
        return self.save(last=True)

    def save(self, last: bool = False) -> Dict[str, Any]:
        """The library's state is saved with zeros as its vectors, which are cut out. "live" has those that a resume needs."""
        if self.asynchronous:
            return {}
        self._settle()
        facts, own, gap = self.loop.facts, self._vectors.own, self._gap()
        state = _blank(facts.state_bytes)
        self.loop.save(self._rank, state.data_ptr())
        saved = set(members(facts.saved_vectors & ~facts.scratch_vectors))
        self._kept = saved & set(own) if last else set()
        live = {
            vector: own[vector] if vector in self._kept else self._copy_of(vector)
            for vector in sorted(saved - {PARAMETERS})
            if vector < _turns.OWN or vector in own
        }  # The others are zero.
        shared = self.shared()
        is_shared = shared and all(
            torch.equal(value, part.to(value)) for value, part in zip(self.replica.values, shared)
        )
        live[PARAMETERS] = live[facts.shared_vector] if is_shared else self._copy_of(PARAMETERS)
        return {
            "vectors": torch.cat([state[: gap.start], state[gap.stop :]]),
            "live": live,
            "equal": sorted(self._equal),
            "live_sum": checksum(*(live[vector] for vector in sorted(live))),
        }

    def load(self, entry: Dict[str, Any], copy: bool) -> None:
        state, gap, live = entry["vectors"].cpu().contiguous(), self._gap(), entry.get("live", {})
        if "python" in entry:
            raise Error(f"load: the state is of {entry['method']}: resume with the same method")
        if live:
            if (
                len(state) < gap.start
                or checksum(*(live[vector] for vector in sorted(live))) != entry["live_sum"]
            ):
                raise Error("load: the state is truncated or damaged: use another checkpoint")
            cut, state = state, _blank(len(state) + gap.stop - gap.start)
            state[: gap.start], state[gap.stop :] = cut[: gap.start], cut[gap.start :]
        self._exchanges.wait_for_all()
        self._exchanges.drop_early()
        self.loop.load(self._rank, state.data_ptr(), len(state), copy)
        facts = self.loop.facts
        stored = {
            **dict(
                zip(members(facts.saved_vectors), state[gap].view(torch.float32).split(facts.count))
            ),
            **live,
        }
        self._loaded = {
            vector: stored.pop(vector) for vector in list(stored) if vector < _turns.OWN
        }
        self._put(
            {
                vector: flat
                for vector, flat in stored.items()
                if not facts.scratch_vectors >> vector & 1
            }
        )
        self._equal = (
            {*self._loaded, *stored}
            if copy
            else set(entry.get("equal", stored if self.shared() else ()))
        )
        self._watch.forget()
        self._read_facts()

    def show(self) -> None:
        self._put(self._loaded)

    def close(self) -> None:
        with contextlib.suppress(RuntimeError):  # The results are not needed.
            self._exchanges.drop_early()
            self._exchanges.wait_for_all()
        self._exchanges.close()
