"""Calls the script's optimizer for a method, and checks that the optimizer suits the method.

Closures. If a step begins with the plain update, the optimizer gets the script's closure, and may
call it as often as it likes. Any other step needs the gradient first. The closure then runs before
the step, and the optimizer gets a closure that only returns the stored loss. If a closure
has a collective, the workers make sure that all of them call it again before any does.

Collectives. An optimizer that communicates between the replicas gets a warning. It is refused if it
gives all replicas the same weights, as one does that shares the work of an update among them.
"""

from __future__ import annotations

import array
import weakref
from typing import Any, Callable, Protocol

import torch
from torch import Tensor

import chorale

from ... import Error
from ..checks._copies import Copies
from ..checks._rules import Rules
from ..checks._trial import forgets_changes
from ..context import _host
from ..context._collectives import ListedCall
from ..context._context import Context
from ..context._ranks import Ranks
from ..context._record import IN_METHOD
from ..engines._engines import Engine
from ..model._replica import Replica, checksum
from ..model._tensors import sample

Closure = Callable[[], Any]

_PROBED_UPDATES = 4  # One update is too few, because a warm-up may begin at the rate 0.
# An optimizer is refused if more than this share of the elements gets a common update. A few small
# tensors can be equal by chance, because Adam's first update is a sign.
_REFUSED_SHARE = 0.1
# These methods of ProcessGroup serve for norms and similar sums. Any other might spread one
# replica's weights, so an optimizer that calls it is probed for a common update.
_UNSUSPECTED_CALLS = ("allreduce", "allreduce_coalesced")


class _Training(Protocol):
    """The part of a Training that an Update uses."""

    replica: Replica
    rules: Rules
    steps: int

    @property
    def ranks(self) -> Ranks: ...

    @property
    def group(self) -> chorale.Group: ...

    def open(self) -> Engine: ...

    def plain_update(self) -> Any: ...


class Update:
    """An engine calls this object for each update. prepare() and end_step() surround each step."""

    def __init__(self, context: Context, training: _Training) -> None:
        self._context = context
        self._record = context.record
        self._training = training
        self._replica = training.replica
        self.copies = Copies(context, training.replica)
        self._call: Callable[[], Any] | None = None  # the script's call in the current step
        self._loss: Any = None  # the closure's first result in that step
        self._updates = 0  # those of the latest new optimizer
        self._optimizers: weakref.WeakSet[Any] = weakref.WeakSet()  # all that have made a step
        self._has_replayed = False
        self._passes = 0  # the closure's calls in the current step
        self._collective_in_pass: str | None = None  # one among all replicas, in those calls
        self.passes_inside = False  # The current step's gradient is still to be computed.

    def prepare(
        self, call: Callable[..., Any] | None, closure: Closure | None, passes_inside: bool
    ) -> None:
        """Store the script's `call` of the optimizer, which accepts a closure if there is one.

        Unless the optimizer `passes_inside` its update, the closure makes its pass here.
        """
        self._examine_if_new(self._replica.optimizer)
        self._call = call
        self._loss = None
        self._passes = 0
        self._collective_in_pass = None
        self.passes_inside = passes_inside
        if call is None or closure is None:
            return

        def clipped_pass() -> Any:
            self._agree_on_pass(wants_another=True)
            loss = self._make_pass(closure)
            self._replica.clip_gradients()
            return loss

        if passes_inside:
            self._call = lambda: call(clipped_pass)
        else:
            self._make_pass(closure)
            self._call = lambda: call(self._replaying_closure())

    def _examine_if_new(self, optimizer: Any) -> None:
        """Under a launcher, the script may replace its optimizer by one that needs other care."""
        if optimizer not in self._optimizers:
            self._optimizers.add(optimizer)
            self._updates = 0
            self.copies.begin_with_new_optimizer()

    def __call__(self) -> Any:
        """Make one update, and return the optimizer's result."""
        with self._record.updating():
            self._replica.clip_gradients()
            return self._call_optimizer()

    def _call_optimizer(self) -> Any:
        # Method.step() without a closure stores no call, and neither do the final acts.
        call = self._call or self._training.plain_update
        engine = self._training.open()
        if engine.traits.replicated:  # The optimizer gets the mean gradient, as under DDP.
            return call()
        self._updates += 1
        collectives = self._context.collectives
        undoing = self._training.rules.undoing
        with self.copies.followed(self._updates) as before, collectives.listed() as calls:
            if self._updates == 1 and self.copies.may_exist():
                undoing.start()
            with undoing.watched(self._training.steps + 1):
                result = call()
        self._training.rules.after_update(engine, self._training.steps + 1)
        if self.passes_inside:
            self._agree_on_pass(wants_another=False)
        if self._passes > 1:
            undoing.stop()
        while self.copies.lagging_names:
            # A trial must not communicate, and would not move any masters.
            can_try = not calls and not self.copies.has_masters()
            with self._record.waiting():
                forgets = can_try and forgets_changes(self._replica.optimizer)
            undoing.note_copy(self.copies.lagging_names.pop(0), forgets)
        if calls:
            self._check_collectives(calls, before)
        return result

    def end_step(self, result: Any) -> Any:
        """Return the result of the script's step(): the optimizer's, or else the closure's loss."""
        engine = self._training.open()
        loss = self._loss
        self._call = None
        self._loss = None
        self.passes_inside = False
        # Asynchronous workers cannot call together, and replicated ones examine no copies.
        shares_findings = not engine.traits.asynchronous and not engine.traits.replicated
        with self._record.waiting():
            self.copies.end_step(engine.group if shares_findings else None)
        return loss if result is None else result

    @property
    def _optimizer_name(self) -> str:
        return type(self._replica.optimizer).__name__

    # ---- closures ----

    def _make_pass(self, closure: Closure) -> Any:
        earlier_losses = len(self._record.losses)
        # The closure's collectives are the script's, and not the optimizer's.
        with torch.enable_grad(), self._context.collectives.listed() as calls:
            loss = closure()
        self._passes += 1
        replicas = set(self._training.ranks)
        for call in calls:
            if len(replicas) > 1 and replicas.issubset(call.ranks):
                self._collective_in_pass = call.name
        if self._loss is None:
            self._loss = loss
        else:  # The trial points of a line search are not the step's loss.
            del self._record.losses[earlier_losses:]
        return loss

    def _agree_on_pass(self, wants_another: bool) -> None:
        """Raise Error instead of waiting in a collective that another worker will not call."""
        engine = self._training.open()
        if self._collective_in_pass is None or engine.traits.replicated:
            return
        with self._record.waiting(IN_METHOD):
            own = array.array("q", [wants_another])
            call = self._training.group.allreduce(own, op="min", wait=False)
            if not wants_another or call.result()[0]:
                return
        raise Error(
            f"step {self._training.steps + 1}: the closure calls {self._collective_in_pass}, but "
            f"under {engine.traits.name} the workers' gradients differ, "
            f"so {self._optimizer_name} calls it unequally often: "
            "let the closure return the worker's own loss"
        )

    def _replaying_closure(self) -> Closure:
        """Return a closure for the stored loss. That is right for one call at these weights."""
        loss = self._loss
        was_called = False
        # A checksum reads the whole model, so only the first update gets one.
        weights = None if self._has_replayed else checksum(*self._replica.values)
        self._has_replayed = True

        def weights_have_changed() -> bool:
            return weights is not None and weights != checksum(*self._replica.values)

        def closure() -> Any:
            nonlocal was_called
            if was_called or weights_have_changed():
                raise Error(
                    f"{self._training.open().traits.name}: {self._optimizer_name} calls "
                    "its closure at other weights, "
                    "but this method needs the gradient before the update: "
                    "use local, diloco or gossip, or DDP with synchronous"
                )
            was_called = True
            return loss

        return closure

    # ---- collectives ----

    def _check_collectives(self, calls: list[ListedCall], before: list[Tensor]) -> None:
        """Judge an update's calls.

        `before` is a sample of the earlier weights. It is empty for an optimizer of torch.optim,
        and after the updates that Copies examines, which must be at least _PROBED_UPDATES.
        """
        replicas = set(self._training.ranks)
        between_replicas = [call for call in calls if len(replicas.intersection(call.ranks)) > 1]
        if not between_replicas:
            return
        self._training.rules.agreement.optimizer_communicates = True
        may_spread_weights = any(call.name not in _UNSUSPECTED_CALLS for call in between_replicas)
        can_probe = len(before) > 0 and self._updates <= _PROBED_UPDATES
        # The probe is collective. All replicas run the same optimizer, so they decide alike.
        if may_spread_weights and can_probe:
            self._refuse_common_update(before)
        self._context.findings.warn_once(
            f"collective in {self._optimizer_name}",
            f"{self._optimizer_name}.step() calls {between_replicas[0].name} between the "
            "replicas: they wait for each other there, and the optimizer may rely on DDP's "
            "mean gradient: use its form for a single device",
        )

    def _got_common_update(self, parameter: Tensor, has_moved: bool) -> bool:
        """Return whether different gradients gave all replicas equal weights. It is collective."""
        with self._record.waiting():
            own_gradient = 0 if parameter.grad is None else checksum(parameter.grad)
            moved, weights, gradients = _host.gather(
                self._training.group, has_moved, checksum(parameter), own_gradient
            )
        return any(moved) and _host.differ(gradients) and not _host.differ(weights)

    def _refuse_common_update(self, before: list[Tensor]) -> None:
        """Under such an update, each tensor would learn from only one replica's data."""
        replica = self._replica
        after = sample(replica.values)
        common_elements = 0
        for parameter, size, old, new in zip(replica.trained, replica.sizes, before, after):
            if self._got_common_update(parameter, has_moved=not torch.equal(old, new)):
                common_elements += size
        if common_elements > _REFUSED_SHARE * sum(replica.sizes):
            raise Error(
                f"{self._training.open().traits.name}: {self._optimizer_name}.step() gives "
                "all replicas the same weights, which needs DDP's mean gradient: "
                "use the optimizer's form for a single device, or synchronous"
            )
