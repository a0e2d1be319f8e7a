"""Resumes a method from a checkpoint's entry, and stops if that would lose its state.

All workers take these steps together:

1. Each loads its entry into the engine. If any worker has another rank's entry, all load theirs
   as copies. If any load fails, the method keeps an outer state that the workers share. Otherwise
   the resume fails, unless the method has no state or the user has chosen another one.
2. Each gets its own optimizer state back, in case a checkpoint library has merged the workers'.
3. If the script has loaded weights that belong to the entry, each worker gets its own model back,
   unless all share one entry and have loaded the common model. The script may load them later,
   so the last check comes at the next step (_LateWeights).

Two groups take part. All workers of the job agree on each decision, in context.group(). Checksums
are compared in training.group, whose members hold the same shard. The two differ under FSDP2 and
under --replica.
"""

from __future__ import annotations

import sys

from ... import Error
from ..._common import spec
from ..context import _host
from ..context._console import say
from ..context._findings import Rule
from ..engines._engines import Engine
from ..exchanging._feedback import LOST_RESIDUALS, holds_back_updates
from ..exchanging._slices import replica_ranks
from ..model._replica import assign, checksum, host_copies
from ..stepping._training import Training
from ._checkpoint import Entry, Moments, has_vectors, moments_checksum, moments_of

# The header of the library's state has the writer's rank here. Only entries of layout 1 need this,
# so it must not follow a later change of that header.
_RANK_BYTES = slice(24, 28)
_FIRST_LAYOUT_WITH_MOMENTS = 3
_FIRST_LAYOUT_WITH_COMMON_MODEL = 6
_FIELDS_OF_WEIGHTS = ("layout", "method", "shared", "statistics")


def expect_loss(training: Training) -> None:
    """Warn at the next step if the optimizer has a history, but the method has none."""

    def check() -> None:
        engine = training.open()
        if engine.traits.keeps_state and training.steps == 0:
            training.context.warn(
                f"the checkpoint has no state of {engine.traits.name}: "
                "its own vectors start anew from the loaded weights"
            )

    training.callbacks.before_next_step.append(check)


def resume(training: Training, entry: Entry, strict: bool) -> None:
    """Continue the training from an entry. This is collective.

    If `strict`, an unfit state of this rank raises Error, and a fit one sets the weights.
    """
    training.reads.begin_resume()  # This entry supersedes any that awaits its weights.
    if not has_vectors(entry) or training.is_averaged():
        _resume_without_vectors(training, entry)
        return
    training.reads.passes.load(entry.get("passes", []))
    engine = training.open()
    writer = _writer_of(entry)
    context = training.context
    own_replica = replica_ranks(context, training.replica.trained)
    steps, has_foreign_entry, has_others_entry = _host.gather(
        context.group(), entry["steps"], writer not in own_replica, writer != context.rank()
    )
    if _host.differ(steps):
        raise Error(
            f"load: the workers' states are of steps {min(steps)} to {max(steps)}: "
            "load the same step on all"
        )
    as_copies = any(has_foreign_entry)

    own_error = _try_to_load(training, entry, as_copies)
    failed = list(_host.gather_one(context.group(), own_error is not None))
    if any(failed):
        if own_error is not None:
            cause = str(own_error)
        else:
            cause = f"rank {failed.index(True)} has no state of its own: save one per rank"
        if strict and not as_copies:
            training.close()
            raise own_error or Error(f"load: {cause}")
        training.continue_from(entry["steps"])
        if not _keep_outer_state(training, entry):
            _start_anew(training, entry, cause)
        return

    if (
        any(has_others_entry)
        and engine.traits.has_residuals
        and holds_back_updates(engine.traits.wire)
    ):
        context.findings.stop(Rule.KEEPS_RESIDUALS, f"load: {engine.traits.wire}: {LOST_RESIDUALS}")
    training.continue_from(entry["steps"])
    training.replica.rates = entry["rates"]
    if as_copies and not _has_equal_states(engine):
        if context.rank() == 0:
            model = "the saved common model" if _common_checksums(entry) else "its model"
            say(
                f"the checkpoint has only rank {writer}'s state of {engine.traits.name}, so "
                f"all workers continue from {model}, with that rank's optimizer state"
            )
    elif "optimizer" in entry:
        _restore_moments(training, entry)
    _restore_model_if_it_fits(training, entry, strict, as_copies)


def _resume_without_vectors(training: Training, entry: Entry) -> None:
    needs_no_vectors = training.spec is None or training.context.is_synchronous(training.spec)
    if needs_no_vectors:
        training.continue_from(entry["steps"])
    elif entry["steps"] > 0:
        expect_loss(training)
    else:
        roll_back(training)


def roll_back(training: Training) -> None:
    """The optimizer has loaded a state from before its first step, so the method starts anew."""
    engine = training.engine
    if (
        engine
        and engine.group
        and training.phase.began
        and not (training.finished or engine.traits.asynchronous)
    ):
        training.close()
        training.continue_from(0)


def _writer_of(entry: Entry) -> int:
    """Return the rank that saved the entry. In layout 1, only the library's state has it."""
    if "rank" in entry:
        return entry["rank"]
    return int.from_bytes(bytes(entry["vectors"][_RANK_BYTES].tolist()), sys.byteorder)


def _has_equal_states(engine: Engine) -> bool:
    """Return whether one worker's state serves all.

    A lossy wire format can leave each worker its own errors. They are in the library's residuals or
    in the method's own vectors, and engine.traits.has_residuals tells only of the former.
    """
    may_keep_errors = engine.traits.wire != "f32" and engine.traits.keeps_state
    return engine.traits.replicated and not may_keep_errors and not engine.prediction


def _is_of_another_shard(training: Training, entry: Entry) -> bool:
    saved_ranks = entry.get("ranks", training.ranks)
    if saved_ranks[0] == training.ranks[0]:
        return False
    # The ranks of a DDP replica belong to different groups, but each holds the whole model.
    return len(replica_ranks(training.context, training.replica.trained)) == 1


def _try_to_load(training: Training, entry: Entry, as_copy: bool) -> Error | None:
    """Return the error if the entry does not fit, so that the workers can agree on what follows."""
    try:
        if _is_of_another_shard(training, entry):
            raise Error("load: the state is of another shard: save one state per rank")
        training.open().load(entry, as_copy)
    except Error as error:
        is_unfit_state = error.status in ("usage", "refused")
        if not is_unfit_state:
            raise
        return error
    return None


def _keep_outer_state(training: Training, entry: Entry) -> bool:
    """Start the method anew, but with the entry's shared model, if all workers can take it.

    That serves another period or worker count. This is collective.
    """
    if not training.open().traits.has_shared_model:
        return False
    training.close()
    engine = training.open()
    offer = {} if _is_of_another_shard(training, entry) else entry
    if not all(_host.gather_one(training.context.group(), engine.inherit(offer))):
        return False
    training.context.warn(
        f"the checkpoint is of {entry['method']} on {len(entry['ranks'])} workers: "
        f"{engine.traits.name} keeps its shared model and outer momentum, and begins a new round"
    )
    _restore_model_if_it_fits(training, entry, strict=False, as_copies=True)
    return True


def _start_anew(training: Training, entry: Entry, cause: str) -> None:
    engine = training.open()
    training.close()
    saved_method = entry.get("method", engine.traits.name)
    has_same_method = spec.parse(saved_method)[0] == spec.parse(engine.traits.name)[0]
    if has_same_method and engine.traits.keeps_state:
        raise Error(
            f"{engine.traits.name} cannot continue from this checkpoint: {cause}; "
            "to start the method anew instead, load only the model",
            "refused",
        )
    training.context.warn(
        f"the checkpoint is of {saved_method}, and {engine.traits.name} starts anew from "
        f"the loaded weights: {cause}"
    )


# ---- the optimizer's state ----


def _assign_moments(moments: Moments, saved: Moments) -> None:
    for state, saved_state in zip(moments, saved):
        keys = [key for key in saved_state if key in state]
        assign([state[key] for key in keys], [saved_state[key] for key in keys])


def _any_lacks_moments(training: Training, expected: int | None) -> bool:
    """`expected` is this worker's checksum, or None if any state will do. This is collective."""
    moments = moments_of(training, training.replica.optimizer)
    is_lost = expected is not None and moments_checksum(moments) != expected
    return any(_host.gather_one(training.context.group(), is_lost))


def _restore_moments(training: Training, entry: Entry) -> None:
    """Undo the merge of torch.distributed.checkpoint, which gives all one optimizer state.

    This is collective.
    """
    moments = moments_of(training, training.replica.optimizer)
    loaded, saved = _host.gather(training.group, moments_checksum(moments), entry["optimizer"])
    are_merged = _host.differ(saved) and not _host.differ(loaded)
    # Any other state than the first replica's is the script's own choice, and stays.
    if are_merged and loaded[0] == saved[0]:
        _assign_moments(moments, entry.get("moments", []))
    expected = entry["optimizer"] if are_merged else None
    if not _any_lacks_moments(training, expected):
        return
    warning = (
        "the checkpoint has merged the workers' optimizer states, which differ under "
        f"{training.open().traits.name}: the method's own state is complete"
    )
    if entry["layout"] < _FIRST_LAYOUT_WITH_MOMENTS:
        # Such a checkpoint mixes the workers' tensors. One worker's first moment over another's
        # second moment has no bound.
        for state in moments:
            if "exp_avg" in state:
                state["exp_avg"].zero_()
        training.context.warn(f"{warning}, and Adam's first moments start at 0")
        return

    def check_again() -> None:
        if _any_lacks_moments(training, expected):
            training.context.warn(warning)

    # torch rounds a loaded state to the parameters' type, which a subclass may undo afterwards.
    training.callbacks.before_next_step.append(check_again)


# ---- the model ----


def _common_checksums(entry: Entry) -> list[int]:
    return entry["shared"] if entry.get("layout", 1) >= _FIRST_LAYOUT_WITH_COMMON_MODEL else []


def _saved_checksums(training: Training, entry: Entry) -> list[set[int]]:
    """Return, for each parameter, the checksums that it can have if it belongs to the entry.

    Any worker's value counts, because DDP and checkpoint libraries spread one worker's model. The
    common model's counts too. Layout 1 has no checksums. This is collective.
    """
    if "weights" not in entry:
        return []
    checksums = [set(values) for values in _host.gather(training.group, *entry["weights"])]
    for allowed, common in zip(checksums, entry.get("shared", [])):
        allowed.add(common)
    return checksums


class _LateWeights:
    """Matches an entry with the weights, which the script may load before or after the entry.

    Creating it is collective.
    """

    def __init__(self, training: Training, entry: Entry, as_copies: bool) -> None:
        self._training = training
        # The other fields have the size of several models, and must not outlast the load.
        self._entry = {field: entry[field] for field in _FIELDS_OF_WEIGHTS if field in entry}
        self._as_copies = as_copies
        self._saved_checksums = _saved_checksums(training, entry)
        self._own_checksums = entry.get("weights", [])
        self._has_restored = False
        self._has_passed = False

    def _fits(self) -> bool:
        pairs = zip(self._training.replica.values, self._saved_checksums)
        return all(checksum(value) in allowed for value, allowed in pairs)

    def fits_on_all_workers(self) -> bool:
        """This is collective."""
        return all(_host.gather_one(self._training.context.group(), self._fits()))

    def restore(self) -> None:
        training = self._training
        loaded = [checksum(value) for value in training.replica.values]
        is_common = loaded == _common_checksums(self._entry)
        self._has_restored = True
        if is_common and self._as_copies:
            return
        common = host_copies(training.reads.common.tensors()) if is_common else []
        training.open().restore_model()
        assign(training.replica.statistics(), self._entry.get("statistics", []))
        if common:
            training.reads.common.resume_from(common)

    def after_model_load(self, precedes_pass: bool) -> None:
        """This must not communicate, because one worker may load a module alone.

        Until the next step, it follows each load_state_dict() of the model, and precedes the pass,
        but only if the workers' models can differ. Otherwise the loaded weights are right for all.
        """
        # A further pass must find the statistics that the first has left.
        if not (precedes_pass and self._has_passed) and self._fits():
            self.restore()
        self._has_passed |= precedes_pass

    def check_before_step(self) -> None:
        """This is collective. It restores nothing, because the pass has used the weights."""
        training = self._training
        is_superseded = training.reads.after_load != self.after_model_load
        if is_superseded:
            return
        if not self.fits_on_all_workers():
            _start_anew(training, self._entry, "it belongs to other weights")
        elif any(_host.gather_one(training.context.group(), self._has_lost_own_model())):
            raise Error(
                "load: the script has set the weights without load_state_dict(), so the workers "
                "would lose their own models: set them before the optimizer's load",
                "refused",
            )

    def _has_lost_own_model(self) -> bool:
        if self._has_restored or self._as_copies:
            return False
        pairs = zip(self._training.replica.values, self._own_checksums)
        return any(checksum(value) != own for value, own in pairs)


def _restore_model_if_it_fits(
    training: Training, entry: Entry, strict: bool, as_copies: bool
) -> None:
    """Step 3 of the module's docstring. This is collective, so all workers pass one `strict`."""
    weights = _LateWeights(training, entry, as_copies)
    training.reads.after_load = weights.after_model_load
    if strict or weights.fits_on_all_workers():
        weights.restore()
    else:
        training.callbacks.before_next_step.append(weights.check_before_step)
