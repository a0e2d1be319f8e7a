"""Tunes the cells with equal effort, and trains their chosen settings with the reported seeds."""

from __future__ import annotations

import functools
from typing import Iterator, Mapping, NamedTuple, Sequence

from chorale._common.errors import Refused

from ..grid import Cell
from ..subjects import Outcome, RunFailed
from ..tuning import DIVERGED, Setting
from .budget import stop_if_too_short
from .metrics import final_value, metric_of
from .parallel import map_in_threads
from .plan import Plan
from .progress import Progress

TUNING_SEED = 1000  # The reported seeds count from 1, so only a study with very many reaches it.
CONFIRMING_SEED = TUNING_SEED + 1


class Training(NamedTuple):
    cell: Cell
    setting: Setting
    seed: int
    tuning: bool = False  # Otherwise it is a reported run.


def effort(cells: Sequence[Cell]) -> int:
    """Return the most trials that any of these cells has made.

    A method that diverges with every setting does not count, and so does not make others try more.
    """
    searches = [cell.search for cell in cells]
    counts = [search.trials for search in searches if search.scores.get(search.best) != DIVERGED]
    return max(counts, default=0)


class Trainings:
    """Runs the trainings of a plan, several at once."""

    def __init__(self, plan: Plan, progress: Progress) -> None:
        self.plan = plan
        self.progress = progress

    def _train(self, threads: int, training: Training) -> Outcome | Refused:
        cell = training.cell
        try:
            run = self.plan.planner.run_of(cell, training.setting)
            run = run._replace(seed=training.seed, tuning=training.tuning, threads=threads)
            outcome = self.plan.planner.train(run)
        except Refused as refusal:
            return refusal
        except RunFailed as failure:
            if not cell.control:
                raise
            return Refused(str(failure))  # A script need not run on one worker.
        final_value(cell, outcome, training.tuning)  # A missing score stops the batch at once.
        stage = "tuning" if training.tuning else "running the seeds"
        self.progress.add(outcome.folder, self.plan.cost_s(cell, training.tuning), stage)
        return outcome

    def _train_all(self, trainings: Sequence[Training]) -> dict[Training, Outcome | Refused]:
        """Return the results in the given order. The longest trainings start first."""
        jobs = max(1, min(self.plan.jobs, len(trainings)))
        threads = max(1, self.plan.cores // jobs)
        longest_first = sorted(
            trainings, key=lambda training: -self.plan.cost_s(training.cell, training.tuning)
        )
        results = map_in_threads(functools.partial(self._train, threads), longest_first, jobs)
        by_training = dict(zip(longest_first, results))
        return {training: by_training[training] for training in trainings}

    def _next_trials(self, least_trials: Mapping[str, int]) -> list[Training]:
        trainings = []
        for title, cells in self.plan.panels().items():
            trials = max(least_trials[title], effort(cells))
            for cell in cells:
                for setting in cell.search.wanted(trials):
                    trainings.append(Training(cell, setting, TUNING_SEED, tuning=True))
        return trainings

    def tune(self, least_trials: Mapping[str, int]) -> Iterator[tuple[Training, Outcome]]:
        """Finish each cell's search, and yield each trial once its score is stored.

        Within a panel, every method gets as many trials as the one that needs the most, and at
        least those in `least_trials`. A cell is refused if none of its settings can run. The
        searches advance only while the caller iterates, so it must take all trials.
        """
        while trainings := self._next_trials(least_trials):
            for training, result in self._train_all(trainings).items():
                cell = training.cell
                if isinstance(result, Refused):
                    cell.search.scores[training.setting] = None
                    nothing_has_run = cell.search.trials == 0
                    cell.refused = str(result) if nothing_has_run else ""
                else:
                    cell.search.scores[training.setting] = self._score(cell, result)
                    cell.refused = ""  # An earlier setting of this batch may have been refused.
                    yield training, result
        yield from self._confirm()

    def _next_finalists(self) -> list[Training]:
        trainings = []
        for cells in self.plan.panels().values():
            for cell in cells:
                for setting in cell.search.finalists():
                    trainings.append(Training(cell, setting, CONFIRMING_SEED, tuning=True))
        return trainings

    def _confirm(self) -> Iterator[tuple[Training, Outcome]]:
        """Try each search's best settings with a second seed, so that no lucky one is chosen."""
        while trainings := self._next_finalists():
            for training, result in self._train_all(trainings).items():
                scores = training.cell.search.second_scores
                if isinstance(result, Refused):
                    scores[training.setting] = DIVERGED
                else:
                    scores[training.setting] = self._score(training.cell, result)
                    yield training, result

    @staticmethod
    def _score(cell: Cell, outcome: Outcome) -> float:
        value = final_value(cell, outcome, tuning=True)
        if value is None:
            return DIVERGED
        return metric_of(cell, tuning=True).as_score(value)

    def train_chosen(self, seeds: range) -> dict[Training, Outcome]:
        """Train each cell's chosen setting with these seeds.

        A refused training has no outcome, and marks its cell as refused.
        """
        trainings = []
        for cells in self.plan.panels().values():
            for cell in cells:
                trainings += [Training(cell, cell.search.chosen, seed) for seed in seeds]
        outcomes = {}
        for training, result in self._train_all(trainings).items():
            if isinstance(result, Refused):
                stop_if_too_short(training.cell, result)
                training.cell.refused = str(result)
            else:
                outcomes[training] = result
        return outcomes
