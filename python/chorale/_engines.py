"""The ways to make one step: by the optimizer alone, or by a method of the catalogue. _plugin.py has a third."""
import contextlib
import math
import multiprocessing.util
from typing import Any, Callable, Dict, List, Optional

import torch
from torch import Tensor

import chorale

from . import Error, _collectives, _exit, _job, _record, _turns
from ._replica import Replica, flatten


class Engine:
    """Only calls the optimizer. That suffices for a single worker, and when DDP or FSDP has averaged the gradients."""

    name, wire = "synchronous", "f32"
    clock = "none"  # the method whose exchanges the simulator must time
    exact = True  # All workers end each step with the same model.
    replicated = True  # Their updates are equal too.
    keeps_state = asynchronous = over = False
    agrees = False  # The last step has left the same model on all workers.
    meetings: Optional[str] = None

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

    def load(self, entry: Dict[str, Any], copy: bool) -> None:
        """Restore what save() returned, on another rank if `copy` is set. The model stays until show()."""

    def show(self) -> None:
        """Put the engine's parameters into the model."""

    def close(self) -> None:
        pass


def _close(loop: _turns.Loop, group: chorale.Group) -> None:
    cause = multiprocessing.util.is_exiting() and _exit.closer()._cause()
    if cause:  # Closing waits for running exchanges, so the other workers need the cause first.
        group.abort(cause)
    loop.close()


def describe(replica: Replica, group: chorale.Group, spec: str) -> Any:
    """Check a method of the catalogue without communication, and return its facts."""
    with _turns.Loop(group, replica.sizes, method=spec, wire=_job.chosen_wire()) as loop:
        facts = loop.facts
    if facts.needs_sgd and not isinstance(replica.optimizer, torch.optim.SGD):
        raise Error(f"{facts.method}: {type(replica.optimizer).__name__} has no SGD momentum: use torch.optim.SGD")
    if facts.asynchronous and not _job.settings.clock and not _job.stored_meetings():
        raise Error(f"{facts.method}: its partners meet by time: simulate it, "
                    "and repeat the stored meetings with chorale.launch --meetings=FILE or CHORALE_MEETINGS")
    return facts


class Catalogue(Engine):
    """Performs the library's turns. Between steps it rests at a PASS, so an exchange can overlap the script's pass."""

    def __init__(self, replica: Replica, group: chorale.Group, spec: str, length: Optional[int],
                 step_ended: Callable[[int], None]) -> None:
        """An asynchronous run needs the `length` of the script's loop, and calls step_ended() after each of its steps."""
        super().__init__(replica, group)
        self._rank, self._length, self._step_ended, self._passes = group.rank, length, step_ended, 0
        options: Dict[str, Any] = dict(method=spec, wire=_job.chosen_wire(), seed=_job.settings.seed)
        self.asynchronous = bool(describe(replica, group, spec).asynchronous)
        if self.asynchronous and _job.settings.clock:
            with _turns.Loop(None, replica.sizes, workers=group.size, steps=length, **_job.settings.clock, **options) as run:
                self.meetings = run.facts.meetings
        start = flatten(replica.values, torch.float32)
        self.loop = _turns.Loop(group, replica.sizes, start=start.data_ptr(), steps=length if self.asynchronous else 0,
                                meetings=self.meetings or _job.stored_meetings(), **options)
        self._closing = multiprocessing.util.Finalize(self, _close, (self.loop, group), exitpriority=101)
        self._turn: Optional[_turns.Turn] = None
        self._warned = False
        self._stable_rate = 0.0 if _job.place()[0] == 0 and isinstance(replica.optimizer, torch.optim.SGD) else math.inf
        self._read_facts()

    def _read_facts(self) -> None:
        facts = self.loop.facts
        self.name = self.clock = facts.method
        self.wire, self.exact, self.replicated = facts.wire, bool(facts.exact), bool(facts.replicated)
        self.keeps_state = bool(facts.keeps_vectors)

    def _wrong_length(self) -> Error:
        length = f"{self._length} steps" if self._length else "the steps of the stored meetings"
        return Error(f"{self.name}: the loop of worker {self._rank} does not have {length}: "
                     "pass its exact length as --steps or Method(steps=), and do not stop early")

    def _take_changes(self) -> None:
        """The script owns its weights, so they replace the library's."""
        if not self.over and self.replica.differs(self.loop.parameters(self._rank)):
            changed = flatten(self.replica.values, torch.float32)
            self.loop.assign(changed.data_ptr())
            if self._passes > 1 and self.keeps_state and not self.replicated and not self._warned:
                self._warned = True
                _job.warn(f"the script changes its weights between steps: {self.name} counts that as progress of the "
                          "training: its momentum or corrections can carry a large change further")

    def _check_stability(self) -> None:
        """Warn once. A warm-up is tested again whenever the rate has grown by a fifth."""
        group = max(self.replica.optimizer.param_groups, key=lambda group: float(group.get("lr") or 0))
        rate = float(group.get("lr") or 0) * (1 - group.get("dampening", 0))
        if rate > 1.2 * self._stable_rate:
            self._stable_rate = math.inf
            with contextlib.suppress(chorale.Error):  # A failed test must not end the training.
                if warning := self.loop.instability(rate, float(group.get("momentum", 0)), group.get("nesterov", False)):
                    _job.warn(warning)
                else:
                    self._stable_rate = rate

    def _run(self, rate: float = 0) -> None:
        """Perform turns until the next pass or the end."""
        while True:
            with _record.current.waiting(_record.IN_METHOD):
                self._turn = turn = self.loop.next(rate)
            if turn.kind == _turns.UPDATE:
                self.replica.update(self.loop, turn)
            elif turn.kind == _turns.JOIN:
                self._join(turn)
            elif turn.kind == _turns.STEP_END and self.asynchronous:
                self._step_ended(turn.step + 1)
            elif turn.kind != _turns.STEP_END:
                self.over = turn.kind == _turns.OVER
                _collectives.refused_by = self.name if self.asynchronous and not self.over else None
                return

    def _join(self, turn: _turns.Turn) -> None:
        assert self.group
        state = bytearray(self.replica.export() if turn.donor == self._rank else b"")
        length = _job.gather(self.group, len(state))[0][turn.donor]
        state = self.group.broadcast(state or bytearray(length), turn.donor)
        if turn.rank == self._rank:
            self.replica.adopt(bytes(state))

    def step(self, steps: int, skips: bool) -> None:
        self._passes += 1
        if self.asynchronous and self._length and self._passes > self._length:
            raise self._wrong_length()
        if self.over or (skips and self.replicated):
            return
        if self._turn is None:
            if self.asynchronous:
                _collectives.watch()
            self._run()
        assert self._turn is not None
        self._take_changes()
        if self._stable_rate < math.inf:
            with _record.current.waiting():
                self._check_stability()
        self._run(self.replica.end_pass(self.loop, self._turn))
        self.show()

    def finish(self, steps: int) -> None:
        if self.over:
            return
        if self.asynchronous:
            raise self._wrong_length()
        self._take_changes()
        self.loop.finish()
        self._run()
        self.show()

    def updates_first(self, steps: int) -> bool:
        return False  # The turns do not show the acts in advance.

    def is_alive(self) -> bool:
        return bool(self.loop.parameters(self._rank))

    def average(self) -> Tensor:
        flat = torch.empty(self.loop.facts.count, dtype=torch.float32, device="cpu")
        self.loop.average(flat.data_ptr())
        return flat

    def save(self) -> Dict[str, Any]:
        if self.asynchronous:
            return {}
        self._take_changes()
        vectors = torch.zeros(self.loop.facts.state_bytes, dtype=torch.uint8, device="cpu")
        self.loop.save(self._rank, vectors.data_ptr())
        return {"vectors": vectors}

    def load(self, entry: Dict[str, Any], copy: bool) -> None:
        vectors = entry["vectors"].cpu().contiguous()
        if "python" in entry:
            raise Error(f"load: the state is of {entry['method']}: resume with the same method")
        self.loop.load(self._rank, vectors.data_ptr(), len(vectors), copy)
        self._read_facts()

    def show(self) -> None:
        if self.is_alive():
            self.replica.load(self.loop.parameters(self._rank))

    def close(self) -> None:
        self._closing()
