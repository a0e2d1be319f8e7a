"""Describes a cell: the key of its row, and the options of its commands.

Both come from one pass over the table of settings, so no setting can reach a command without
reaching the key. A usual setting needs no line here. Stored rows are found by the names and texts
of their keys' parts, so after a change to one the cells run again.
"""

from __future__ import annotations

import hashlib
import os
import re
from typing import Any

from chorale._common.errors import Failure
from chorale.results.cells import SCRIPTS_BACKEND
from chorale.results.keys import ENTRY_PREFIX

from ..command_line import model_size, scopes
from ..command_line.setting import Setting, Use
from ..command_line.setting_table import SETTINGS
from . import connections, run_length
from .cells import BASELINE_SPEC, Cell, Description
from .settings import Settings

FOLDER_DIGITS = 16
# Keys name the release that last changed how their kind of cell runs. So rows from before and after
# such a change are neither ranked together nor reused by --keep.
RULES_OF_SIMULATOR = "0.10.0"
RULES_OF_WORKERS = "0.6.0"  # These train on GPUs, or sleep.


def describe(settings: Settings, cell: Cell) -> Description:
    description = Description(
        cell,
        identity=settings.identities.get(cell.spec, cell.spec),
        kind=settings.kind(cell),
        scopes=settings.scopes(cell),
        parts=_layout_parts(settings, cell),
        train={},
        sim={},
    )
    values = {**settings.options, **_resolved_values(settings, cell)}
    for setting in SETTINGS.values():
        if _applies(setting, description):
            _add_setting(description, setting, setting.text(values[setting.name]))
    _add_workload(settings, description)
    if settings.script:
        description.parts["script"] = settings.script.checksum
    description.parts.update(_timing_parts(settings, cell))
    if settings.chooses(cell):
        description.parts.update(_choice_parts(settings, cell))
    description.parts.update(_rule_parts(description))
    description.parts.update(_origin_parts(settings, cell))
    return description


def key_of(settings: Settings, cell: Cell) -> str:
    return describe(settings, cell).key


def folder_of(settings: Settings, cell: Cell) -> str:
    """Return the folder for the files of a cell's runs."""
    digest = hashlib.sha256(key_of(settings, cell).encode()).hexdigest()
    return os.path.join(settings.folder, "cells", digest[:FOLDER_DIGITS])


# ---- the settings ----


def _applies(setting: Setting, description: Description) -> bool:
    is_spared = setting.spares_baseline and description.cell.workers == 1
    return Use.KEY in setting.use and setting.scope in description.scopes and not is_spared


def _add_setting(description: Description, setting: Setting, text: str | None) -> None:
    if text or setting.key_if_unset:
        description.parts[setting.name] = text or setting.key_if_unset
    own = dict(description.cell.own)
    if setting.name in own:  # The sweep's value stays in the key, and keeps the rivals together.
        text = own[setting.name]
        description.parts[ENTRY_PREFIX + setting.name] = text
    is_spared = setting.spares_control and description.cell.spec == BASELINE_SPEC
    if not text or is_spared:
        return
    if Use.TRAIN in setting.use:
        description.train[setting.passed_as or setting.name] = text
    if Use.SIM in setting.use:
        description.sim[setting.passed_as or setting.name] = text


def _resolved_values(settings: Settings, cell: Cell) -> dict[str, Any]:
    """Return the settings whose defaults depend on the cell, and the checksums of its files."""
    steps = settings.steps(cell.mode)
    return {
        "batch": settings.batch(cell.mode),
        "steps": steps.timed,
        "timing-skip": steps.untimed,
        "threads": settings.threads,
        "transport": settings.transport(cell),
        "emulate": settings.hosts.name,
        "data": settings.data,
        "device": cell.mode.device(settings.options, settings.profile.fingerprint),
        "profile": settings.profile.fingerprint,
        "platform": settings.platform_files[cell.platform].fingerprint,
    }


def _add_workload(settings: Settings, description: Description) -> None:
    """Give the commands a worker's batch and the paths, where the key has totals and checksums."""
    cell, train, sim = description.cell, description.train, description.sim
    is_simulated = scopes.SIMULATED in description.scopes
    train["batch"] = sim["batch"] = str(settings.batch_of(cell))
    train["device"] = cell.mode.device(settings.options, settings.profile.path)
    if "data" in description.parts:
        train["data"] = settings.options["data"]

    platform = settings.platform_files[cell.platform]
    sim["platform"] = platform.path if "latency" in description.parts else platform.original
    if settings.nodes(cell):
        sim["nodes"] = settings.nodes(cell)
    if is_simulated and model_size.is_given(settings.options):
        del sim["profile"]
        sim.update({name: description.parts[name] for name in ("parameters", "pass")})
    else:
        sim["profile"] = settings.profile.path
    if cell.spec == SCRIPTS_BACKEND:  # Gloo and NCCL send a large bucket around a ring.
        sim.pop("wire", None)
        sim["as-library"] = "yes"
    if settings.script:  # Its profile tells the simulator the path of the gradients.
        return
    sums_on_cpu = not is_simulated and scopes.GPU_TRAINING not in description.scopes
    if sums_on_cpu:
        sim["reduce-on"] = "platform"
    if not is_simulated:  # chorale train runs the cell, whatever model it replays.
        sim["staging"] = "none" if sums_on_cpu else "segments"


# ---- the other parts of the key ----


def _layout_parts(settings: Settings, cell: Cell) -> dict[str, str]:
    """Describe the workers, their nodes and the links between these."""
    parts = {"workers": str(cell.workers)}
    per_node = settings.options["gpus-per-node"]
    if cell.link:
        parts.update(link=cell.link_name, nodes=settings.nodes(cell))
    elif settings.on_cluster(cell):  # _origin_parts() has the size of a node.
        measures_connections = settings.default_connections == connections.AUTO
        if measures_connections and len(settings.node_sizes(cell)) > 1:
            parts["connections"] = connections.AUTO  # The option replaces this.
    elif not cell.mode.is_on_platform:
        if len(settings.node_sizes(cell)) > 1:
            parts["nodes"] = settings.nodes(cell)
    elif cell.platform > 0:  # runs.chosen() knows a further platform by this part.
        parts["nodes"] = settings.nodes(cell) or "auto"
    elif per_node and cell.workers > 1:
        parts["per-node"] = str(per_node)
    if cell.mode.has_peers:  # Both also pair its rows with the simulated ones.
        parts["platform"] = settings.platform_files[cell.platform].fingerprint
        parts["profile"] = settings.profile.fingerprint
    return parts


def _timing_parts(settings: Settings, cell: Cell) -> dict[str, str]:
    """A method may run more steps than the settings say. One worker only copies the baseline."""
    if not cell.mode.starts_workers or settings.kind(cell) != "method" or cell.workers == 1:
        return {}
    try:
        steps = run_length.steps_of(settings, cell)
    except Failure:
        return {}  # The cell's run meets the same error, and reports it.
    return {"run-length": f"{steps.untimed}+{steps.timed}"}


def _choice_parts(settings: Settings, cell: Cell) -> dict[str, str]:
    """The chosen schedule follows from the rest of the key, and from the simulator's files."""
    key_has_their_contents = not cell.mode.starts_workers or cell.mode.is_predicted
    if key_has_their_contents or cell.mode.runs_script:
        return {"schedule": "best"}
    files = f"{settings.platform_files[0].fingerprint},{settings.profile.fingerprint}"
    return {"schedule": "best", "chosen-for": files}


def _rule_parts(description: Description) -> dict[str, str]:
    """A real cell depends on the simulator only by its schedule, and stays with its rivals."""
    if scopes.SIMULATED in description.scopes:
        return {"defaults": RULES_OF_SIMULATOR}
    parts = {}
    if scopes.CPU_TRAINING not in description.scopes:
        parts["defaults"] = RULES_OF_WORKERS
    if "schedule" in description.parts:
        parts["chosen-by"] = RULES_OF_SIMULATOR
    return parts


def _origin_parts(settings: Settings, cell: Cell) -> dict[str, str]:
    """Describe the build and the machine. Simulated results do not depend on the machine."""
    build = settings.program.hash
    loads_modules = scopes.GPU_TRAINING in settings.scopes(cell) or settings.uses_library(cell)
    if loads_modules and cell.mode.starts_workers:
        build += f"+{settings.program.modules_hash}"
    if not cell.mode.starts_workers:
        return {"program": build}
    if settings.cluster:
        return {"program": build, **settings.cluster.key_parts()}
    processor = re.sub(r"[^A-Za-z0-9.]+", "-", settings.processor)
    return {"program": build, "host": settings.host, "processor": f"{processor}*{settings.cores}"}
