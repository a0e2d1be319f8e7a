"""Decides what each optimizer step of a site's script does. All ranks of the site decide alike.

The site joins the job in the script's first step, because the script has loaded any checkpoint by
then. The job counts its own steps, and ends when its fastest site has made --steps. The loop of a
restarted or slow script is not over then, and its remaining steps leave the final model unchanged.

A script can have several optimizers. A step then ends when all of them have made their update. If
one comes again before that, the others step more rarely, and later steps do not wait for them.
"""

from __future__ import annotations

import contextlib
import weakref
from typing import AbstractSet, Any, Callable, NamedTuple

from torch import Tensor
from torch.optim import Optimizer

from ... import Error
from ..._common.errors import FAILED
from ..checkpoints._checkpoint import Entry
from ..checks._copies import Copies
from ..context._context import Context
from ..context._findings import Rule
from ..model._replica import Replica, assign, clones, optimized
from ._envoy import Envoy, News, Note, Start
from ._fixed import FixedTensors
from ._model import FirstPass, Model
from ._rates import Point, Rates
from ._sigterm import SigtermWatch

_WAITS, _HAS_NEWS, _HAS_FAILED, _LETS_SCRIPT_SAVE = range(4)  # what rank 0 tells the other ranks
_FAR_BEHIND = 0.1  # as a share of --steps


class Progress(NamedTuple):
    """What a site's checkpoint holds. The three counts differ once the site has missed steps."""

    steps: int = 0  # of the script's loop
    job_steps: int = 0  # of the model
    position: int = 0  # of the learning-rate schedule
    borrowed: tuple = ()  # the fields of the Point whose rate the site has borrowed, if any
    job: int = 0  # identifies the job; 0 if that is unknown
    rounds: int = 0  # of all sites together, before the present one
    outer: Entry | None = None  # the method's state; only rank 0 has it, in one optimizer

    @classmethod
    def of(cls, entry: Entry | None) -> Progress:
        """The entry of an ordinary job has only the steps."""
        if not entry:
            return cls()
        steps = entry["steps"]
        stored = {field: entry[field] for field in cls._fields if field in entry}
        return cls(steps, job_steps=steps, position=steps)._replace(**stored)


class _Optimizers:
    """The script's optimizers, and their share in the present step, by their parameters' id()."""

    def __init__(self, replica: Replica, optimizers: list[Optimizer]) -> None:
        self.references = [weakref.ref(each) for each in optimizers]
        self.state_keeper = next((id(p) for p in optimized(optimizers[0]) if replica.has(p)), 0)
        # A step ends when the parameters that it has updated include the awaited ones.
        self.awaited = {id(p) for each in optimizers for p in optimized(each) if replica.has(p)}
        self.updated: set[int] = set()
        self.stale: set[int] = set()  # Their gradients belong to the weights from before the join.


class Site:
    """This process's part in one site. Creating it sends nothing.

    The `replica` has all parameters that the job exchanges. The first of the script's `optimizers`
    is about to step. An argument `ids` has the id() of one optimizer's parameters.
    """

    def __init__(
        self,
        context: Context,
        replica: Replica,
        optimizers: list[Optimizer],
        first_pass: FirstPass,
        progress: Progress,
    ) -> None:
        self.replica = replica
        # One optimizer's step changes the weights of all, whose master weights must follow.
        self.after_exchange: dict[AbstractSet[int], Callable[[], None]] = {}
        self._context = context
        self._first_pass = first_pass
        self._model = Model(replica, list(context.claims.by_model))
        is_ahead = progress.position > progress.steps
        self._rates = Rates(optimizers[0], progress.position, is_ahead, self._warn_of_rate)
        self._rates.furthest = Point(*progress.borrowed)
        self._envoy: Envoy | None = None  # Only rank 0 has these two.
        self._fixed = FixedTensors(replica, self._model) if context.rank() == 0 else None

        # The rates have the present position, and `outer` stays only until the library has it.
        self._progress = progress
        self._sigterm = SigtermWatch()
        self._steps_left: int | None = None  # of the present round; None until there is a round
        self._optimizers = _Optimizers(replica, optimizers)
        self._has_step_to_spare = False  # The script is behind the job that it has just joined.
        self._final_statistics: list[Tensor] | None = None  # once the job is over
        self._has_saved = False

    @property
    def is_over(self) -> bool:
        return self._final_statistics is not None

    @property
    def _length(self) -> int:
        assert self._context.settings.steps
        return self._context.settings.steps

    def progress(self) -> Progress:
        rates = self._rates
        return self._progress._replace(
            position=rates.position, borrowed=rates.borrowed(), outer=None
        )

    def entry_for(self, ids: AbstractSet[int]) -> Entry:
        """Of several optimizers, only the one that has stepped first stores the method's state."""
        self._has_saved = True
        progress = self.progress()
        if self._envoy is not None and self._optimizers.state_keeper in ids:
            progress = progress._replace(outer=self._envoy.outer_state())
        return progress._asdict()

    def is_training(self) -> bool:
        return not self.is_over and not self._has_step_to_spare

    def has_outer_state(self) -> bool:
        return self._envoy is not None and self._envoy.has_state and not self.is_over

    def has_stale_gradient(self, ids: AbstractSet[int]) -> bool:
        return not self._optimizers.stale.isdisjoint(ids)

    # ---- steps ----

    def prepare_update(self, optimizer: Optimizer, ids: AbstractSet[int]) -> None:
        """This is collective. Further calls before the update do nothing."""
        if self._optimizers.updated and self._optimizers.updated >= ids:
            self._optimizers.awaited = self._optimizers.updated
            self._end_step()
        if self._steps_left is None:
            self._join()
        self._rates.add(optimizer)

    def _join(self) -> None:
        whole = self.replica
        with contextlib.ExitStack() as stack:
            for optimizer in filter(None, (each() for each in self._optimizers.references)):
                replica = Replica(
                    whole.model, optimizer, clip=None, shared=self._optimizers.awaited
                )
                stack.enter_context(Copies(self._context, replica).replaced_weights())
            self._steps_left = 0
            news = self._await_news(lets_script_save=False)
            assert news
            self._begin_round(news)
        self._has_step_to_spare = self._rates.position < news.step
        if not news.keeps_gradient:
            self._optimizers.stale = {id(p) for p in whole.trained if p.grad is not None}

    def update(
        self, optimizer: Optimizer, ids: AbstractSet[int], update: Callable[[], Any] | None
    ) -> Any:
        """Return the result of the `update`, of which a skipped step has none."""
        if not self._optimizers.updated:
            self._rates.begin_step(self._progress.job_steps)
        if self.is_training():
            self._rates.note_update(optimizer, ids)
        result = None
        if update is not None and self.is_training():
            with self._rates.of_the_job(optimizer):
                result = update()
        self._optimizers.updated |= ids
        if self._optimizers.updated >= self._optimizers.awaited:
            self._end_step()
        if self._final_statistics is not None:
            assign(self._model.statistics(), self._final_statistics)
        return result

    def _end_step(self) -> None:
        was_training = self.is_training()
        if self._progress.steps >= self._length and not was_training:
            raise Error(
                f"step: the script goes on after --steps={self._length}: "
                "pass the exact length of its loop"
            )
        self._first_pass.end_step()
        self._optimizers.updated = set()
        self._optimizers.stale = set()
        self._has_step_to_spare = False
        self._progress = self._progress._replace(steps=self._progress.steps + 1)
        if self._rates.position < self._length:
            self._rates.note_step()
        if not was_training:
            return
        self._progress = self._progress._replace(job_steps=self._progress.job_steps + 1)
        assert self._steps_left is not None
        self._steps_left -= 1
        if self._envoy is not None:
            self._envoy.beat()
        if self._steps_left > 0:
            return
        news = self._await_news(lets_script_save=True)
        if news is None:
            self._steps_left = None
        else:
            self._begin_round(news)

    # ---- rounds ----

    def _ask_envoy(self, ends_round: bool) -> News | None:
        fixed = self._fixed
        assert fixed
        if ends_round and self._progress.job_steps >= self._length:
            fixed.read_again()
        note = Note(
            steps=self._progress.steps,
            inputs=self._first_pass.inputs(),
            missed=max(0, self._progress.job_steps - self._progress.steps),
            initial_rate=self._rates.initial_rate,
            rates=self._rates.checksum_for_sites(),
            fixed=fixed.digest(),
            furthest=self._rates.latest_point(),
        )
        if self._envoy is None:
            first_note = note._replace(furthest=self._rates.resumed_point())
            start = Start(
                self._progress.job_steps,
                self._progress.job,
                self._progress.rounds,
                self._progress.outer,
            )
            self._envoy = Envoy(self._context, self._model, fixed, start, first_note)
        elif ends_round:
            self._envoy.end_round()
        return self._envoy.await_round(note)

    def _hear_rank_0(self, ends_round: bool) -> tuple[int, News]:
        """This is collective. After an error, only rank 0 prints it."""
        news = None
        error = None
        if self._context.rank() == 0:
            self._sigterm.wrap_handler()
            try:
                news = self._ask_envoy(ends_round)
            except Error as raised:
                error = raised
        self._progress = self._progress._replace(outer=None)
        waits = _LETS_SCRIPT_SAVE if self._sigterm.take() else _WAITS
        state = _HAS_FAILED if error else _HAS_NEWS if news else waits
        told = self._model.broadcast_numbers([state, *(news or News()).numbers()])
        if told[0] == _HAS_FAILED:
            raise error or SystemExit(FAILED)
        return int(told[0]), News.of_numbers(told[1:])

    def _await_news(self, lets_script_save: bool) -> News | None:
        """Return None if the script should go on without a new round, because it has SIGTERM."""
        state, news = self._hear_rank_0(ends_round=True)
        while state != _HAS_NEWS:
            if state == _LETS_SCRIPT_SAVE and lets_script_save:
                self._context.warn(
                    "after SIGTERM, this step ends without its exchange, so that the script can "
                    "save: a further step would wait again"
                )
                return None
            state, news = self._hear_rank_0(ends_round=False)
        return news

    def _begin_round(self, news: News) -> None:
        self._model.broadcast()
        for follow in self.after_exchange.values():
            follow()
        self._steps_left = news.steps
        self._progress = self._progress._replace(
            job_steps=news.step, job=news.job, rounds=news.rounds
        )
        self._check_rates_of_round(news)
        if news.steps == 0:
            self._end_job()
            return
        self._rates.begin_round(
            news.step, news.steps, news.furthest, news.reference, news.has_joined
        )
        if not self._rates.is_lost:
            self._warn_if_rate_is_held(news)

    def _check_rates_of_round(self, news: News) -> None:
        """This is collective."""
        if self._model.ranks_differ(self._rates.checksum()):
            self._report_rate(
                "the learning rates of this site's ranks differ: use the same schedule on all, "
                "and give a scheduler only a loss that is averaged over the ranks"
            )
        elif news.site_with_other_rates >= 0:
            self._report_rate(
                f"the learning rates differ from those of site {news.site_with_other_rates}, "
                "because each site's scheduler follows its own score: use a schedule by steps"
            )

    def _report_rate(self, text: str) -> None:
        name = self.replica.name(self.replica.trained[0])
        self._context.findings.report(Rule.SAME_RATE, self._progress.job_steps, [name], text)

    def _warn_of_rate(self, text: str) -> None:
        """A restart can shift a right schedule, and must not end the site."""
        self._context.findings.warn_once("rate of the site", text)

    def _warn_if_rate_is_held(self, news: News) -> None:
        reached = news.furthest.position if self._rates.borrows() else self._rates.position
        if news.step - reached > _FAR_BEHIND * self._length:
            self._context.findings.warn_once(
                "held rate",
                f"the job is at step {news.step}, but no site's script has got beyond step "
                f"{reached}, so the learning rate does not follow its schedule: let the script "
                "resume from checkpoints, or step a scheduler of torch after each update",
            )

    # ---- the end ----

    def _end_job(self) -> None:
        self._final_statistics = clones(self._model.statistics())
        self._context.tally.effects["--steps"] += 1
        self._rates.end()
        self.close()
        findings = self._context.findings
        if self._model.ranks_differ(int(findings.fault is not None)) and not findings.fault:
            findings.fault = Error("--sites: the final model is faulty: see the error of rank 0")

    def close(self) -> None:
        """Leave the job. Further calls do nothing."""
        if self._envoy is not None:
            self._envoy.close()

    def warn_if_unfinished(self) -> None:
        """A script that has saved a checkpoint may have stopped on purpose. Rank 0 knows that."""
        if self.is_over:
            return
        text = (
            f"the script has ended after {self._progress.steps} of {self._length} steps "
            "while the job was running, so its model is not the job's final one: check --steps"
        )
        if self._envoy is not None and not self._has_saved:
            with self._context.findings.deferred():
                self._context.findings.stop(Rule.SAME_MODEL, text)
        else:
            self._context.warn(text)
