"""The interface by which a Training makes steps, and its plainest form.

_builtin.py, _plugin_engine.py and sites/_engine.py have the engines that exchange.
"""

from __future__ import annotations

from typing import Any, Callable, NamedTuple

from torch import Tensor

import chorale

from ..context._record import Route
from ..model._replica import Replica
from ._prediction import Prediction
from ._weight_watch import WeightWatch

MOVED_BY_MOMENTUM = (
    "frozen, but moved by the outer momentum of {method}: freeze layers only before they have "
    "learned, as in a new job from the saved model"
)


class Handover(NamedTuple):
    """A method's state, for an engine that has further parameters."""

    step: int
    rate: float  # of the last pass
    vectors: dict[Any, dict[int, Any]]  # each vector's parts, by the id() of their parameters
    equal: set[int]  # the vectors that are known to be the same on all workers


class Traits(NamedTuple):
    """Describes an engine's method."""

    name: str = "synchronous"  # the spec with all its options
    wire: str = "f32"  # the format of its exchanges
    # The simulator times the exchanges of this method of the catalogue. "none" has no exchanges,
    # and suits the engines whose exchanges are reported to the record one by one.
    clock: str = "none"
    allreduce: str = "ring"  # the algorithm of its means, even if it computes none
    exact: bool = True  # All workers end each step with the same model.
    replicated: bool = True  # Their updates are equal too.
    keeps_state: bool = False  # The method has state besides the model and the optimizer's.
    ends_from_own_state: bool = False  # finish() may compute the weights from the method's state.
    has_warmup: bool = False  # The method begins with synchronous steps.
    has_residuals: bool = False  # The wire format keeps errors for later exchanges.
    has_shared_model: bool = False  # shared() returns a model.
    asynchronous: bool = False  # Partners meet by time, so workers make different numbers of steps.
    meetings: str | None = None  # the meetings of a simulated asynchronous run


class Engine:
    """Only calls the optimizer, by the function `update`.

    That suffices for a single worker, and when DDP or FSDP has averaged the gradients. Such a
    plain engine has no `group`. Subclasses set the attributes below.
    """

    traits = Traits()
    agrees = True  # All workers have the same model at this moment.
    update_is_local = False  # The present update applies a gradient that is the worker's own.
    weight_watch: WeightWatch  # An engine needs one if it ever remembers_weights().
    over = False  # The final acts are complete.
    passes = 0  # the calls of step(), which only an asynchronous engine must count
    prediction: Prediction | None = None  # the weights of the passes, if they are not the model

    def __init__(
        self, replica: Replica, update: Callable[[], Any], group: chorale.Group | None = None
    ) -> None:
        self.replica = replica
        self._call_optimizer = update
        self.group = group
        self.is_plain = group is None
        self.routes: list[Route] = []  # those of its exchanges so far, and of the prepared ones

    def begin(self) -> None:
        """Allocate what the steps will need, and bring all workers to the same start.

        This is collective. It precedes the first step and finish(), and further calls do nothing.
        """

    def step(self, steps: int, skips: bool) -> Any:
        """Make the step after `steps` steps, and return the optimizer's result.

        If it `skips`, the gradients are gone. An engine that exchanges must call _end_pass() before
        it updates.
        """
        return None if skips else self._call_optimizer()

    def _end_pass(self, allows_sparse: bool) -> float:
        """Check and note what the script has done in its pass, and return the learning rate.

        This refuses parameters that no exchange could send. It also refreshes replica.rates, which
        the checkpoints store.
        """
        self.replica.check_step(allows_sparse)
        return self.replica.read_rates()

    def finish(self, steps: int) -> None:
        """Perform the acts that follow the last step."""

    def updates_first(self, steps: int) -> bool:
        """Return whether step(steps) begins with the plain update. Call this directly before it.

        The plain update applies the worker's own gradient to the weights of the pass. Only such an
        update may run the script's closure.
        """
        return True

    def remembers_weights(self) -> bool:
        """Return whether the method's state could undo or amplify a change by the script."""
        return False

    def shared(self) -> list[Tensor] | None:
        """Return the model that all workers hold without communication, or None.

        Its tensors are shaped like replica.values.
        """
        return None

    def compare_models(self, is_due: bool) -> None:
        """Update `agrees` after a step, if only a comparison can tell. This is collective.

        Unless the comparison `is_due`, the engine may keep its last finding.
        """

    def is_alive(self) -> bool:
        """Return False while an injected failure has removed this worker from the run."""
        return True

    def average(self) -> Tensor:
        """Return the models' flat mean in host memory. This is collective.

        A plain engine is never asked, because its worker's own model is the mean.
        """
        raise NotImplementedError

    def save(self) -> dict[str, Any]:
        """Return the engine's fields of a checkpoint's entry. This is not collective.

        A resume calls load() only if the fields include a tensor "vectors" that is not empty.
        """
        return {}

    def save_last(self) -> dict[str, Any]:
        """Like save(), but only finish() follows, so the result may share the engine's memory."""
        return self.save()

    def load(self, entry: dict[str, Any], as_copy: bool) -> None:
        """Restore what save() returned. With `as_copy`, another rank may have saved it.

        The model stays as it is until restore_model().
        """

    def inherit(self, entry: dict[str, Any]) -> bool:
        """Take the outer state from an entry of other settings, if possible. This is collective."""
        return False

    def hand_over(self) -> Handover | None:
        """Return None unless each element of the state belongs to a parameter. close() follows."""
        return None

    def take_over(self, handover: Handover) -> bool:
        """Go on from that state, and return whether that was possible. This is collective.

        The further parameters start as in a new run.
        """
        return False

    def restore_model(self) -> None:
        """Put the parameters of the loaded state into the model."""

    def close(self) -> None:
        """Wait for running exchanges, and free the library's resources."""
