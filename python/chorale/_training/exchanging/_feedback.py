"""Keeps the error feedback of a DDP model's gradients, with one residual for each parameter.

The residuals are float32 tensors on the host, in the units of the unscaled loss. They follow their
parameters when DDP rebuilds its buckets or wraps the module again, and are freed with the module.

A pass may leave a residual only if its gradient is used. The next pass finds out what has happened:

- If a gradient has overflowed, the residuals return to those of the last update.
- If the weights have changed, the gradient was applied.
- If the script has instead reset the gradient, that parameter's residual returns too.
- Otherwise the script accumulates gradients, and the question stays open.

patches/_feedback.py reports the loss scale and the resets, and stores the residuals in checkpoints.
"""

from __future__ import annotations

import collections
import math
import weakref
from typing import Callable, Iterable, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

import chorale

from ... import Error
from ..._backend._calls import after_reducer
from ..._bindings import _traffic
from ..._common import plugins
from ..context import _host
from ..context._background import End
from ..context._claims import parameters_of
from ..context._console import say
from ..context._findings import Rule
from ..model._replica import assign, digest
from ..model._tensors import checksum_on_device

# Begins to sum a flat tensor in place. The further arguments are its residual and the call's seed.
Send = Callable[[Tensor, Tensor, int], End]

_SEED_LIMIT = 1 << 32
LOST_RESIDUALS = (
    "the checkpoint lacks the updates that other ranks have held back as residuals: "
    "save and load the optimizer's state on each rank"
)


class Residual(NamedTuple):
    """One parameter's state, in the form in which checkpoints store it."""

    values: Tensor | None = None  # empty before the first pass; None if this worker's are lost
    bucket: int = -1  # the parameter's bucket in the last pass
    position: int = 0  # its place in that bucket
    calls: int = 0  # the model's allreduces so far


class LossScale:
    """The factor by which a GradScaler has multiplied the loss of the running backward pass."""

    value = 1.0


of_model: weakref.WeakKeyDictionary[DDP, Feedback] = weakref.WeakKeyDictionary()
# A module's residuals outlive its DDP wrapper, until the next wrapper makes its first pass.
of_module: weakref.WeakKeyDictionary[Module, Feedback] = weakref.WeakKeyDictionary()
# What optimizers have loaded and no model has taken yet, by the id() of the parameters.
loaded: weakref.WeakKeyDictionary[Optimizer, dict[int, Residual]] = weakref.WeakKeyDictionary()


def holds_back_updates(wire: str) -> bool:
    """The residual of int8 is only the rounding of one exchange, which a resume may drop.

    That of a plug-in may be anything.
    """
    return wire.startswith(("top-k", "random-k", "sign")) or plugins.NAME.match(wire) is not None


def _is_finite(flat: Tensor) -> bool:
    return flat.numel() == 0 or bool(torch.stack(flat.float().aminmax()).isfinite().all())


class _Pass:
    """What a backward pass has sent so far."""

    def __init__(self) -> None:
        self.last_bucket: int | None = None
        self.versions: dict[int, int] = {}  # of the gradients, when they were sent
        self.regroups = False  # It sends the buckets of a checkpoint instead of DDP's.
        self.unsent: dict[int, Tensor] = {}  # the gradients that wait for that


class Feedback:
    """The residuals of one model. All dictionaries have the id() of a parameter as their key."""

    def __init__(self, model: DDP, group: chorale.Group) -> None:
        self.parameters = parameters_of(model)
        self._group = group
        self._module = weakref.ref(model.module)
        self._format = _traffic.format_name(group)
        self._may_skip_copies = model.find_unused_parameters and not model.gradient_as_bucket_view
        self._rebuilds_buckets = model.static_graph or not model.find_unused_parameters
        self._latest: dict[int, Tensor] = {}  # No tensor changes once it is in here.
        self._applied: dict[int, Tensor] = {}  # as of the last update
        self._places: dict[int, tuple[int, int]] = {}  # the fields bucket and position
        self._calls = 0

        self._weights: Tensor | None = None  # their checksums at the last look
        self._has_learned = False  # A script that never updates its model discards nothing.
        self._has_overflowed = False
        self._discarded: set[int] = set()

        self._pass = _Pass()
        of_model[model] = self

    # ---- between passes ----

    def note_reset(self, parameters: Iterable[Tensor]) -> None:
        self._discarded.update(map(id, parameters))

    def _settle(self) -> None:
        """Apply the rules of the module's docstring."""
        device = next(iter(self.parameters.values())).device
        weights = torch.stack([checksum_on_device(p).to(device) for p in self.parameters.values()])
        weights = weights.cpu()
        has_updated = self._weights is not None and not torch.equal(weights, self._weights)
        self._weights = weights
        if self._has_overflowed:
            self._latest = dict(self._applied)
        elif has_updated:
            self._applied = dict(self._latest)
            self._has_learned = True
        elif self._has_learned:
            self._go_back(self._discarded, self._applied)
        self._has_overflowed = False
        self._discarded = set()

    def _go_back(self, keys: Iterable[int], earlier: dict[int, Tensor]) -> None:
        for key in keys:
            self._latest.pop(key, None)
            if key in earlier:
                self._latest[key] = earlier[key]

    def state(self) -> dict[int, Residual]:
        self._settle()
        return {
            key: Residual(self._residual_of(key), *place, self._calls)
            for key, place in self._places.items()
        }

    def _take_from_earlier_wrapper(self) -> None:
        module = self._module()
        assert module is not None, "it is making a pass"
        earlier = of_module.get(module)
        of_module[module] = self
        if earlier is None or earlier._format != self._format:
            return
        earlier._settle()
        for key in self.parameters.keys() & earlier._latest.keys():
            self._latest[key] = self._applied[key] = earlier._latest.pop(key)
            earlier._applied.pop(key, None)
            earlier._places.pop(key, None)
        self._calls = earlier._calls
        self._has_learned = earlier._has_learned

    def _take_loaded(self) -> dict[int, Residual]:
        taken = {}
        for offered in loaded.values():
            for key in self.parameters.keys() & offered.keys():
                taken[key] = offered.pop(key)
        for key, residual in taken.items():
            self._applied.pop(key, None)
            if residual.values is not None and len(residual.values) == self._length_of(key):
                self._applied[key] = residual.values
                self._has_learned = True
        self._calls = max((each.calls for each in taken.values()), default=self._calls)
        self._go_back(taken, self._applied)
        return taken

    def _resume(self, taken: dict[int, Residual]) -> None:
        """A new DDP model has other buckets in its first pass, which would compress differently.

        This is collective, because a script may load its checkpoint on some workers only.
        """
        residuals = [taken.get(key, Residual()) for key in self.parameters]
        places = [(each.bucket, each.position) for each in residuals]
        has_lost = any(each.values is None for each in taken.values())
        losses, layouts = _host.gather(self._group, has_lost, digest(places))
        knows_buckets = not _host.differ(layouts) and any(each.calls for each in residuals)
        self._pass.regroups = knows_buckets and self._rebuilds_buckets
        if self._pass.regroups:
            self._places = dict(zip(self.parameters, places))
        if any(losses) and holds_back_updates(self._format):
            after_reducer(self._report_loss)  # DDP would wrap a hook's error in a RuntimeError.

    def _report_loss(self) -> None:
        text = f"{self._format}: {LOST_RESIDUALS}"
        if not Rule.KEEPS_RESIDUALS.is_allowed():
            raise Error(Rule.KEEPS_RESIDUALS.explained(text), "refused")
        if self._group.rank == 0:
            say(f"warning: {text}")

    # ---- a pass ----

    def _begin_pass(self, is_first: bool) -> None:
        self._settle()
        self._pass = _Pass()
        if is_first:
            self._take_from_earlier_wrapper()
        taken = self._take_loaded()
        if is_first:
            self._resume(taken)
        earlier = dict(self._latest)
        after_reducer(lambda: self._go_back(filter(self._was_dropped, self.parameters), earlier))

    def _was_dropped(self, key: int) -> bool:
        """If no worker has used a parameter, DDP does not copy what was sent into its gradient."""
        gradient = self.parameters[key].grad
        return gradient is None or gradient._version == self._pass.versions.get(key)

    def start(self, bucket: dist.GradBucket, gradients: Tensor, send: Send) -> End:
        """Begin to sum a bucket's `gradients` over all workers. This is collective."""
        last = self._pass.last_bucket
        if last is None or bucket.index() <= last:
            self._begin_pass(is_first=last is None)
        self._pass.last_bucket = bucket.index()
        keys = [id(parameter) for parameter in bucket.parameters()]
        if self._may_skip_copies:
            with_gradient = [p for p in bucket.parameters() if p.grad is not None]
            self._pass.versions.update({id(p): p.grad._version for p in with_gradient})
        if self._pass.regroups:
            self._pass.unsent.update(self._split(gradients, keys))
            return lambda: self._send_regrouped(send)
        self._places.update({key: (bucket.index(), place) for place, key in enumerate(keys)})
        return self._send(keys, gradients, send)

    def _send_regrouped(self, send: Send) -> None:
        unsent, self._pass.unsent = self._pass.unsent, {}
        buckets = collections.defaultdict(list)
        for key in sorted(unsent, key=self._places.__getitem__):
            buckets[self._places[key][0], unsent[key].dtype, unsent[key].device].append(key)
        for keys in buckets.values():
            parts = [unsent[key] for key in keys]
            gradients = torch.cat(parts)
            self._send(keys, gradients, send)()
            assign(parts, list(self._split(gradients, keys).values()))

    def _send(self, keys: list[int], gradients: Tensor, send: Send) -> End:
        scale = LossScale.value or 1.0  # A scale can underflow.
        residual = torch.cat([self._residual_of(key) for key in keys]).mul_(scale)
        # DDP would drop a frozen parameter's residual in every pass, at the others' expense.
        trained = {}
        for key, part in self._split(residual, keys).items():
            if self.parameters[key].requires_grad:
                trained[key] = part
            else:
                part.zero_()
        # Every other format always sends a value that is not finite.
        if self._format == "random-k" and not _is_finite(gradients):
            gradients.fill_(math.inf)
        wait = send(gradients, residual, self._calls % _SEED_LIMIT)
        self._calls += 1

        def end() -> None:
            wait()
            if not _is_finite(gradients):
                self._has_overflowed = True
                # These omit values, and a GradScaler looks at each optimizer's gradients alone.
                if self._format in ("random-k", "top-k"):
                    gradients.fill_(math.inf)
            residual.div_(scale)
            self._latest.update(trained)

        return end

    def _length_of(self, key: int) -> int:
        """A bucket has two real numbers for each complex one."""
        parameter = self.parameters[key]
        return int(parameter.numel() * (2 if parameter.is_complex() else 1))

    def _split(self, flat: Tensor, keys: list[int]) -> dict[int, Tensor]:
        return dict(zip(keys, flat.split([self._length_of(key) for key in keys])))

    def _residual_of(self, key: int) -> Tensor:
        if key in self._latest:
            return self._latest[key]
        return torch.zeros(self._length_of(key), dtype=torch.float32, device="cpu")
