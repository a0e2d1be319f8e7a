"""The object through which a method in Python reads and sets the model, and communicates."""

from __future__ import annotations

import math
from typing import Any, Callable

import torch
from torch import Tensor

from ... import Error
from ..context._record import Recorder
from ..model._replica import Replica, assign, flatten, unflatten
from ..model._sharded import local
from ._worker_exchanges import WorkerExchanges


class Worker:
    """The view that a training method in Python has of one worker.

    mean(), mix() and gather() are collectives, so all workers must call them in the same order.
    With `wait=False`, a collective returns a Pending at once, and runs while the training goes on.
    If several ranks form one replica of the model, as with --replica or FSDP2, the replica counts
    as one worker.

    rank, size  this worker's rank, and the number of workers
    steps       the number of steps so far, including the current one
    rate        the learning rate of that step
    state       a dictionary for the method's own tensors and numbers, which checkpoints include;
                a resume puts its tensors on the device of `parameters`
    """

    # A misspelt attribute must raise, or the method would silently do nothing.
    __slots__ = (
        "rank",
        "size",
        "steps",
        "rate",
        "state",
        "_record",
        "_replica",
        "_exchanges",
        "_names",
        "_flat",
        "_flat_gradient",
        "_precedes_update",
        "_has_gradient",
        "_unused",
    )

    def __init__(
        self, rank: int, size: int, record: Recorder, replica: Replica, exchanges: WorkerExchanges
    ) -> None:
        self.rank = rank
        self.size = size
        self.steps = 0
        self.rate = 0.0
        self.state: dict[str, Any] = {}
        self._record = record
        self._replica = replica
        self._exchanges = exchanges
        self._names = _names_of(replica)
        # These two are None unless the running function has used them.
        self._flat: Tensor | None = None
        self._flat_gradient: Tensor | None = None
        self._precedes_update = False  # before_step() is running.
        self._has_gradient: list[bool] = []  # for each parameter, before that function
        self._unused: list[int] | None = None  # None until the workers have compared those

    @property
    def optimizer(self) -> torch.optim.Optimizer:
        """The script's optimizer."""
        return self._replica.optimizer

    @property
    def parameters(self) -> Tensor:
        """The model as one float32 vector, which you can assign or change in place.

        The vector is on the model's device if the script's own backend does the communication
        (--carrier=torch), and otherwise on the CPU.
        """
        if self._flat is None:
            self._flat = self._flattened(self._replica.values)
        return self._flat

    @parameters.setter
    def parameters(self, value: Tensor) -> None:
        self._check_length("parameters", value)
        self._flat = self._flattened([value])

    @property
    def gradient(self) -> Tensor:
        """In before_step(), this worker's gradient as a vector like `parameters`.

        The optimizer gets what you assign or change in place. If you assign None, the optimizer
        gets no gradient, and so leaves the model as it is. A missing gradient reads as zeros. If no
        worker has a gradient for a parameter and you leave its part zero, the optimizer skips it.
        """
        self._check_precedes_update()
        if self._flat_gradient is None:
            self._flat_gradient = self._flattened(list(map(_gradient_of, self._replica.trained)))
        return self._flat_gradient

    @gradient.setter
    def gradient(self, value: Tensor | None) -> None:
        self._check_precedes_update()
        if value is None:
            self._replica.drop_gradients()
            self._flat_gradient = None
        else:
            self._check_length("gradient", value)
            self._flat_gradient = self._flattened([value])

    def unused(self) -> list[str]:
        """In before_step(), return the names of the parameters that have a gradient on no worker.

        A method that adds something to the gradient, such as a residual, should leave these alone.
        This is a collective, but only a worker that lacks a gradient waits for it.
        """
        self._check_precedes_update()
        return [self._names[position] for position in self._unused_positions()]

    def _unused_positions(self) -> list[int]:
        if self._unused is None:
            self._unused = self._exchanges.find_unused(self._has_gradient)
        return self._unused

    def split(self, vector: Tensor) -> dict[str, Tensor]:
        """Split a vector like `parameters` into the model's tensors, by their names.

        The tensors have the parameters' shapes, and are views, so changing them changes the vector.
        Under FSDP2, each tensor is this rank's shard.
        """
        self._check_length("split", vector)
        return dict(zip(self._names, unflatten(vector.view(-1), self._replica.shapes)))

    def mean(self, tensor: Tensor, allreduce: str | None = None, *, wait: bool = True) -> Any:
        """Return the mean of a tensor over all workers.

        The tensor is sent as float32, or compressed as --wire selects. `allreduce` names an
        algorithm, such as "rhd". By default libchorale uses a ring, or "auto" for the wire formats
        quantized and mxfp4. The script's backend (--carrier=torch) uses its own allreduce.
        """
        return self._exchanges.mean(tensor, allreduce, wait)

    def mix(self, tensor: Tensor, turn: int, graph: str | None = None, *, wait: bool = True) -> Any:
        """Return the weighted mean of a tensor over this worker and its gossip neighbours.

        `graph` names the gossip graph, and defaults to "one-peer-exponential". Many graphs change
        the neighbours from step to step, and `turn` says which step's neighbours to use, so you
        normally pass `worker.steps`. mix() does not support compression with --wire.
        """
        return self._exchanges.mix(tensor, turn, graph, wait)

    def gather(self, tensor: Tensor, *, wait: bool = True) -> Any:
        """Return the tensors of all workers, stacked by rank along a new first dimension.

        The tensors are sent in their own dtype. gather() does not support compression with --wire.
        """
        return self._exchanges.gather(tensor, wait)

    def add_time(self, seconds: float) -> None:
        """State that the method's own computation at this point takes so many seconds.

        chorale.simulate adds rank 0's value to the simulated time of all workers. Without this
        call, the method's computation counts as free. On real workers, the call has no effect.
        """
        if not (math.isfinite(seconds) and seconds >= 0):
            raise Error(f"add_time: {seconds} is no duration: pass seconds, at least 0")
        if seconds > 0:
            self._record.compute(float(seconds))

    def _flattened(self, tensors: list[Tensor]) -> Tensor:
        return flatten(tensors, torch.float32, self._exchanges.device)

    def _check_length(self, name: str, vector: Tensor) -> None:
        expected = sum(self._replica.sizes)
        if vector.numel() != expected:
            raise Error(f"{name}: the vector has {vector.numel()} elements: use {expected}")

    def _check_precedes_update(self) -> None:
        if not self._precedes_update:
            raise Error("gradient: it exists only before the update: use it in before_step(worker)")

    @torch.no_grad()
    def _call(self, function: Callable | None, steps: int) -> None:
        """Run one of the method's functions, and copy its `parameters` back into the model."""
        self.steps = steps
        if function is not None:
            function(self)
        if self._flat is not None:
            assign(self._replica.values, unflatten(self._flat, self._replica.shapes))
        self._flat = None

    @torch.no_grad()
    def _call_before_update(self, function: Callable, steps: int) -> bool:
        """Like _call(), but also copy `gradient` back. Return whether the method has left one.

        The function can take the optimizer's place, so its changes spare frozen parameters too.
        """
        self.steps = steps
        self._precedes_update = True
        self._has_gradient = [parameter.grad is not None for parameter in self._replica.trained]
        self._unused = None
        try:
            function(self)
        finally:
            self._precedes_update = False
            flat, self._flat_gradient = self._flat_gradient, None
        if self._flat is not None:
            parts = unflatten(self._flat, self._replica.shapes)
            for parameter, value, part in zip(self._replica.trained, self._replica.values, parts):
                if parameter.requires_grad:
                    assign([value], [part])
            self._flat = None
        if flat is None:
            return False
        parts = unflatten(flat, self._replica.shapes)
        skipped = self._still_without_gradient(parts)
        for position, (parameter, part) in enumerate(zip(self._replica.trained, parts)):
            if position not in skipped:
                _set_gradient(parameter, part)
        return len(skipped) < len(parts)

    def _still_without_gradient(self, parts: list[Tensor]) -> set[int]:
        """Workers that may have a common gradient must decide alike, so this is then collective."""
        if self._exchanges.has_met_all:
            missing = self._unused_positions()
        else:
            missing = [position for position, has in enumerate(self._has_gradient) if not has]
        skipped = {each for each in missing if not self._replica.trained[each].requires_grad}
        unsure = [each for each in missing if each not in skipped]
        if unsure:  # This waits for a GPU, as DDP does for an unused parameter.
            has_values = torch.stack([parts[each].any() for each in unsure]).tolist()
            skipped.update(each for each, has in zip(unsure, has_values) if not has)
        return skipped


def _names_of(replica: Replica) -> list[str]:
    """An optimizer can have parameters that are not the model's."""
    names = {id(parameter): name for name, parameter in replica.model.named_parameters()}
    return [names.get(id(p), f"parameter{index}") for index, p in enumerate(replica.trained)]


def _gradient_of(parameter: Tensor) -> Tensor:
    if parameter.grad is None:
        return torch.zeros_like(local(parameter))
    return local(parameter.grad)


def _set_gradient(parameter: Tensor, values: Tensor) -> None:
    """A frozen parameter gets none, because the optimizer would then apply its weight decay."""
    if not parameter.requires_grad:
        return
    if parameter.grad is None:
        parameter.grad = torch.empty_like(parameter)
    local(parameter.grad).copy_(values)
