"""Completes a cell's description into the commands that run it.

What is added here follows from the description, but needs an answer of the program: the fastest
schedule, and the measured number of connections.

How full_spec() chooses is in no key. After a change to that, raise RULES_OF_SIMULATOR in
describe.py.
"""

from __future__ import annotations

import os
from typing import Mapping

from chorale._common import spec as specs
from chorale._places import EXPERIMENTS
from chorale.results.cells import SCRIPTS_BACKEND

from ..command_line import scopes
from ..command_line.defaults import Steps
from ..running import Local
from . import connections
from .cells import Cell
from .describe import describe, folder_of
from .settings import Settings

LAYOUT_OPTIONS = ("nodes", "platform")
# It has the default profile's model. The sweep's copy of the program knows no bundled names.
FAST_PROFILE = str(EXPERIMENTS / "profiles/h100-amp.txt")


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


def exchange_words(settings: Settings, cell: Cell, wire: str, bucket: object) -> list[str]:
    """Return the options with which `chorale explain` sees the buckets of a cell that has run."""
    profile = sim_options(settings, cell).get("profile")
    model = {"profile": profile} if profile else {"bytes": 4 * settings.options["parameters"]}
    options = {**model, "wire": wire, "bucket": bucket or "all"}
    return [*layout_words(settings, cell), *_words(options)]


def full_spec(settings: Settings, cell: Cell) -> str:
    """Return the spec that runs for the cell, with the schedule that the sweep has chosen."""
    if cell.spec == SCRIPTS_BACKEND:
        return "ring"
    if not settings.chooses(cell):
        return cell.spec
    if cell.mode.runs_script:  # A batch job may start before the script has a profile.
        return specs.with_option(cell.spec, "inner", "auto")
    options = sim_options(settings, cell)
    if scopes.GPU_TRAINING in settings.scopes(cell) and not cell.mode.has_peers:
        # A real GPU may be far faster than the profile's, and hide less of the exchange.
        options["batch"] = "1"
        if "profile" not in settings.options["given"]:
            options["profile"] = FAST_PROFILE
    return settings.forms.best(cell.spec, ["-n", str(cell.workers), *_words(options)])


def sim_words(
    settings: Settings, cell: Cell, changes: Mapping[str, object] | None = None
) -> list[str]:
    """Return the arguments that simulate the cell. `changes` add or replace options."""
    options = {**sim_options(settings, cell), **(changes or {})}
    spec = full_spec(settings, cell)
    return ["sim", "train", f"--allreduce={spec}", "-n", str(cell.workers), *_words(options)]


# ---- real workers ----


def _script_command(settings: Settings, cell: Cell, out: str, steps: Steps) -> list[str]:
    script, launcher = settings.script, settings.launcher(cell)
    assert script is not None
    described = describe(settings, cell).train
    is_plain = cell.spec == SCRIPTS_BACKEND or cell.workers == 1
    options = {
        "allreduce": "synchronous" if is_plain else full_spec(settings, cell),
        "wire": None if is_plain else described.get("wire"),
        **{name: described.get(name) for name in ("threads", "interface")},
        "seed": str(settings.options["seed"]),
        **{name: settings.options[name] for name in ("transport", "connections")},
        "per-node": launcher.per_node if isinstance(launcher, Local) else None,
        "timed-from": steps.untimed,
        "timed-to": steps.untimed + steps.timed,
        "out": out,
    }
    values = {"steps": options["timed-to"], "out": out}
    values.update(seed=settings.options["seed"], batch=described["batch"])
    words = script.worker(options, values)
    if isinstance(launcher, Local):
        return [settings.program.path, "run", "-n", str(cell.workers), "--", script.python, *words]
    if settings.cluster:
        return settings.cluster.command(settings.program.path, words, cell.workers, script.python)
    return launcher.command(script.python, words, cell.workers)


def train_command(settings: Settings, cell: Cell, out: str, steps: Steps) -> list[str]:
    """Return the command of one run of a real cell, with its launcher."""
    if cell.mode.runs_script:
        return _script_command(settings, cell, out, steps)
    described = describe(settings, cell).train
    options = {
        "allreduce": full_spec(settings, cell),
        "batch": described["batch"],
        "steps": steps.untimed + steps.timed,
        "timing-skip": steps.untimed,
        **described,
    }
    if scopes.GPU_TRAINING in settings.scopes(cell):
        # In f16, dynamic scaling would make the workers of a method meet in every step.
        options.setdefault("loss-scaling", "fixed")
    words = ["train", *_words(options)]
    if not cell.mode.has_peers:
        words += connections.words(settings, len(settings.node_sizes(cell)), cell.link_name)
    words += ["--checkpoint=never", "--eval=never", f"--out={out}", "--json"]
    return settings.launcher(cell).command(settings.program.path, words, cell.workers)
