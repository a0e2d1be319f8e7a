"""Keeps a method's state inside the optimizer's state_dict(), and says what a resume has lost.

The entry is in the first parameter group, under the key "chorale RANK", because checkpoint libraries keep the groups'
keys. It is a tuple of one dictionary, which torch.distributed.checkpoint stores whole. entry_of() lists the fields.
Layout 1 has no number, stands under the state's key "chorale", and has only "steps", "rates" and "vectors".
Layout 2 lacks "moments", "shared" and "live": its "vectors" are the library's whole state.
"""

import sys
import weakref
from typing import Any, Callable, Dict, List, Optional

import torch
from torch import Tensor

from .. import Error
from . import _ddp, _job
from ._replica import assign, checksum, clones
from ._sharded import local
from ._training import Training

LAYOUT = 3
Entry = Dict[str, Any]
# What optimizers have loaded before their training exists. None stands for a checkpoint without an entry.
loaded: "weakref.WeakKeyDictionary[torch.optim.Optimizer, Optional[Entry]]" = (
    weakref.WeakKeyDictionary()
)
_PREFIX = "chorale "
_RANK_AT = 24  # the offset of the rank in the library's state


def _moments(training: Training, optimizer: torch.optim.Optimizer) -> List[Dict[Any, Tensor]]:
    """torch.save() stores these tensors only once. torch.distributed.checkpoint stores them for every rank."""
    return [
        {
            key: local(value).detach()
            for key, value in optimizer.state.get(p, {}).items()
            if isinstance(value, Tensor)
        }
        for p in training.replica.trained
    ]


def _sum(moments: List[Dict[Any, Tensor]]) -> int:
    return checksum(
        *(value for state in moments for _, value in sorted(state.items()) if value.numel() > 1)
    )


def entry_of(training: Optional[Training], optimizer: torch.optim.Optimizer) -> Entry:
    """This is not collective."""
    entry: Entry = {
        "layout": LAYOUT,
        "steps": 0,
        "rates": [],
        "vectors": torch.zeros(0, dtype=torch.uint8, device="cpu"),
    }
    if training is None:
        return entry
    replica, engine = training.replica, training.engine
    shared, moments = training.outputs.shared(), _moments(training, optimizer)
    with training.outputs.own_model():
        entry.update(
            steps=training.steps,
            rates=replica.rates,
            **(training.last_state or (engine.save() if engine else {})),
        )
        weights = [checksum(value) for value in replica.values] if len(entry["vectors"]) else []
    if engine and weights:
        entry.update(
            method=engine.name,
            ranks=list(training.ranks),
            rank=_job.place()[0],
            optimizer=_sum(moments),
            moments=[] if engine.replicated else moments,
            weights=weights,
            statistics=clones(replica.statistics()),
            shared=[
                checksum(part.to(value.dtype)) for part, value in zip(shared or (), replica.values)
            ],
        )
    return entry


def insert(state: dict, entry: Entry) -> dict:
    if not state.get("param_groups"):
        return state
    first, *others = state["param_groups"]
    first = {key: value for key, value in first.items() if not str(key).startswith(_PREFIX)}
    return {**state, "param_groups": [{**first, f"{_PREFIX}{_job.place()[0]}": (entry,)}, *others]}


def extract(groups: List[dict]) -> Optional[Entry]:
    """Remove the entries from an optimizer's groups. Return this rank's, or else any."""
    entries = {
        key: group.pop(key)[0]
        for group in groups
        for key in list(group)
        if str(key).startswith(_PREFIX)
    }
    entry = entries.get(f"{_PREFIX}{_job.place()[0]}") or next(iter(entries.values()), None)
    if entry and entry.get("layout", 1) > LAYOUT:
        raise Error(
            f"load: the method's state has layout {entry['layout']}, from a newer chorale: update it"
        )
    return entry


def expect_loss(training: Training) -> None:
    """The optimizer has a history, but the method has none."""

    def check() -> None:
        engine = training.open()
        if engine.keeps_state and training.steps == 0:
            _job.warn(
                f"the checkpoint has no state of {engine.name}: its own vectors start anew from the loaded weights"
            )

    training.at_next_step.append(check)


def _start_anew(training: Training, cause: str) -> None:
    name = training.open().name
    training.close()
    _job.warn(
        f"the saved state of {name} is lost, and the method starts anew from the loaded weights: {cause}"
    )


def _recogniser(training: Training, entry: Entry) -> Callable[[], bool]:
    """Each tensor must be a saved one of any worker, because DDP and checkpoint libraries spread one worker's model."""
    saved = list(
        zip(_job.gather(training.group, *entry["weights"]), entry.get("shared") or entry["weights"])
    )
    return lambda: all(
        checksum(value) in (*own, shared)
        for value, (own, shared) in zip(training.replica.values, saved)
    )


def _restore_moments(training: Training, entry: Entry) -> None:
    """This is collective. torch.distributed.checkpoint has given every worker the first replica's optimizer."""
    moments = _moments(training, training.replica.optimizer)
    found, saved = _job.gather(training.group, _sum(moments), entry["optimizer"])
    merged = len(set(found)) == 1 < len(set(saved))
    for state, own in zip(
        moments, entry.get("moments", []) if merged and found[0] == saved[0] else []
    ):
        assign(
            [state[key] for key in own if key in state], [own[key] for key in own if key in state]
        )
    if any(_job.gather(_job.group(), merged and _sum(moments) != entry["optimizer"])[0]):
        for state in (
            moments if entry["layout"] < 3 else ()
        ):  # One worker's mean over another's squares has no bound.
            state.get("exp_avg", torch.empty(0)).zero_()
        _job.warn(
            f"the checkpoint has merged the workers' optimizer states, which differ under {training.open().name}: "
            "the method's own state is whole"
            + ", and Adam's first moments start at 0"
            * (entry["layout"] < 3)
        )


def show(training: Training, entry: Entry) -> None:
    training.open().show()
    assign(training.replica.statistics(), entry.get("statistics", []))


def resume(training: Training, entry: Entry, strict: bool) -> None:
    """This is collective. If `strict`, an unfit state of this rank raises Error, and a fit one sets the weights."""
    if not len(entry["vectors"]) or training.is_averaged():
        if training.spec is None or _job.allreduce_of(training.spec):
            training.steps = entry["steps"]
        elif entry["steps"]:
            expect_loss(training)
        return
    engine, rank, problem = training.open(), _job.place()[0], None
    writer = (
        entry["rank"]
        if "rank" in entry
        else int.from_bytes(
            bytes(entry["vectors"][_RANK_AT : _RANK_AT + 4].tolist()), sys.byteorder
        )
    )
    steps, foreign = _job.gather(_job.group(), entry["steps"], writer != rank)
    if len(set(steps)) > 1:
        raise Error(
            f"load: the workers' states are of steps {min(steps)} to {max(steps)}: load the same step on all"
        )
    try:
        if entry.get("ranks", training.ranks)[0] != training.ranks[0] and (
            _job.replica_size() == 1 or not _ddp.claims(training.replica.trained)
        ):
            raise Error("load: the state is of another shard: save one state per rank")
        engine.load(entry, any(foreign))
    except Error as error:
        if error.status not in ("usage", "refused"):
            raise
        problem = error
    failed = _job.gather(_job.group(), problem is not None)[0]
    cause = (
        str(problem or f"rank {list(failed).index(1)} has no state of its own: save one per rank")
        if any(failed)
        else ""
    )
    if cause and strict and not any(foreign):
        training.close()
        raise problem or Error(f"load: {cause}")
    training.steps = entry["steps"]
    if cause:
        _start_anew(training, cause)
        return
    training.replica.rates = entry["rates"]
    if any(foreign) and not (
        engine.replicated and (engine.wire == "f32" or not engine.keeps_state)
    ):
        _job.warn(
            f"the checkpoint has only rank {writer}'s state of {engine.name}: the other workers lose their own "
            "models, optimizer states and residuals, and continue as its copies: save one state per rank to keep them"
        )
    elif "optimizer" in entry:
        _restore_moments(training, entry)
    fits = _recogniser(training, entry) if "weights" in entry else lambda: True
    training.outputs.after_load = lambda: (
        show(training, entry) if fits() else None
    )  # The model may follow the optimizer.
    if strict or all(_job.gather(_job.group(), fits())[0]):
        show(training, entry)
        return

    def check() -> None:
        if not all(_job.gather(_job.group(), fits())[0]):
            _start_anew(training, "it belongs to other weights")

    training.at_next_step.append(check)
