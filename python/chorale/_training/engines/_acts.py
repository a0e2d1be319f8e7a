"""Performs the acts that the library lists for a method of its catalogue. _builtin.py has more."""

from __future__ import annotations

from typing import Any

from ..._bindings import _turns
from ..._bindings._turns import GRADIENT, MOMENTUM, OWN, PARAMETERS, SQUARES, Act
from ..context import _record
from ..context._context import Context
from ..exchanging._peers import Peers
from ._exchanges import Exchanges
from ._prediction import Prediction
from ._vectors import Vectors, members
from ._weight_watch import WeightWatch

_SCRIPT_VECTORS = {PARAMETERS, MOMENTUM, SQUARES}  # The script's model and optimizer hold these.


def reads_gradient(acts: list[Act]) -> bool:
    """Return whether the acts read GRADIENT before they overwrite it."""
    for act in acts:
        if GRADIENT in act.reads:
            return True
        if act.vector == GRADIENT:
            return False
    return False


def lasting_vectors(facts: Any) -> list[int]:
    """Return those of the method's own vectors that a later step reads."""
    lasting = members(facts.saved_vectors & ~facts.scratch_vectors)
    return [vector for vector in lasting if vector >= OWN]


class Performer:
    """Owns the vectors and the exchanges of one loop."""

    def __init__(
        self,
        context: Context,
        loop: _turns.Loop,
        peers: Peers,
        vectors: Vectors,
        weight_watch: WeightWatch,
    ) -> None:
        self._record = context.record
        self._loop = loop
        self.vectors = vectors
        self.exchanges = Exchanges(context, loop, peers, vectors)
        self.weight_watch = weight_watch
        self.prediction: Prediction | None = None
        self.equal = set(members(loop.facts.saved_vectors))  # These are the same on all workers.
        self.update_is_local = False  # as in Engine
        self.is_finishing = False

    def perform(self, acts: list[Act], step: int) -> Any:
        """Perform the acts of one turn, and return the optimizer's result."""
        if self.is_finishing and acts:
            self._park_unused(acts)
        result = None
        is_deferred = False
        predicting = self.prediction.replaced_acts(acts) if self.prediction else range(0)
        for index, act in enumerate(acts):
            if index in predicting:
                self._predict(act)
                continue
            later = acts[index + 1 :]
            if self.vectors.needs_widening(act, later):
                with self._record.waiting(_record.IN_METHOD):
                    self.exchanges.wait({PARAMETERS})
                    self.vectors.widen_model()
            if act.kind == _turns.ACT_UPDATE:
                result = self._update(act, later)
            elif act.kind == _turns.ACT_EXCHANGE:
                with self._record.waiting(_record.IN_METHOD):
                    self.weight_watch.report()
                    self.exchanges.start(index, act, step)
                    is_deferred = self._defer_if_possible(act, later)
            elif not is_deferred:
                with self._record.waiting(_record.IN_METHOD):
                    self._combine(act, later)
            self._track_equal_vectors(act)
        with self._record.waiting(_record.IN_METHOD):
            self.exchanges.wait(_SCRIPT_VECTORS)  # The script's pass comes next.
            self.vectors.round_model()
        return result

    def _predict(self, act: Act) -> None:
        """The copies around the trial update are not needed."""
        if self.prediction and act.kind == _turns.ACT_UPDATE:
            with self._record.updating():
                self.prediction.predict()
            self.equal.discard(act.vector)

    def _park_unused(self, acts: list[Act]) -> None:
        """Make room for the final acts."""
        written = {vector for act in acts for vector in (act.vector, act.sent)}
        for vector in set(self.vectors.own) - written:
            self.vectors.park(vector)

    def _defer_if_possible(self, exchange: Act, later: list[Act]) -> bool:
        """Let the rest of a step wait for an exchange, if the next pass needs nothing of it."""
        elements = (exchange.offset, exchange.count)
        are_sums_of_its_elements = all(
            act.kind == _turns.ACT_COMBINE and (act.offset, act.count) == elements for act in later
        )
        if not later or not are_sums_of_its_elements:
            return False
        used = {vector for act in (exchange, *later) for vector in (act.vector, *act.reads)}
        if not used.issubset(lasting_vectors(self._loop.facts)):
            return False

        def combine_all() -> None:
            for act in later:
                self.vectors.combine(act, swaps=False)

        self.exchanges.after_last(used, combine_all)
        return True

    def _update(self, act: Act, later: list[Act]) -> Any:
        self.update_is_local = act.term[0] not in self.equal
        with self._record.waiting(_record.IN_METHOD):
            self.exchanges.wait({act.vector, *act.reads, *_SCRIPT_VECTORS})
            self.vectors.round_model()
            if act.term[0] == GRADIENT and reads_gradient(later):
                # The optimizer may change the gradient that it gets, so keep a flat copy.
                self.vectors.flat(GRADIENT)
        return self.vectors.update(act)

    def _combine(self, act: Act, later: list[Act]) -> None:
        """Compute a weighted sum. _vectors.py explains the two shortcuts, swapping and renaming."""
        vectors = self.vectors
        is_last = not later
        # Only with fixed partners does one list have all acts of a step, as the shortcuts need.
        allows_shortcuts = not self._loop.facts.asynchronous
        if is_last and vectors.swapped:
            self.exchanges.wait(set(vectors.swapped))
            vectors.end_swap()
        elif is_last and allows_shortcuts and vectors.can_rename(act):
            source = act.term[0]
            self.exchanges.rename(source, act.vector)
            vectors.rename(source, act.vector)
        else:
            self.exchanges.wait({act.vector, *act.reads}, act)
            vectors.combine(act, swaps=allows_shortcuts and vectors.can_swap(act, later))

    def _track_equal_vectors(self, act: Act) -> None:
        """Follow which vectors are the same on all workers, without looking at their values."""
        if act.kind == _turns.ACT_EXCHANGE:
            result_is_equal = bool(act.averages)
        elif act.kind == _turns.ACT_UPDATE:
            result_is_equal = self.equal.issuperset([act.vector, *act.reads])
        else:
            result_is_equal = self.equal.issuperset(act.reads)
        self.equal.discard(act.sent)  # It receives what this worker has sent.
        if not result_is_equal:
            self.equal.discard(act.vector)
        elif act.count == self._loop.facts.count:
            self.equal.add(act.vector)
