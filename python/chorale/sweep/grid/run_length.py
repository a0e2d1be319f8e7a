"""Fits the steps of a real cell's runs to its method.

The result is the part `run-length` of a method's key. So a changed rule here gives new keys to
exactly the cells that it affects.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from chorale._common import spec as specs
from chorale.results.cells import library_of

from ..command_line import scopes
from ..command_line.defaults import Steps
from .cells import Cell
from .settings import Settings

LEAST_ROUNDS = 3  # A periodic method's interval comes from its rounds.
# A GPU captures a graph for each buffer of the weights, which can take three rounds to recur.
CAPTURE_ROUNDS = 3
# The steps of an asynchronous method differ by chance, and a straggler is in only some of them.
MEETING_STEPS = 32
QUEUE_STEPS = 3  # A late exchange fills the queue of a limited link only in this step.


class Cycle(NamedTuple):
    """A method repeats itself every `period` steps, from the step `start` on."""

    start: int = 0
    period: int = 1


def _without_library(method: str) -> str:
    """Most platforms cannot simulate NCCL or MPI, and a cycle does not depend on the allreduce."""
    if not library_of(method):
        return method
    name, options = specs.parse(method)
    return specs.join(name, {**options, "inner": "ring"})


def cycle_of(settings: Settings, cell: Cell) -> Cycle:
    """A simulation of one step reports the cycle of a real cell's method. Raises Failure."""
    if settings.kind(cell) != "method":
        return Cycle()
    options = {
        "allreduce": _without_library(cell.spec),
        "profile": settings.options["profile"] if settings.script else settings.profile.path,
        "steps": 1,
        "segment": 0,
    }
    words = [f"--{name}={text}" for name, text in options.items()]
    result = settings.forms.query(["sim", "train", *settings.layout_words(cell), *words])
    return Cycle(result["cycle_start"], result["cycle_period"])


def _link_steps(settings: Settings, cell: Cell, cycle: Cycle) -> int:
    """Return the steps in which gossip sends f32 to start the links of a format with pages."""
    forms = settings.forms
    wire = dict(cell.own).get("wire", settings.options["wire"])
    traits = forms.entries.get(specs.parse(cell.spec)[0], {}).get("traits", ())
    if not (wire and forms.has_pages(wire) and "mixing" in traits):
        return 0
    layout = settings.layout_words(cell)
    (explained,) = forms.query(["explain", f"--allreduce={cell.spec}", *layout])["rows"]
    turns = max((each.get("period") or 0 for each in explained["exchanges"]), default=0)
    return cycle.start + turns * cycle.period


def whole_rounds(steps: Steps, cycle: Cycle) -> Steps:
    """The first round is untimed, because it never waits for an earlier round's exchange."""
    first_round = cycle.period if cycle.period > 1 else 0
    rounds = math.ceil(steps.timed / cycle.period)
    return Steps(max(steps.untimed, cycle.start + first_round), rounds * cycle.period)


def steps_of(settings: Settings, cell: Cell) -> Steps:
    """Return the steps of each run of a real cell. Raises Failure."""
    untimed, timed = settings.steps(cell.mode)
    if settings.kind(cell) != "method":
        return Steps(untimed, timed)
    cycle = cycle_of(settings, cell)
    if settings.options["steps"] is None:
        timed = max(timed, LEAST_ROUNDS * cycle.period)
        if settings.forms.meets(cell.spec, cell.workers):
            timed = max(timed, MEETING_STEPS)
    is_on_gpus = scopes.GPU_TRAINING in settings.scopes(cell)
    if is_on_gpus and settings.options["timing-skip"] is None:
        untimed = max(untimed, cycle.start + CAPTURE_ROUNDS * cycle.period + 1)
    # A worker maps a peer's memory on first use. Gossip meets lg n peers in turn, and alternates
    # between two arenas. A limited link hides that.
    mapping_steps = 0 if cell.mode.has_peers else 2 * math.ceil(math.log2(cell.workers))
    untimed = max(untimed, QUEUE_STEPS if cell.link else mapping_steps)
    if link_steps := _link_steps(settings, cell, cycle):
        untimed = max(untimed, link_steps + QUEUE_STEPS)
    return whole_rounds(Steps(untimed, timed), cycle)
