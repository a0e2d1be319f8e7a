"""Warns about the options that have no effect on a sweep's cells."""

from __future__ import annotations

from typing import Any, Mapping, Sequence

from chorale._common.errors import Failure, Refused

from ..command_line import scopes
from ..command_line.options import SCRIPT_RESULTS, is_by_script
from ..command_line.setting_table import SETTINGS
from .cells import Cell
from .settings import Settings


def _limits_connections(settings: Settings, platform: str) -> bool:
    words = ["sim", "train", "-n", "1", f"--platform={platform}", "--parameters=1", "--pass=1s"]
    try:
        return settings.forms.query(words)["connections"] is not None
    except (Failure, Refused):
        return True  # The cells report what is wrong with the platform.


def _uses_connections(settings: Settings, cell: Cell) -> bool:
    if cell.workers == 1:
        return False
    if not cell.mode.starts_workers:
        return _limits_connections(settings, settings.platform_files[cell.platform].path)
    has_hosts = bool(cell.link) or settings.on_cluster(cell)
    return has_hosts or settings.transport(cell) not in ("auto", "shm")


def _scopes(settings: Settings, planned: Sequence[Cell], argv: Sequence[str]) -> set[scopes.Scope]:
    """Return the scopes that the sweep, or any of its cells, is in."""
    options, cluster = settings.options, settings.cluster
    of_cells = {scope for cell in planned for scope in settings.scopes(cell)}
    # The simulator chooses the allreduce of these cells.
    choosing = [cell for cell in planned if settings.chooses(cell)]
    chooses_by_platform = any(not cell.link for cell in choosing)
    is_on_platform = any(cell.mode.is_on_platform for cell in planned)
    has_peers = any(cell.mode.has_peers for cell in planned)
    uses_connections = "connections" in options["given"] and any(
        _uses_connections(settings, cell) for cell in planned
    )
    holds = {
        # On a cluster, the device also selects the default batch and the request for GPUs.
        scopes.USES_DEVICE: any(cell.mode.trains for cell in planned) or cluster is not None,
        scopes.USES_PLATFORM: is_on_platform or chooses_by_platform,
        scopes.USES_PROFILE: bool(choosing)
        or has_peers
        or not all(cell.mode.trains for cell in planned),
        scopes.USES_CONNECTIONS: uses_connections,
        scopes.USES_LAUNCHER: scopes.REAL in of_cells or options["launcher"] == "local",
        scopes.USES_RESULTS: "out" not in options["given"] or options["results"] == SCRIPT_RESULTS,
        scopes.SUBMITS_JOBS: cluster is not None and cluster.submits,
        scopes.BY_SCRIPT: is_by_script(argv),
    }
    return of_cells | {scope for scope in holds if holds[scope]}


def warnings(settings: Settings, planned: Sequence[Cell], argv: Sequence[str]) -> list[str]:
    """Return one line for each cause."""
    options = settings.options
    present = _scopes(settings, planned, argv)
    of_entries = {name for entry in settings.entries for name, _ in entry.own}
    given = options["given"] | of_entries
    flags_by_lack: dict[str, list[str]] = {}
    for name, setting in SETTINGS.items():
        needed = setting.effect or setting.scope
        if name in given and needed not in present:
            flags_by_lack.setdefault(needed.lack, []).append(f"--{name}")
    lines = []
    for lack, flags in flags_by_lack.items():
        verb = "has" if len(flags) == 1 else "have"
        lines.append(f"warning: {', '.join(flags)} {verb} no effect {lack}")
    if len(options["platforms"]) > len(settings.platforms):
        lines.append(
            "warning: only the modes simulated and peers use more than the first --platform"
        )
    if "inject" in given and "simulated-inject" not in given and scopes.SIMULATED in present:
        lines.append("to give the simulations stragglers too, add --simulated-inject")
    return lines


def warnings_of_cluster(options: Mapping[str, Any], rows: Sequence[Mapping[str, str]]) -> list[str]:
    """Return the warnings that only results can give, because the workers choose their network."""
    counts = {str(row["connections"]) for row in rows if row["mode"] != "simulated"} - {""}
    if counts != {"1"} or options["connections"] in (None, "1", "auto"):
        return []
    return ["warning: --connections had no effect on the real runs, because they did not use TCP"]
