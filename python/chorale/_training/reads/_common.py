"""Computes the common value of each tensor that stems from the worker's own model.

The common model is the average of all workers' models after the latest step, with their statistics
and their followers. It is the method's shared model under --shared-model, and where the workers
have no common step. Elements that the script has changed since that step stay as it left them.
"""

from __future__ import annotations

from typing import Iterable, Mapping, NamedTuple, Protocol

import torch
from torch import Tensor
from torch.nn import Module

from ...results.training.scored_models import AVERAGE, OWN, SHARED
from ..context._context import Context
from ..context._ranks import Ranks
from ..context._record import IN_METHOD
from ..engines._engines import Engine
from ..exchanging import _means
from ..exchanging._snapshots import Snapshot, Snapshots
from ..model._replica import Replica, assign, flatten, host_copies, statistics_of
from ..model._tensors import equal, sample_one
from ._followers import Followers, sample_rows, step_towards
from ._origin import Origin

_STEPS_PER_WALK = 64  # So late may a snapshot notice the buffers of a layer that is new.
_RESCALING = 0.01  # An edit of most elements by less than this share, such as a decay, is repeated.


class Training(Protocol):
    """The part of a Training that its reads use."""

    replica: Replica
    engine: Engine | None
    steps: int

    @property
    def ranks(self) -> Ranks: ...

    @property
    def finished(self) -> bool: ...

    @property
    def offloads(self) -> bool: ...


class Swap(NamedTuple):
    """A tensor with two values. Autograd does not see a write to `data`."""

    tensor: Tensor
    own: Tensor
    common: Tensor


def _with_edits(common: Tensor, after_step: Tensor, edited: Tensor) -> Tensor:
    """Return the common tensor with the changes that the script has made to the own one."""
    is_edited = edited != after_step
    if is_edited.float().mean() > 0.5 and torch.allclose(edited, after_step, rtol=_RESCALING):
        return common + (edited - after_step)
    return torch.where(is_edited, edited, common)


def _is_clone(tensor: Tensor, original: Tensor) -> bool:
    if tensor.shape != original.shape:
        return False
    return equal(sample_one(tensor), sample_one(original)) and equal(tensor, original)


class CommonModel:
    """That of one training. The script has copied, loaded or read the `modules`."""

    def __init__(self, context: Context, training: Training, modules: Mapping[int, Module]) -> None:
        self._context = context
        self._training = training
        self._layers: list[Module] = []  # all of the model; a walk in each step would be slow
        self.followers = Followers(training.replica, modules)
        self.are_followers_paired = False  # All workers had the same at the latest read.
        self.origin: Origin | None = None  # only once the reads get another model than the own
        self._snapshots: Snapshots | None = None  # only if the common model is their average
        self._spare: Snapshot | None = None  # during a step, that of the step before
        # An asynchronous training without a shared model sets this after each step of all workers.
        self.average: list[Tensor] = []
        self.was_average_read = False
        self._begin_interval(None)

    def _begin_interval(self, snapshot: Snapshot | None) -> None:
        """Reset what holds from one step to the next."""
        self.snapshot = snapshot
        self._passes_at_step = self._context.tally.passes
        self.first_swaps: dict[int, Swap] = {}  # of the model's tensors, by their index
        self.has_loaded = False

    def kind(self) -> str:
        """Return which model the script's reads get."""
        engine = self._training.engine
        settings = self._context.settings
        if engine is None or engine.traits.exact or settings.reads_own_model():
            return OWN
        prefers_shared = settings.shared_model or settings.sites or engine.traits.asynchronous
        if prefers_shared and engine.traits.has_shared_model:
            return SHARED
        return AVERAGE if len(self._training.ranks) > 1 else OWN

    def needs_averages(self) -> bool:
        """Return whether the training must set `average`."""
        engine = self._training.engine
        return engine is not None and engine.traits.asynchronous and self.kind() == AVERAGE

    def read_average(self) -> list[Tensor]:
        self.was_average_read = True
        return self.average

    def is_apart(self) -> bool:
        """Return whether the latest step has left this worker other weights than reads get."""
        engine = self._training.engine
        return bool(self.snapshot and engine and not engine.agrees and not self.has_loaded)

    def tensors(self) -> list[Tensor]:
        """Return the model's trained values, and then its statistics."""
        replica = self._training.replica
        self._layers = self._layers or list(replica.model.modules())
        return replica.values + statistics_of(self._layers)

    def known(self) -> list[Tensor]:
        """Return the tensors of which there is a snapshot."""
        return self.tensors() + self.followers.tensors if self.snapshot else []

    # ---- steps ----

    def begin_step(self) -> None:
        self._spare, self.snapshot = self.snapshot, None  # A read within a step gets nothing.
        if self._snapshots is not None:
            self._snapshots.begin_step()
        if self.origin is None and self.kind() != OWN:
            self.origin = Origin(self._context, self._training.replica)

    def end_step(self, optimized: Iterable[Tensor]) -> None:
        """`optimized` has the parameters of all optimizers. The first call is collective."""
        training = self._training
        engine = training.engine
        assert engine
        if training.steps % _STEPS_PER_WALK == 0:
            self._layers = []
        if self.origin is None or engine.over:
            self._begin_interval(None)
            return
        self.origin.note_own(training.replica.values, engine.agrees)
        if engine.traits.asynchronous or self._context.settings.sites:
            self._context.tally.reads.model = self.kind()
        own = self.tensors()
        if self.kind() == SHARED or engine.traits.asynchronous:
            self._begin_interval(Snapshot([own], training.offloads, self._spare))
        else:
            self._snapshots = self._snapshots or Snapshots(
                self._context, training.ranks, training.offloads, self._on_average
            )
            self.followers.look_if_due(own, optimized)
            models = [own, self.followers.tensors]
            self._begin_interval(self._snapshots.take(models, engine.is_alive()))
        self._spare = None

    def _on_average(self, step: int, means: list[_means.Mean]) -> None:
        """The thread of the snapshots calls this, whichever worker has asked."""
        assert self.origin
        self.origin.note_common(means[0].tensors)
        _means.count(self._context, self._training.ranks, step, means)

    def resume_from(self, common: list[Tensor]) -> None:
        """Until the next step, the common model is this one from a checkpoint."""
        self.snapshot = Snapshot([self.tensors()], on_host=True, spare=None)
        self.snapshot.means = [common]

    def leave(self) -> None:
        self.snapshot = None
        self.first_swaps = {}
        self.average = []
        if self._snapshots is not None:
            self._snapshots.end()

    def average_followers(self) -> None:
        """Give them their means for good, after the last step. This is collective."""
        if self._snapshots is None or self.origin is None:
            return
        tensors = self.followers.tensors
        shapes = [each.shape for each in tensors]
        group = self._context.group(self._training.ranks)
        with self._context.record.waiting(IN_METHOD), self._context.tally.left_out(group):
            mean = _means.mean_of(group, flatten(tensors, torch.float32), shapes)
        if mean is not None:
            assign(tensors, mean.tensors)
            self.origin.cleared = tensors

    def close(self) -> None:
        """Call this only when all workers have called leave()."""
        if self._snapshots is not None:
            self._snapshots.close()
        self._snapshots = None

    # ---- values ----

    def swaps(self, tensors: list[Tensor], lent: Mapping[int, Swap]) -> list[Swap]:
        """Return the common values of those tensors that are not `lent`, whose keys are addresses.

        A tensor has one if it belongs to the model or follows it, or if it equals such a tensor.
        """
        known = self.known()
        index_at = {each.data_ptr(): index for index, each in reversed(list(enumerate(known)))}
        swaps, unknown = [], []
        for address, tensor in {each.data_ptr(): each for each in tensors}.items():
            if address in lent:
                continue
            if address in index_at:
                swap = self._swap_at(index_at[address], known[index_at[address]])
            else:
                swap = self._swap_of_clone(tensor, known, lent)
            if swap is None:
                unknown.append(tensor)
            else:
                swaps.append(swap)
        self._check_origin(unknown)
        if swaps and self.kind() == SHARED:
            self._context.tally.effects["--shared-model"] += 1
        return swaps

    def _swap_of_clone(
        self, tensor: Tensor, known: list[Tensor], lent: Mapping[int, Swap]
    ) -> Swap | None:
        for index, original in enumerate(known):
            swap = lent.get(original.data_ptr())
            if _is_clone(tensor, original if swap is None else swap.own):
                swap = swap or self._swap_at(index, original)
                return swap and swap._replace(tensor=tensor)
        return None

    def _means_of(self, snapshot: Snapshot) -> list[Tensor]:
        """The means of the statistics and of the followers may be missing."""
        if not snapshot.means and self._snapshots is None:
            assert self._training.engine
            return self._training.engine.shared() or self.read_average()
        if not snapshot.means and self._snapshots is not None:
            self._snapshots.average()
        has_followers = len(snapshot.means) > 1 and bool(snapshot.means[1])
        self.are_followers_paired = has_followers and not self.followers.are_presumed
        return [mean for means in snapshot.means for mean in means]

    def _swap_at(self, index: int, tensor: Tensor) -> Swap | None:
        assert self.snapshot
        means = self._means_of(self.snapshot)
        if index >= len(means):
            return None
        after_step = [each for model in self.snapshot.models for each in model][: len(means)]
        swap = Swap(tensor, after_step[index], means[index])
        if not equal(tensor, swap.own):
            (own,) = host_copies([tensor])
            common = self._after_change(index, own, after_step, means)
            if common is None:
                return None
            swap = Swap(tensor, own, common)
        if index < len(self.snapshot.models[0]):
            self.note_swap(index, swap)
        return swap

    def note_swap(self, index: int, swap: Swap) -> None:
        """The script reads this one of the model's tensors, and may load it again."""
        self.first_swaps.setdefault(index, swap)
        if self.origin and index == self.origin.position:
            self.origin.note_parameter(swap.common)

    def _after_change(
        self, index: int, own: Tensor, after_step: list[Tensor], means: list[Tensor]
    ) -> Tensor | None:
        """Return the common value of a tensor that has changed since the latest step."""
        assert self.snapshot
        count = len(self.snapshot.models[0])
        if own.shape != after_step[index].shape:
            return None
        before = after_step[index].to(own)
        if index >= count:
            return _mixture(own, after_step, means, index)
        # A buffer can be a moving average, and a script may put one into the model to evaluate it.
        is_statistic = index >= len(self._training.replica.trained)
        may_be_average = len(means) > count or (is_statistic and own.numel() > 1)
        if may_be_average and (own != before).float().mean() > 0.5:
            mixture = _mixture(own, after_step, means, None)
            if mixture is not None:
                return mixture
        if self.has_loaded:
            return None
        # A pass of the next step changes the statistics too, but that is no change by the script.
        if is_statistic and self._context.tally.passes != self._passes_at_step:
            return means[index]
        self._check_origin([own])
        return _with_edits(means[index].to(own), before, own)

    def _check_origin(self, tensors: list[Tensor]) -> None:
        training = self._training
        is_within_step = self.snapshot is None and not training.finished
        if self.origin is None or training.engine is None or is_within_step:
            return
        # Another rank may have saved one of these, which this worker has then loaded.
        has_final_model = training.finished and not self.has_loaded
        common = training.replica.values if has_final_model else training.engine.shared()
        if common and tensors:
            self.origin.note_common(common)
        self.origin.check(tensors)


def _mixture(
    tensor: Tensor, own: list[Tensor], means: list[Tensor], start: int | None
) -> Tensor | None:
    """Repeat on the means the update of a moving average that has given this tensor, if any has.

    The update began at own[start], or else at the nearest of those tensors.
    """
    alike = [index for index, each in enumerate(own) if each.shape == tensor.shape]
    rows = sample_rows([each[index] for each in (own, means) for index in alike])
    (now,) = sample_rows([tensor])
    if start is None:
        start = alike[int((rows[: len(alike)] - now).norm(dim=1).argmin())]
    step = step_towards(now, rows[alike.index(start)], rows, torch.finfo(tensor.dtype).eps)
    if step is None:
        return None
    row, share = step
    return means[start].lerp(means[alike[row % len(alike)]], share)
