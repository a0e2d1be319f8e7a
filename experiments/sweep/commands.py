"""Completes a cell's description into the commands that run it.

What is added here follows from the description, but needs an answer of the program: the fastest
schedule, the steps of a method's whole rounds, and the measured number of connections.

The rules and constants of this file are in no key. To change one, make it a field of Defaults, and
let releases.py give the affected cells a new key.
"""

from __future__ import annotations

import math
import os
from typing import Mapping, NamedTuple

from chorale._common import spec as specs
from chorale.results.cells import library_of

from . import connections, scopes
from .cells import Cell
from .defaults import HOST_OVERHEAD_US, Steps
from .describe import describe, folder_of
from .settings import Settings

# A GPU captures a graph at its third use, and the step after an exchange has a graph of its own.
CAPTURE_ROUNDS = 3
# The steps of an asynchronous method differ by chance, and a straggler is in only some of them.
MEETING_STEPS = 32
QUEUE_STEPS = 3  # A late exchange fills the queue of a limited link only in this step.
LAYOUT_OPTIONS = ("nodes", "platform")


class Cycle(NamedTuple):
    """A method repeats itself every `period` steps, from the step `start` on."""

    start: int = 0
    period: int = 1


def _words(options: Mapping[str, object]) -> list[str]:
    return [f"--{name}={text}" for name, text in options.items()]


# ---- chorale sim train ----


def sim_options(settings: Settings, cell: Cell) -> dict[str, str]:
    """Return the description's options. For emulated hosts, this writes their platform file."""
    options = describe(settings, cell).sim
    if cell.link:
        folder = folder_of(settings, cell)
        os.makedirs(folder, exist_ok=True)
        options["platform"] = settings.emulated_hosts(cell).write_platform(folder)
    return options


def layout_words(settings: Settings, cell: Cell) -> list[str]:
    """Return the words that describe the cell's workers, nodes and links."""
    options = sim_options(settings, cell)
    layout = {name: text for name, text in options.items() if name in LAYOUT_OPTIONS}
    return ["-n", str(cell.workers), *_words(layout)]


def full_spec(settings: Settings, cell: Cell) -> str:
    """Return the spec that runs for the cell, with the schedule that the sweep has chosen."""
    if not settings.chooses(cell):
        return cell.spec
    options = sim_options(settings, cell)
    if scopes.GPU_TRAINING in settings.scopes(cell):
        # A real GPU may be far faster than the profile's, and hide less of the exchange.
        options["batch"] = "1"
    if settings.defaults.choice_pays_host and scopes.CPU_TRAINING not in settings.scopes(cell):
        options.setdefault("host-overhead", f"{HOST_OVERHEAD_US}us")
    return settings.forms.best(cell.spec, ["-n", str(cell.workers), *_words(options)])


def sim_words(
    settings: Settings, cell: Cell, changes: Mapping[str, object] | None = None
) -> list[str]:
    """Return the arguments that simulate the cell. `changes` add or replace options."""
    options = {**sim_options(settings, cell), **(changes or {})}
    spec = full_spec(settings, cell)
    return ["sim", "train", f"--allreduce={spec}", "-n", str(cell.workers), *_words(options)]


# ---- chorale train ----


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
        "nodes": settings.nodes(cell),
        "platform": settings.platform_files[0].path,
        "profile": settings.profile.path,
        "steps": 1,
        "segment": 0,
    }
    result = settings.forms.query(["sim", "train", "-n", str(cell.workers), *_words(options)])
    return Cycle(result["cycle_start"], result["cycle_period"])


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
        timed = max(timed, settings.defaults.least_rounds * cycle.period)
        if settings.forms.meets(cell.spec, cell.workers):
            timed = max(timed, MEETING_STEPS)
    is_on_gpus = scopes.GPU_TRAINING in settings.scopes(cell)
    if is_on_gpus and settings.defaults.skips_captures and settings.options["timing-skip"] is None:
        untimed = max(untimed, cycle.start + CAPTURE_ROUNDS * cycle.period + 1)
    # A worker maps a peer's memory on first use. Gossip meets lg n peers in turn, and alternates
    # between two arenas. A limited link hides that.
    mapping_steps = 2 * math.ceil(math.log2(cell.workers))
    untimed = max(untimed, QUEUE_STEPS if cell.link else mapping_steps)
    return whole_rounds(Steps(untimed, timed), cycle)


def train_command(settings: Settings, cell: Cell, out: str, steps: Steps) -> list[str]:
    """Return the command of one run of a real cell, with its launcher."""
    described = describe(settings, cell).train
    options = {
        "allreduce": full_spec(settings, cell),
        "batch": described["batch"],
        "steps": steps.untimed + steps.timed,
        "timing-skip": steps.untimed,
        **described,
    }
    words = ["train", *_words(options)]
    words += connections.words(settings, len(settings.node_sizes(cell)), cell.link_name)
    words += ["--checkpoint=never", "--eval=never", f"--out={out}", "--json"]
    return settings.launcher(cell).command(settings.program.path, words, cell.workers)
