"""Keeps a method's state inside the optimizer's state_dict(). _resume.py restores it.

The entry is in the first parameter group, under the key "chorale RANK", because checkpoint
libraries keep the groups' keys. It is a tuple of one dictionary, which torch.distributed.checkpoint
stores whole. Releases have stored these fields, so they may only be added to. Use only tensors and
plain Python values, which torch.load() accepts by default:

    layout      the number of the layout
    steps       the steps so far
    rates       each parameter group's learning rate in the last pass
    vectors     the engine's state; empty if there is none, and then no further field follows
    method      the method's name with all options
    ranks       the workers that hold replicas
    rank        the worker that wrote the entry
    optimizer   the checksum of the optimizer's tensors
    moments     those tensors, unless they are equal on all workers
    trained     the indices of the trained parameters among those of the optimizer
    weights     the checksum of each trained parameter
    statistics  the model's floating-point buffers
    shared      like "weights", for the common model if the script saves that
    passes      in which steps each kind of pass has come (reads/_rule.py)

A method of the catalogue adds "live", "live_sum", "equal" and "withheld"
(engines/_builtin_state.py). A method in Python adds "python" and "pending"
(engines/_worker_state.py), and "residuals" and "means" (engines/_worker_exchanges.py). The entry of
a site has no vectors, but adds "job_steps", "position", "borrowed", "job", "rounds" and "outer"
(sites/_site.py), and from layout 6 on "own" (sites/_engine.py).

Layout 1 has no number, is under the state's key "chorale", and has only "steps", "rates" and
"vectors". Layout 2 lacks "moments", "shared" and "live": its "vectors" are the library's whole
state. Layout 3 lacks "pending". Layout 4 lacks "trained", "residuals", "means", "withheld", "job",
"rounds" and "outer". Up to layout 5, a resume from one rank's entry gives all workers that rank's
own model, and not the common one. Layout 6 has "feeding" instead of "passes". Its numbers stand for
lines of the script, and are ignored.
"""

from __future__ import annotations

from typing import Any, Dict, List, MutableMapping, Optional

import torch
from torch import Tensor
from torch.optim import Optimizer

from ... import Error
from ..model._replica import checksum, host_copies, optimized
from ..model._sharded import local
from ..stepping._training import Training

LAYOUT = 7
METHOD = "chorale"  # An entry's key is one of these two kinds, a space and the rank.
RESIDUALS = "chorale-residuals"  # patches/_feedback.py describes these entries.

Entry = Dict[str, Any]
Moments = List[Dict[Any, Tensor]]  # the optimizer's tensors for each trained parameter
# The entries that optimizers have loaded under a launcher, until their trainings resume from them.
# None stands for a checkpoint without an entry.
LoadedEntries = MutableMapping[Optimizer, Optional[Entry]]


def moments_of(training: Training, optimizer: Optimizer) -> Moments:
    """Return views of the optimizer's tensors.

    In an entry they cost nothing under torch.save(), which stores shared memory once.
    torch.distributed.checkpoint stores them for every rank, which is their purpose.
    """
    moments = []
    for parameter in training.replica.trained:
        tensors = {}
        for key, value in optimizer.state.get(parameter, {}).items():
            if isinstance(value, Tensor):
                tensors[key] = local(value).detach()
        moments.append(tensors)
    return moments


def moments_checksum(moments: Moments) -> int:
    """Scalars such as Adam's step count are left out."""
    tensors = []
    for state in moments:
        tensors += [state[key] for key in sorted(state) if state[key].numel() > 1]
    return checksum(*tensors)


def has_vectors(entry: Entry) -> bool:
    """Plain and asynchronous trainings save none."""
    return len(entry["vectors"]) > 0


def trained_in(entry: Entry | None, optimizer: Optimizer) -> list[Tensor]:
    """Return the parameters that the entry's vectors cover, or none if that is unknown."""
    indices = set(entry.get("trained", [])) if entry else set()
    return [p for index, p in enumerate(optimized(optimizer)) if index in indices]


def entry_of(training: Training | None, optimizer: Optimizer) -> Entry:
    """Return this worker's entry. This is not collective."""
    entry: Entry = {
        "layout": LAYOUT,
        "steps": 0,
        "rates": [],
        "vectors": torch.zeros(0, dtype=torch.uint8, device="cpu"),
    }
    if training is None:
        return entry
    replica = training.replica
    engine = training.engine
    moments = moments_of(training, optimizer)
    entry.update(steps=training.steps, rates=replica.rates)
    with training.reads.own_values():
        if training.phase.last_state:  # The training is finished, and a longer run may resume it.
            entry.update(training.phase.last_state)
        elif engine is not None:
            entry.update(engine.save())
        if engine is None or not has_vectors(entry):
            return entry
        weights = [checksum(value) for value in replica.values]
        statistics = host_copies(replica.statistics())
    entry.update(
        method=engine.traits.name,
        ranks=list(training.ranks),
        rank=training.context.rank(),
        optimizer=moments_checksum(moments),
        moments=[] if engine.traits.replicated else moments,
        trained=[index for index, p in enumerate(optimized(optimizer)) if replica.has(p)],
        weights=weights,
        statistics=statistics,
        shared=[checksum(value) for value in training.reads.saved_values()],
        passes=training.reads.passes.save(),
    )
    return entry


def _is_entry_key(key: Any, kind: str) -> bool:
    return str(key).startswith(f"{kind} ")


def insert(state: dict, entry: Entry, rank: int, kind: str = METHOD) -> dict:
    """Return a copy of an optimizer's state_dict() that has this rank's entry and no other."""
    if not state.get("param_groups"):
        return state
    first, *others = state["param_groups"]
    first = {key: value for key, value in first.items() if not _is_entry_key(key, kind)}
    first[f"{kind} {rank}"] = (entry,)
    return {**state, "param_groups": [first, *others]}


def extract(groups: list[dict], rank: int, kind: str = METHOD) -> Entry | None:
    """Remove the entries from an optimizer's groups. Return this rank's, or else any.

    Without an entry the result is None, or an empty dictionary if patches/_dcp.py has emptied the
    one that torch.distributed.checkpoint was to fill. Callers must treat both alike.
    """
    entries = {}
    for group in groups:
        for key in list(group):
            if _is_entry_key(key, kind):
                entries[key] = group.pop(key)[0]
    entry = entries.get(f"{kind} {rank}")
    if not entry:
        entry = next(iter(entries.values()), None)
    if entry and entry.get("layout", 1) > LAYOUT:
        raise Error(
            f"load: the method's state has layout {entry['layout']}, from a newer chorale: "
            "update it"
        )
    return entry


def split(state: dict, rank: int) -> tuple[dict, Entry | None]:
    """Return an optimizer's state_dict() without entries, and this rank's entry as extract() does.

    The caller's dictionaries keep theirs. The entry's "live" vectors move to the host, so that a
    file that the script has loaded onto the device can be freed before the training begins.
    """
    groups = [dict(group) for group in state["param_groups"]]
    entry = extract(groups, rank)
    if not entry:  # Layout 1 has only this key, and so has a Method without a method.
        entry = state.get("chorale")
    plain_state = {**state, "param_groups": groups}
    plain_state.pop("chorale", None)
    if entry and "live" in entry:
        entry = {**entry, "live": {vector: flat.cpu() for vector, flat in entry["live"].items()}}
    return plain_state, entry
