"""Performs the collectives of a method in Python, and reports them to the simulator.

Each carrier runs a training's exchanges one after another. A blocking exchange therefore first
waits for all that run in the background, also in simulated time.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Any, Callable, NamedTuple, NoReturn

import torch
from torch import Tensor

from ... import Error
from ..._bindings import _library, _programs, _traffic
from ..._common import spec as specs
from ..context import _host, _record
from ..context._background import End
from ..context._context import Context, allreduce_of
from ..context._ranks import spacing
from ..context._record import BACKENDS_ALLREDUCE, BY_LIBRARY, BY_TORCH, Route
from ..exchanging import _usage
from ..exchanging._batches import type_name
from ..exchanging._carrier import Backend
from ..exchanging._peers import Peers
from ..exchanging._rounding import Rounding
from ..model._replica import Replica, flatten

_FORMATS_WITHOUT_FEEDBACK = ("f32", "f16", "bf16")


class Pending:
    """An exchange that runs in the background. `wait=False` makes a collective return one.

    You can keep this object in `worker.state` until a later step, also within a list, a tuple or a
    dict. Checkpoints then include its result.
    """

    def __init__(self, complete: Callable[[], Tensor], report_wait: Callable[[], None]) -> None:
        self._complete: Callable[[], Tensor] | None = complete
        self._report_wait: Callable[[], None] | None = report_wait
        self._value = torch.empty(0)

    def result(self) -> Tensor:
        """Wait until the exchange has ended, and return its result."""
        report_wait, self._report_wait = self._report_wait, None
        if report_wait is not None:
            report_wait()
        return self._untimed_result()

    def __reduce__(self) -> NoReturn:
        raise Error("state: a Pending cannot be saved here: keep it in a plain list, tuple or dict")

    def _untimed_result(self) -> Tensor:
        """A checkpoint's wait takes no simulated time, so that saving does not change a run."""
        if self._complete is not None:
            self._value = self._complete()
            self._complete = None
        return self._value


class _Exchange(NamedTuple):
    """A collective whose input is ready to be sent."""

    call: _record.Call
    start: Callable[[bool], End]  # Its argument allows it to block.
    output: Callable[[], Tensor]  # It is valid after the End, and keeps the buffers alive.


class WorkerExchanges:
    """The collectives of one Worker. Each adds its route to `routes`, unless that is listed."""

    def __init__(
        self, context: Context, replica: Replica, peers: Peers, routes: list[Route]
    ) -> None:
        self.device = torch.device("cpu") if peers.open_backend() is None else replica.device
        self._context = context
        self._elements = sum(replica.sizes)
        self._peers = peers
        self._wire = context.settings.chosen_wire() or "f32"
        self._usual_allreduce = allreduce_of("synchronous", len(peers.ranks), self._wire) or "ring"
        self._group = context.groups.with_chosen_wire(peers.ranks)
        self._report = context.groups.wire_report(self._group, self._wire)
        self._routes = routes
        context.tally.add_group(self._group)
        self._means = 0  # the calls of mean() since restart_count()
        self._all_means = 0  # those of the whole run, which seed the compression
        self._residuals: dict[tuple[int, int], Tensor] = {}  # by _means and the length
        self.has_met_all = False  # Since restart_count(), a call has involved all workers.
        self._mean_routes: dict[tuple[str, str, int], Route] = {}  # by carrier, schedule, length
        self._pending: dict[object, Pending] = {}  # those whose result nobody has asked for

    # ---- the collectives ----

    def restart_count(self) -> None:
        """Call this before each step. Error feedback tells the means of a step by their order."""
        self._means = 0
        self.has_met_all = False

    def mean(self, tensor: Tensor, allreduce: str | None, waits: bool) -> Any:
        self._means += 1
        self.has_met_all = True
        schedule = allreduce or self._usual_allreduce
        wire = specs.parse(self._wire)[0]
        backend = _backend_of_mean(self._peers, allreduce, wire)
        flat = self._flat_copy(tensor, torch.float32, backend)
        own, sliced = self._own_part(flat)
        if self._report is not None:
            self._report.inspect(own)
        feedback = self._feedback_for(len(own))
        is_backends_own = backend is not None and allreduce is None and wire == "f32"
        if is_backends_own:
            self._note_route(Route(BY_TORCH, wire, BACKENDS_ALLREDUCE))
        else:
            self._note_route(self._route_of_mean(_carrier_name(backend), schedule, len(own)))

        def start(blocks: bool) -> End:
            if backend is None:
                call = _host.allreduce(
                    self._group, schedule, own, _library.F32, "avg", blocks, *feedback
                )
                return self._peers.slices.then_spread(_end_of(call, blocks), sliced)
            if is_backends_own:
                return backend.start(backend.mean(own), sliced, by_all=True)
            return self._start_program(backend, _record.ALLREDUCE, schedule, own, sliced, op="avg")

        call = self._call(_record.ALLREDUCE, schedule, len(own), compressed=True)
        output = functools.partial(flat.view(tensor.shape).to, tensor.device, tensor.dtype)
        return self._perform(_Exchange(call, start, output), waits)

    def mix(self, tensor: Tensor, turn: int, graph: str | None, waits: bool) -> Any:
        _refuse_wire_format(self._wire, "mix")
        backend = self._peers.open_backend()
        flat = self._flat_copy(tensor, torch.float32, backend)
        own, sliced = self._own_part(flat)
        self._note_route(Route(_carrier_name(backend), "f32"))

        def start(blocks: bool) -> End:
            if backend is not None:
                return self._start_program(backend, _record.MIX, graph, own, sliced, turn=turn)
            floats = _host.memory(own).cast("B").cast("f")
            call = self._group.mix(floats, turn, graph, wait=blocks)
            return self._peers.slices.then_spread(_end_of(call, blocks), sliced)

        call = self._call(_record.MIX, graph, len(own), turn=turn)
        output = functools.partial(flat.view(tensor.shape).to, tensor.device, tensor.dtype)
        return self._perform(_Exchange(call, start, output), waits)

    def gather(self, tensor: Tensor, waits: bool) -> Any:
        _refuse_wire_format(self._wire, "gather")
        self.has_met_all = True
        backend = self._peers.open_backend()
        own = self._flat_copy(tensor, tensor.dtype, backend)
        stacked = own.new_empty(self._group.size, len(own))
        self._note_route(Route(_carrier_name(backend), type_name(own.dtype)))

        def start(blocks: bool) -> End:
            if backend is not None:
                return backend.start(backend.gather(own, stacked), by_all=True)
            call = self._group.allgather(_host.memory(own), _host.memory(stacked), wait=blocks)
            return _end_of(call, blocks)

        call = self._call(_record.ALLGATHER, None, own.numel() * own.element_size())
        output = functools.partial(stacked.view(len(stacked), *tensor.shape).to, tensor.device)
        return self._perform(_Exchange(call, start, output), waits)

    def find_unused(self, has_gradient: list[bool]) -> list[int]:
        with self._context.record.waiting(_record.IN_METHOD):
            return _usage.find_unused(self._group, has_gradient)

    # ---- starting and waiting ----

    def _perform(self, exchange: _Exchange, waits: bool) -> Any:
        """Return the result if it `waits`, and otherwise a Pending."""
        self._context.tally.exchanges += 1
        if waits:
            self.wait_for_all()
            self._context.record.call(exchange.call)
            return self._complete(exchange, self._start(exchange, blocks=True))
        number = self._context.record.start(exchange.call)
        end = self._start(exchange, blocks=False)
        key = object()

        def report_wait() -> None:
            self._context.record.wait_for(number)
            del self._pending[key]

        self._pending[key] = Pending(functools.partial(self._complete, exchange, end), report_wait)
        return self._pending[key]

    def _start(self, exchange: _Exchange, blocks: bool) -> End:
        with self._context.record.waiting(_record.IN_METHOD):
            return exchange.start(blocks)

    def _complete(self, exchange: _Exchange, end: End) -> Tensor:
        with self._context.record.waiting(_record.IN_METHOD):
            end()
        if self._report is not None:
            self._report.check()
        return exchange.output()

    def wait_for_all(self) -> None:
        for pending in list(self._pending.values()):
            pending.result()

    def close(self) -> None:
        """The running exchanges still use their buffers. Nobody needs their results or errors."""
        for pending in self._pending.values():
            with contextlib.suppress(RuntimeError):
                pending._untimed_result()
        self._pending.clear()

    def _start_program(
        self,
        backend: Backend,
        collective: int,
        spec: str | None,
        own: Tensor,
        sliced: list[Tensor],
        **fields: Any,
    ) -> End:
        program = _programs.of_call(self._group, collective, spec, len(own), backend.room, **fields)
        if program is None:  # The wire format suits torch, so the schedule refuses these workers.
            workers = self._group.size
            raise Error(f"{spec}: it cannot run on {workers} workers: use another", "refused")
        job = backend.program(program, own, Rounding(self._context.readings, self._report))
        return backend.start(job, sliced, by_all=not program.mixes)

    # ---- error feedback ----

    @property
    def has_residuals(self) -> bool:
        return self._wire != "f32" and _traffic.has_error_feedback(self._group)

    def _feedback_for(self, length: int) -> tuple:
        """Return the residual and the seed of the present mean, or nothing if it needs none."""
        if not self.has_residuals:
            return ()
        key = (self._means, length)
        if key not in self._residuals:
            self._residuals[key] = torch.zeros(length, dtype=torch.float32, device="cpu")
        self._all_means += 1
        return self._residuals[key], self._all_means - 1

    def _wait_untimed(self) -> None:
        for pending in self._pending.values():
            pending._untimed_result()

    def save(self) -> dict[str, Any]:
        """Return the fields of a checkpoint's entry."""
        self._wait_untimed()
        residuals = [(order, each.clone()) for (order, _), each in self._residuals.items()]
        return {"residuals": residuals, "means": self._all_means}

    def load(self, entry: dict[str, Any]) -> None:
        """Another rank's residuals are left out, because they would be sent twice."""
        self._wait_untimed()
        is_own = entry["rank"] == self._context.rank()
        self._all_means = entry.get("means", 0)
        self._residuals = {
            (order, len(each)): each.to("cpu", torch.float32, copy=True)
            for order, each in (entry.get("residuals", []) if is_own else [])
        }

    # ---- buffers ----

    def _flat_copy(self, tensor: Tensor, dtype: torch.dtype, backend: Backend | None) -> Tensor:
        """Copy a tensor to where its carrier needs it. Without a backend, that is the host."""
        return flatten([tensor], dtype, "cpu" if backend is None else self.device)

    def _own_part(self, flat: Tensor) -> tuple[Tensor, list[Tensor]]:
        """Return what this rank exchanges, and a list with the tensor if that is only a slice.

        The ranks of a replica have equal vectors of the model's size. Other tensors may differ.
        """
        if self._peers.slices.count == 1 or len(flat) != self._elements:
            return flat, []
        self._peers.slices.report(len(flat))
        return self._peers.slices.own(flat), [flat]

    # ---- reports ----

    def _call(self, collective: int, spec: str | None, length: int, **fields: Any) -> _record.Call:
        workers = self._group.size
        return _record.Call(
            collective, spec, _library.F32, length, workers, spacing(self._peers.ranks), **fields
        )

    def _note_route(self, route: Route) -> None:
        if route not in self._routes:
            self._routes.append(route)

    def _route_of_mean(self, carrier: str, schedule: str, length: int) -> Route:
        key = (carrier, schedule, length)
        if key not in self._mean_routes:
            resolved = _traffic.resolve(self._group, schedule, length, _library.F32, "avg")
            self._mean_routes[key] = Route(carrier, resolved.wire, f"allreduce={resolved.schedule}")
        return self._mean_routes[key]


def _end_of(call: Any, has_blocked: bool) -> End:
    """Return the End of a call of the library, which has returned a future unless it blocked."""
    if has_blocked:
        return lambda: None
    return call.result


def _carrier_name(backend: Backend | None) -> str:
    return BY_LIBRARY if backend is None else BY_TORCH


def _backend_of_mean(peers: Peers, allreduce: str | None, wire: str) -> Backend | None:
    """Return None if the library sends this mean."""
    backend = peers.open_backend()
    if backend is None:
        return None
    if backend.is_named:
        return backend if wire in _FORMATS_WITHOUT_FEEDBACK else None
    return backend if allreduce is None and wire in ("f32", "bf16") else None


def _refuse_wire_format(wire: str, name: str) -> None:
    if wire != "f32":
        raise Error(f"{name}: only mean() can use the wire format {wire}: remove the format")
