"""Decides what each optimizer step of a site's script does. All ranks of the site decide alike.

The site joins the job in the script's first step, because the script has loaded any checkpoint by
then. The job counts its own steps, and ends when its fastest site has made --steps. The loop of a
restarted or slow script is not over then, and its remaining steps leave the final model unchanged.
"""

from __future__ import annotations

import sys
import weakref
from typing import Any, Callable, NamedTuple

import torch
from torch import Tensor
from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

from ... import Error
from ..._common.errors import FAILED
from ..context._context import Context
from ..model._inputs import dense_tensors, may_be_compiling
from ..model._replica import assign, checksum, clones
from . import _model
from ._envoy import NO_INPUTS, Envoy, News, Note
from ._rates import Point, Rates

_WAITS, _HAS_NEWS, _HAS_FAILED = range(3)  # what rank 0 tells the other ranks
_NO_NEWS = News(0, 0, False, False, 0, 0, Point())
_FAR_BEHIND = 0.1  # as a share of --steps


class Progress(NamedTuple):
    """What a site's checkpoint holds. The three counts differ once the site has missed steps."""

    steps: int = 0  # of the script's loop
    job_steps: int = 0  # of the model
    position: int = 0  # of the learning-rate schedule
    borrowed: tuple = ()  # the fields of the Point whose rate the site has borrowed, if any


class Site:
    """This process's part in one site. Creating it sends nothing."""

    def __init__(self, context: Context) -> None:
        assert context.settings.steps and context.settings.method
        self._context = context
        self._length = context.settings.steps
        self._spec = context.settings.method
        self._models: list[DDP] = []
        self._loaded: weakref.WeakKeyDictionary[Optimizer, Progress] = weakref.WeakKeyDictionary()

        # A hook fills these in until the first step has ended.
        self._inputs = NO_INPUTS
        self._first_module: list[Module] = []
        self._hook = torch.nn.modules.module.register_module_forward_pre_hook(self._note_inputs)

        self.has_begun = False
        self.is_stepping = False  # An optimizer may call the step() of another one.
        self.steps = 0  # those of the script's loop, including the ones before its resume
        self._optimizer: Optimizer | None = None
        self._model: _model.Model
        self._rates: Rates
        self._envoy: Envoy | None = None  # Only rank 0 has one.
        self._job_steps = 0
        self._steps_left = 0  # of the present round
        self._final_statistics: list[Tensor] | None = None  # None until the job has ended
        self._has_warned_of_rate = False

    # ---- what the script creates and loads ----

    def add_model(self, model: DDP) -> None:
        self._models.append(model)

    def _note_inputs(self, module: Module, inputs: tuple) -> None:
        if may_be_compiling() or not torch.is_grad_enabled() or not module.training:
            return
        if not self._first_module:
            self._first_module.append(module)
        tensors = dense_tensors(inputs) if self._inputs == NO_INPUTS else []
        if tensors:
            self._inputs = checksum(*tensors)

    def note_load(self, optimizer: Optimizer, progress: Progress) -> None:
        if optimizer is self._optimizer:
            raise Error(
                "--sites: the script loads a checkpoint after it has joined the job, which would "
                "replace the job's model: load it before the first step"
            )
        self._loaded[optimizer] = progress

    def progress_of(self, optimizer: Optimizer) -> Progress:
        if optimizer is self._optimizer:
            return Progress(
                self.steps, self._job_steps, self._rates.position, self._rates.borrowed()
            )
        return self._loaded.get(optimizer, Progress())

    def trains_with(self, optimizer: Optimizer) -> bool:
        """Return whether the optimizer's steps are the site's. Any other optimizer stays local."""
        if optimizer is self._optimizer:
            return True
        if not _model.is_shared(optimizer, self._models):
            if not self._models and _model.site_size() > 1:
                raise Error("--sites: a site of several ranks needs DDP: wrap the model in it")
            return False
        if self._optimizer is not None:
            raise Error("--sites: the script trains with two optimizers: use only one")
        return True

    # ---- steps ----

    def step(
        self,
        optimizer: Optimizer,
        update: Callable[[], Any] | None,
        closure: Callable[[], Any] | None = None,
    ) -> Any:
        """Make one step, and return the script's result. A skipped step has no `update`."""
        self.is_stepping = True
        try:
            if self._optimizer is None:
                return self._first_step(optimizer, update, closure)
            if self._final_statistics is not None:
                return self._idle_step(closure)
            return self._train(update)
        finally:
            self.is_stepping = False

    def _first_step(
        self,
        optimizer: Optimizer,
        update: Callable[[], Any] | None,
        closure: Callable[[], Any] | None,
    ) -> Any:
        self._optimizer = optimizer
        self.has_begun = True
        self.steps, self._job_steps, position, borrowed = self._loaded.get(optimizer, Progress())
        self._model = _model.Model(self._spec, optimizer, self._models, self._first_module)
        self._rates = Rates(optimizer, position, is_ahead=position > self.steps)
        self._rates.furthest = Point(*borrowed)
        try:
            news = self._begin_round()
            has_steps_to_spare = position < news.step
            if has_steps_to_spare:
                return self._idle_step(closure)
            # A closure has not made its pass yet. Otherwise the gradient belongs to another model.
            return self._train(update if news.keeps_gradient or closure else None)
        finally:
            self._hook.remove()

    def _train(self, update: Callable[[], Any] | None) -> Any:
        with self._rates.of_the_job():
            result = update() if update else None
        self.steps += 1
        self._job_steps += 1
        self._rates.note_step()
        self._steps_left -= 1
        if self._envoy is not None:
            self._envoy.beat()
        if self._steps_left == 0:
            self._begin_round()
        return result

    def _idle_step(self, closure: Callable[[], Any] | None) -> Any:
        if self.steps >= self._length:
            raise Error(
                f"step: the script goes on after --steps={self._length}: "
                "pass the exact length of its loop"
            )
        self.steps += 1
        self._rates.position = max(self._rates.position, self.steps)
        with torch.enable_grad():
            loss = closure() if closure else None
        if self._final_statistics is not None:
            assign(self._model.statistics(), self._final_statistics)
        return loss

    # ---- rounds ----

    def _ask_envoy(self, ends_round: bool) -> News | None:
        note = Note(self.steps, self._inputs, self._model.frozen_checksum, self._rates.furthest)
        if self._envoy is None:
            first_note = note._replace(furthest=self._rates.resumed_point())
            self._envoy = Envoy(self._context, self._model, self._job_steps, first_note)
        elif ends_round:
            self._envoy.end_round()
        return self._envoy.await_round(note)

    def _hear_rank_0(self, ends_round: bool) -> News | None:
        """This is collective. After an error, only rank 0 prints it."""
        news = None
        error = None
        if self._context.rank() == 0:
            try:
                news = self._ask_envoy(ends_round)
            except Error as raised:
                error = raised
        state = _HAS_FAILED if error else _HAS_NEWS if news else _WAITS
        *counts, furthest = news or _NO_NEWS
        told = self._model.broadcast_numbers([state, *counts, *furthest])
        if told[0] == _HAS_FAILED:
            raise error or SystemExit(FAILED)
        if told[0] == _WAITS:
            return None
        *numbers, position, rate, count = told[1:]
        step, steps, has_joined, keeps_gradient, nearest, most_steps = map(int, numbers)
        point = Point(int(position), rate, int(count))
        return News(step, steps, bool(has_joined), bool(keeps_gradient), nearest, most_steps, point)

    def _begin_round(self) -> News:
        self._model.check_parameters()
        news = self._hear_rank_0(ends_round=True)
        while news is None:
            news = self._hear_rank_0(ends_round=False)
        self._model.broadcast()
        self._steps_left = news.steps
        self._job_steps = news.step
        if news.steps == 0:
            self._end_job(news)
            return news
        self._rates.begin_round(news.step, news.steps, news.furthest, news.has_joined)
        if not self._rates.is_lost:
            self._warn_if_rate_is_held(news)
        return news

    def _warn_if_rate_is_held(self, news: News) -> None:
        reached = max(news.furthest.position, self._rates.position)
        if news.step - reached > _FAR_BEHIND * self._length and not self._has_warned_of_rate:
            self._has_warned_of_rate = True
            self._context.warn(
                f"the job is at step {news.step}, but no site's script has got beyond step "
                f"{reached}, so the learning rate does not follow its schedule: let the script "
                "resume from checkpoints, or step a scheduler of torch after each update"
            )

    # ---- the end ----

    def _end_job(self, news: News) -> None:
        """The script that is nearest to the end of its loop always gets there."""
        self._final_statistics = clones(self._model.statistics())
        self._rates.end()
        self.close()
        left = self._length - self.steps
        if news.most_steps - self.steps > _FAR_BEHIND * self._length:
            self._context.warn(
                f"this site's script has {left} steps left, so it stops here: "
                f"take the final model from site {news.nearest}"
            )
            sys.exit(0)
        if left > 0:
            self._context.warn(
                f"this site's script has {left} step{'s' * (left > 1)} left, "
                "in which the final model stays unchanged"
            )

    def close(self) -> None:
        """Leave the job. Further calls do nothing."""
        self._hook.remove()
        if self._envoy is not None:
            self._envoy.close()

    def warn_if_unfinished(self) -> None:
        if self.has_begun and self._final_statistics is None:
            self._context.warn(
                f"the script has ended after {self.steps} of {self._length} steps while the job "
                "was running, so its model is not the job's final one: check --steps"
            )
