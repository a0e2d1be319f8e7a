"""Keeps a method's state inside the optimizer's state_dict(), and says what a resume has lost.

The entry is in the first parameter group, under the key "chorale RANK", because checkpoint libraries keep the groups'
keys. It is a tuple of one dictionary, which torch.distributed.checkpoint stores whole. entry_of() lists the fields.
Layout 1 has no number, stands under the state's key "chorale", and has only "steps", "rates" and "vectors".
"""
import sys
import weakref
from typing import Any, Dict, List, Optional

import torch

from . import Error, _job
from ._replica import assign, checksum, clones
from ._training import Training

LAYOUT = 2
Entry = Dict[str, Any]
# What optimizers have loaded before their training exists. None stands for a checkpoint without an entry.
loaded: "weakref.WeakKeyDictionary[torch.optim.Optimizer, Optional[Entry]]" = weakref.WeakKeyDictionary()
_PREFIX = "chorale "
_RANK_AT = 24  # the offset of the rank in the library's state


def _moments(training: Training, optimizer: torch.optim.Optimizer) -> int:
    return checksum(*(value for p in training.replica.trained for _, value in sorted(optimizer.state.get(p, {}).items())
                      if isinstance(value, torch.Tensor) and value.numel() > 1))


def entry_of(training: Optional[Training], optimizer: torch.optim.Optimizer) -> Entry:
    """This is not collective."""
    entry: Entry = {"layout": LAYOUT, "steps": 0, "rates": [], "vectors": torch.zeros(0, dtype=torch.uint8, device="cpu")}
    if training is None:
        return entry
    replica, engine = training.replica, training.engine
    entry.update(steps=training.steps, rates=replica.rates, **(engine.save() if engine else {}))
    if engine and len(entry["vectors"]):
        entry.update(method=engine.name, ranks=list(training.ranks), rank=_job.place()[0],
                     optimizer=_moments(training, optimizer),
                     weights=[checksum(value) for value in replica.values], statistics=clones(replica.statistics()))
    return entry


def _is_flattened() -> bool:
    """With flatten_optimizer_state_dict, torch would store the entry once per parameter, and never load it."""
    frame: Any = sys._getframe(1)
    while frame and frame.f_code.co_name != "_get_optim_state_dict":
        frame = frame.f_back
    return getattr(frame and frame.f_locals.get("info"), "flatten_optimizer_state_dict", False)


def insert(state: dict, entry: Entry) -> dict:
    if not state.get("param_groups") or _is_flattened():
        return state
    first, *others = state["param_groups"]
    first = {key: value for key, value in first.items() if not str(key).startswith(_PREFIX)}
    return {**state, "param_groups": [{**first, f"{_PREFIX}{_job.place()[0]}": (entry,)}, *others]}


def extract(groups: List[dict]) -> Optional[Entry]:
    """Remove the entries from an optimizer's groups. Return this rank's, or else any."""
    entries = {key: group.pop(key)[0] for group in groups for key in list(group) if str(key).startswith(_PREFIX)}
    entry = entries.get(f"{_PREFIX}{_job.place()[0]}") or next(iter(entries.values()), None)
    if entry and entry.get("layout", 1) > LAYOUT:
        raise Error(f"load: the method's state has layout {entry['layout']}, from a newer chorale: update it")
    return entry


def expect_loss(training: Training) -> None:
    """The optimizer has a history, but the method has none."""
    def check() -> None:
        engine = training.open()
        if engine.keeps_state and training.steps == 0:
            _job.warn(f"the checkpoint has no state of {engine.name}: its own vectors start anew from the loaded weights")
    training.at_next_step.append(check)


def _start_anew(training: Training, cause: str) -> None:
    name = training.open().name
    training.close()
    _job.warn(f"the saved state of {name} is lost, and the method starts anew from the loaded weights: {cause}")


def _belongs_to_model(training: Training, entry: Entry) -> bool:
    """Each tensor must be some worker's saved one, because DDP and checkpoint libraries spread one worker's model."""
    saved = _job.gather(training.group, *entry["weights"])
    own = all(checksum(value) in each for value, each in zip(training.replica.values, saved))
    return all(_job.gather(_job.group(), own)[0])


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
    writer = entry["rank"] if "rank" in entry else int.from_bytes(bytes(entry["vectors"][_RANK_AT:_RANK_AT + 4].tolist()),
                                                                 sys.byteorder)
    steps, foreign = _job.gather(_job.group(), entry["steps"], writer != rank)
    if len(set(steps)) > 1:
        raise Error(f"load: the workers' states are of steps {min(steps)} to {max(steps)}: load the same step on all")
    try:
        if entry.get("ranks", training.ranks)[0] != training.ranks[0]:
            raise Error("load: the state is of another shard: save one state per rank")
        engine.load(entry, any(foreign))
    except Error as error:
        if error.status not in ("usage", "refused"):
            raise
        problem = error
    failed = _job.gather(_job.group(), problem is not None)[0]
    cause = str(problem or f"rank {list(failed).index(1)} has no state of its own: save one per rank") if any(failed) else ""
    if cause and strict and not any(foreign):
        training.close()
        raise problem or Error(f"load: {cause}")
    training.steps = entry["steps"]
    if cause:
        _start_anew(training, cause)
        return
    training.replica.rates = entry["rates"]
    moments = _moments(training, training.replica.optimizer)
    if any(foreign) and not (engine.replicated and (engine.wire == "f32" or not engine.keeps_state)):
        _job.warn(f"the checkpoint has only rank {writer}'s state of {engine.name}: the other workers lose their own "
                  "models, optimizer states and residuals, and continue as its copies: save one state per rank to keep them")
    elif "optimizer" in entry and any(_job.gather(_job.group(), entry["optimizer"] != moments)[0]):
        _job.warn(f"the checkpoint has merged the workers' optimizer states, which differ under {engine.name}: "
                  "the method's own state is whole: save the optimizer once per rank to keep them")
    if strict or "weights" not in entry or _belongs_to_model(training, entry):
        show(training, entry)
        return

    def check() -> None:  # The script may load its model after the optimizer.
        if not _belongs_to_model(training, entry):
            _start_anew(training, "it belongs to other weights")
    training.at_next_step.append(check)
