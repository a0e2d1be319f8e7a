"""Calls the script's optimizer for a method, and judges it by what it does with its closure and with collectives."""

from typing import TYPE_CHECKING, Any, Callable, List, Optional

import torch
from torch import Tensor

from .. import Error
from ..results import _record
from . import _collectives, _job
from ._copies import Copies, sample
from ._replica import checksum

if TYPE_CHECKING:
    from ._training import Training

Closure = Callable[[], Any]
_PROBED_UPDATES = 4  # A warm-up may begin at the rate 0.
_REFUSED_SHARE = (
    0.1  # A few small tensors can be equal by chance, because Adam's first update is a sign.
)


class Update:
    """Replica.optimize of one training."""

    def __init__(self, training: "Training") -> None:
        self.training, self.replica = training, training.replica
        self.copies = Copies(training.replica)
        self.call: Optional[Callable[[], Any]] = None  # the script's call in the current step
        self.loss: Any = None  # the closure's first result in that step
        self._updates, self._warned, self._replayed = 0, False, False

    def prepare(
        self, call: Optional[Callable[..., Any]], closure: Optional[Closure], passes_inside: bool
    ) -> None:
        """If the method needs the gradient before the update, make the pass now, and give the optimizer only its loss."""
        self.call, self.loss = call, None
        if call and closure and passes_inside:
            self.call = lambda: call(lambda: self._pass(closure, clips=True))
        elif call and closure:
            self._pass(closure, clips=False)
            self.call = lambda: call(self._replay())

    def end_step(self, result: Any) -> Any:
        """Return what the script's step() returns."""
        engine, loss, self.call, self.loss = self.training.open(), self.loss, None, None
        with _record.current.waiting():
            self.copies.end_step(None if engine.asynchronous or engine.replicated else engine.group)
        return loss if result is None else result

    def _pass(self, closure: Closure, clips: bool) -> Any:
        booked = len(_record.current.losses)
        with torch.enable_grad(), _collectives.listed():  # The closure's collectives are the script's.
            loss = closure()
        if self.loss is None:
            self.loss = loss
        else:  # The trial points of a line search are not the step's loss.
            del _record.current.losses[booked:]
        if clips:
            self.replica.clip_gradients()
        return loss

    def _replay(self) -> Closure:
        """The stored loss is right for one call, at the weights with which the update began."""
        losses, weights = [self.loss], None if self._replayed else checksum(*self.replica.values)
        self._replayed = True

        def closure() -> Any:
            if not losses or (weights is not None and weights != checksum(*self.replica.values)):
                raise Error(
                    f"{self.training.open().name}: {self._name} calls its closure at other weights, but this method "
                    "needs the gradient before the update: use local, diloco or gossip, or DDP with synchronous"
                )
            return losses.pop()

        return closure

    @property
    def _name(self) -> str:
        return type(self.replica.optimizer).__name__

    def __call__(self) -> Any:
        call = self.call or self.training.plain_update
        if self.training.open().replicated:  # The optimizer gets the mean gradient, as under DDP.
            return call()
        self._updates += 1
        with self.copies.followed(self._updates) as before, _collectives.listed() as calls:
            result = call()
        names = [
            name for name, ranks in calls if len(set(ranks).intersection(self.training.ranks)) > 1
        ]
        if (
            before
            and self._updates <= _PROBED_UPDATES
            and any("allreduce" not in name for name in names)
        ):
            self._refuse_common_update(before)
        if names and not self._warned:
            self._warned = True
            _job.warn(
                f"{self._name}.step() calls {names[0]} between the replicas: they wait for each other there, and the "
                "optimizer may rely on DDP's mean gradient: use its form for a single device"
            )
        return result

    def _refuse_common_update(self, before: List[Tensor]) -> None:
        """Different gradients must give different weights. Otherwise each tensor learns from one replica's data."""
        common = 0
        for p, old, new, size in zip(
            self.replica.trained, before, sample(self.replica.values), self.replica.sizes
        ):
            with _record.current.waiting():
                moved, weights, gradients = _job.gather(
                    self.training.group,
                    not torch.equal(old, new),
                    checksum(p),
                    0 if p.grad is None else checksum(p.grad),
                )
            common += size * (any(moved) and len(set(weights)) == 1 and len(set(gradients)) > 1)
        if common > _REFUSED_SHARE * sum(self.replica.sizes):
            raise Error(
                f"{self.training.open().name}: {self._name}.step() gives all replicas the same weights, which needs "
                "DDP's mean gradient: use the optimizer's form for a single device, or synchronous"
            )
