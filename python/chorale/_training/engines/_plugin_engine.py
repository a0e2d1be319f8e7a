"""Runs a training method that is written in Python. _plugin.py reads its file.

The method's start() runs before the first update, its before_step() and step() around each update,
and its finish() after the last one. Each gets the Worker of _worker.py.
"""

from __future__ import annotations

from typing import Any, Callable

import torch
from torch import Tensor

from ... import Error
from ..context import _host, _record
from ..context._context import Context
from ..exchanging._peers import Peers
from ..model._replica import Replica, assign, checksum, flatten, unflatten
from . import _plugin, _worker_state
from ._engines import Engine, Handover, Traits
from ._weight_watch import WeightWatch
from ._worker import Worker
from ._worker_exchanges import WorkerExchanges


class Plugin(Engine):
    """Each step is the file's before_step(), the optimizer's update, and the file's step()."""

    agrees = False

    def __init__(
        self,
        context: Context,
        replica: Replica,
        update: Callable[[], Any],
        peers: Peers,
        spec: str,
    ) -> None:
        super().__init__(replica, update, peers.group)
        method = _plugin.read(spec)
        self.update_is_local = "before_step" not in method.functions
        self.weight_watch = WeightWatch(context, replica, method.name)
        self._slices = peers.slices
        self._functions = method.functions
        self._residuals = method.residuals
        self._exchanges = WorkerExchanges(context, replica, peers, self.routes)
        self.traits = Traits(
            name=method.name,
            wire=context.settings.chosen_wire() or "f32",
            exact=False,
            replicated=False,
            keeps_state="start" in method.functions,
            ends_from_own_state="finish" in method.functions,
            has_residuals=self._exchanges.has_residuals,
        )
        group = peers.group
        self._worker = Worker(group.rank, group.size, context.record, replica, self._exchanges)
        self._record = context.record
        # A comparison would make a real worker wait for its GPU, and copy the model to the host.
        self._can_compare = context.record.simulates or replica.device.type == "cpu"
        self._has_started = False
        self._has_compared = False
        self._loaded_model: Tensor | None = None

    def updates_first(self, steps: int) -> bool:
        return "before_step" not in self._functions

    def remembers_weights(self) -> bool:
        """A method without step() works on gradients, as PowerSGD does."""
        return "step" in self._functions and bool(self._worker.state)

    def _start_once(self, steps: int) -> None:
        if not self._has_started:
            self._exchanges.restart_count()
            self._worker._call(self._functions.get("start"), steps)
            self._has_started = True

    def step(self, steps: int, skips: bool) -> Any:
        self._loaded_model = None
        self._start_once(steps)
        before_step = self._functions.get("before_step")
        self._worker.rate = self._end_pass(allows_sparse=before_step is None)
        self._exchanges.restart_count()
        if before_step is not None:
            # A worker that skips has no gradient of its own, but must apply the method's.
            has_gradient = self._worker._call_before_update(before_step, steps + 1)
            skips = skips and not has_gradient
        result = super().step(steps, skips)
        self._worker._call(self._functions.get("step"), steps + 1)
        return result

    def finish(self, steps: int) -> None:
        self._exchanges.restart_count()
        self._worker._call(self._functions.get("finish"), steps)
        self._exchanges.wait_for_all()

    def compare_models(self, is_due: bool) -> None:
        """A method such as PowerSGD keeps the models equal. After one difference, this stops."""
        assert self.group
        may_have_changed = self.agrees and is_due
        if not self._can_compare or (self._has_compared and not may_have_changed):
            return
        self._has_compared = True
        with self._record.waiting(_record.IN_METHOD):
            models = _host.gather_one(self.group, checksum(*self.replica.values))
        self.agrees = not _host.differ(models)

    def average(self) -> Tensor:
        assert self.group
        flat = torch.empty(sum(self.replica.sizes), dtype=torch.float32, device="cpu")
        assign(unflatten(flat, self.replica.shapes), self.replica.values)
        _host.exact_mean(self.group, self._slices.own(flat))
        self._slices.then_spread(lambda: None, [flat])()
        return flat

    def save(self) -> dict[str, Any]:
        return {
            "vectors": flatten(self.replica.values, torch.float32),
            **_worker_state.fields_of(self._worker.state),
            **self._exchanges.save(),
        }

    def load(self, entry: dict[str, Any], as_copy: bool) -> None:
        has_same_method = "python" in entry and entry["method"] == self.traits.name
        if not has_same_method or len(entry["vectors"]) != sum(self.replica.sizes):
            raise Error("load: the state has another method or model: resume with the same ones")
        self._worker.state = _worker_state.state_of(entry, self._exchanges.device)
        for key in self._residuals if as_copy else ():  # Every worker would send the saver's.
            self._worker.state[key].zero_()
        self._exchanges.load(entry)
        self.weight_watch.forget()
        self._has_started = True
        self._loaded_model = entry["vectors"]
        self._has_compared = False
        self.agrees = False

    def _parts_of(self, value: Any) -> dict[str, Any] | None:
        """Return a value of the method's state by the parameters' names, if it has such parts."""
        if type(value) is dict and set(value) <= set(self._worker._names):
            return value
        is_vector = isinstance(value, Tensor) and value.shape == (sum(self.replica.sizes),)
        return self._worker.split(value) if is_vector and value.is_floating_point() else None

    def hand_over(self) -> Handover | None:
        ids = dict(zip(self._worker._names, map(id, self.replica.trained)))
        vectors = {}
        for key, value in self._worker.state.items():
            parts = self._parts_of(value)
            if parts is None:
                return None
            vectors[key] = {ids[name]: part for name, part in parts.items()}
        return Handover(self._worker.steps, self._worker.rate, vectors, equal=set())

    def take_over(self, handover: Handover) -> bool:
        self._start_once(handover.step)
        if any(self._parts_of(self._worker.state.get(key)) is None for key in handover.vectors):
            return False  # Only start() can tell the first values of the further parameters.
        for key, known in handover.vectors.items():
            value = self._worker.state[key]
            parts = value if type(value) is dict else self._worker.split(value)
            for name, parameter in zip(self._worker._names, self.replica.trained):
                if id(parameter) in known and parts is value:
                    parts[name] = known[id(parameter)]
                elif id(parameter) in known:
                    parts[name].copy_(known[id(parameter)])
        return True

    def restore_model(self) -> None:
        if self._loaded_model is not None:
            assign(self.replica.values, unflatten(self._loaded_model, self.replica.shapes))

    def close(self) -> None:
        self._exchanges.close()
