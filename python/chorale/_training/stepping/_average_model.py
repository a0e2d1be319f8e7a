"""Computes the average of all workers' models, and lets the script evaluate it.

An average is a list of the mean parameters, followed by the mean statistics. All functions that
take an engine are collective.
"""

from __future__ import annotations

import array
import contextlib
import math
from typing import Any, Callable, Iterator

import torch
from torch import Tensor

from ... import Mismatch
from ..context import _console, _host
from ..context._context import Context
from ..context._ranks import Ranks
from ..context._record import IN_METHOD
from ..engines._engines import Engine
from ..exchanging import _means
from ..model._replica import Replica, clones, flatten, unflatten
from ..reads._common import CommonModel
from ..reads._watch import Watch


class AverageModel:
    """The average model of one training, whose replicas are on the workers with these `ranks`.

    `evaluate` returns one number for the model as it is. Only the first of the ranks needs it. A
    worker that `trains_alone` has no method, and never communicates.
    """

    def __init__(
        self,
        context: Context,
        watch: Watch,
        replica: Replica,
        ranks: Ranks,
        evaluate: Callable[[], Any] | None,
        trains_alone: bool,
    ) -> None:
        self.every = 0  # the steps between evaluations; with 0, nothing is evaluated
        self.evaluations: dict[int, float] = {}  # by step
        self._context = context
        self._watch = watch
        self._replica = replica
        self._ranks = ranks
        self._function = evaluate
        self._trains_alone = trains_alone
        self._first_statistics: list[Tensor] | None = None
        self._final: list[Tensor] | None = None
        self._kept: tuple[int, _means.Mean] | None = None  # a step and its average, until counted

    def plan_evaluations(self, every: int) -> None:
        """Call this with the same value on all workers, once the model has its initial values."""
        self.every = every
        # The first pass changes the statistics before the first evaluation runs.
        self._first_statistics = clones(self._replica.statistics()) if every else None

    def evaluate_start(self, steps: int) -> None:
        """Evaluate the initial model, unless the training has resumed. This is collective.

        Call it within the first step, because the function may use names that the script defines
        late.
        """
        first_statistics = self._first_statistics
        self._first_statistics = None
        if first_statistics is not None and steps == 0:
            self._evaluate(0, self._replica.values + first_statistics)

    def evaluate_if_due(self, engine: Engine, steps: int) -> None:
        if self.every and steps % self.every == 0:
            with self._context.record.waiting():
                self._evaluate(steps, self.of_this_moment(engine, steps))

    def of_this_moment(self, engine: Engine, steps: int) -> list[Tensor]:
        """Return the average, which counts as a read. This changes no worker's model."""
        record = self._context.record
        if engine.traits.exact:
            with record.waiting(IN_METHOD):
                return self._compute(engine)
        mean = self._mean(engine)
        self._count(steps if engine.traits.asynchronous else record.steps, mean)
        return mean.tensors

    def keep_for_reads(self, engine: Engine, steps: int, common: CommonModel) -> None:
        """Asynchronous workers cannot meet for a read, so they average after each common step."""
        self.count_kept(common)
        self._kept = steps, self._mean(engine)
        common.average = self._kept[1].tensors

    def count_kept(self, common: CommonModel) -> None:
        """A simulation charges only an average that some worker has read. This is collective."""
        was_read, common.was_average_read = common.was_average_read, False
        kept, self._kept = self._kept, None
        if kept is None:
            return
        record = self._context.record
        group = self._context.group(self._ranks)
        with record.waiting(IN_METHOD):
            if not record.simulates or any(_host.gather_one(group, was_read)):
                self._count(*kept)

    def _count(self, step: int, mean: _means.Mean) -> None:
        _means.count(self._context, self._ranks, step, [mean])

    def _mean(self, engine: Engine) -> _means.Mean:
        """These are the bits that a save gets."""
        group = self._context.group(self._ranks)
        tensors = self._replica.values + self._replica.statistics()
        shapes = [tensor.shape for tensor in tensors]
        with self._context.record.waiting(IN_METHOD), self._context.tally.left_out(group):
            mean = _means.mean_of(group, flatten(tensors, torch.float32), shapes, engine.is_alive())
        if mean is None:
            raise Mismatch(_means.OTHER_SHAPES, "mismatch")
        return mean

    def become_final(self, engine: Engine, steps: int) -> None:
        """Evaluate the last average, and put it into the model.

        A slow asynchronous worker calls this several times. Only the first call is collective, and
        the others reuse its average until drop_final().
        """
        if self._final is None:
            self._final = self._compute(engine)
            # Without a method there are no final acts, so the last step's evaluation stays valid.
            is_evaluated = self._trains_alone and steps in self.evaluations
            if self.every and not is_evaluated:
                self._evaluate(steps, self._final)
        self._replica.become(self._final)

    def drop_final(self) -> None:
        self._final = None

    def _compute(self, engine: Engine) -> list[Tensor]:
        """A single worker gets an empty list, which leaves its model as it is."""
        if len(self._ranks) == 1 and engine.is_plain:
            return []
        if engine.is_plain and not self._replica.statistics():
            return self._replica.values
        with self._context.tally.left_out(self._context.group(self._ranks)):
            statistics = self._mean_statistics(engine)
            if engine.is_plain:  # The models are equal, and a float32 copy could round them.
                return self._replica.values + statistics
            return unflatten(engine.average(), self._replica.shapes) + statistics

    def _mean_statistics(self, engine: Engine) -> list[Tensor]:
        tensors = self._replica.statistics()
        flat = flatten(tensors, torch.float64)
        if tensors:
            _host.exact_mean(self._context.group(self._ranks), flat, engine.is_alive())
        return unflatten(flat, [tensor.shape for tensor in tensors])

    @contextlib.contextmanager
    def _without_ddps_broadcast(self) -> Iterator[None]:
        """DDP's forward pass would broadcast the buffers, but only this worker evaluates."""
        models = self._context.claims.by_model
        earlier = [(model, model.require_forward_param_sync) for model in models]
        for model, _ in earlier:
            model.require_forward_param_sync = False
        try:
            yield
        finally:
            for model, value in earlier:
                model.require_forward_param_sync = value

    def _evaluate(self, steps: int, average: list[Tensor]) -> None:
        """Let the first worker evaluate the average, and give all workers the result."""
        context = self._context
        value = math.nan
        if self._trains_alone or context.rank() == self._ranks[0]:
            assert self._function
            with self._watch.unwatched(), self._without_ddps_broadcast():
                value = self._replica.evaluate(self._function, average)
            if context.record.simulates:
                context.record.evaluated(steps, value)
            elif value != self.evaluations.get(steps):
                _console.say(f"step {steps}: evaluation {value:.9g}")
        if not self._trains_alone:
            value = context.group(self._ranks).broadcast(array.array("d", [value]))[0]
        self.evaluations[steps] = value
