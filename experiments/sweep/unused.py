"""Warns about the options that have no effect on a sweep's cells.

Releases have accepted them, so they are never rejected. `settings` is a cells.Settings.
"""

from __future__ import annotations

from typing import Any, Mapping, NamedTuple, Sequence

from chorale._common.errors import Failure, Refused

from .cells import Cell
from .options import SCRIPT_RESULTS

OF_TRAINING = ("model", "data", "image-size", "precision", "loss-scaling", "loaders", "bn")
OF_TIMING = ("steps", "timing-skip", "repeats", "cell-seconds", "retry")
OF_REAL_WORKERS = (*OF_TIMING, "threads", "transport", "inject")
OF_HOSTS = ("emulate", "connection-rate", "round-trip")
OF_CLUSTERS = ("launcher-options", "hostfile", "interface", "provider", "allow-fallbacks")
OF_BATCH_JOBS = ("partition", "account", "time", "sbatch-options", "wait")


class Scope(NamedTuple):
    options: Sequence[str]
    is_used: bool
    lack: str  # completes "has no effect"


def _limits_connections(settings: Any, platform: str) -> bool:
    words = ["sim", "train", "-n", "1", f"--platform={platform}", "--parameters=1", "--pass=1s"]
    try:
        return settings.forms.query(words)["connections"] is not None
    except (Failure, Refused):
        return True  # The cells report what is wrong with the platform.


def _uses_connections(settings: Any, cell: Cell) -> bool:
    if cell.workers == 1:
        return False
    if cell.mode == "simulated":
        return _limits_connections(settings, settings.platform_files[cell.platform])
    has_hosts = bool(cell.link) or settings.on_cluster(cell)
    return has_hosts or settings.transport(cell) not in ("auto", "shm")


def _scopes(settings: Any, planned: Sequence[Cell], is_by_script: bool) -> list[Scope]:
    options, cluster = settings.options, settings.cluster
    modes = set(options["modes"])
    trains = "measured" in modes
    is_real = modes != {"simulated"}
    submits = cluster is not None and cluster.submits
    # The simulator chooses the allreduce of these cells.
    choosing = [cell for cell in planned if settings.chooses(cell)]
    uses_platform = "simulated" in modes or any(not cell.link for cell in choosing)
    uses_profile = modes != {"measured"} or bool(choosing)
    is_local = options["launcher"] == "local"
    has_own_results = "out" in options["given"] and options["results"] != SCRIPT_RESULTS
    uses_connections = "connections" in options["given"] and any(
        _uses_connections(settings, cell) for cell in planned
    )
    without_tcp = "without TCP, or a simulated platform that limits each connection"
    without_training = "without the mode measured (the other modes use --profile)"
    without_cluster = "without real runs on a cluster (see --launcher and --modes)"
    return [
        Scope(OF_TRAINING, trains, without_training),
        # On a cluster, the device also selects the default batch and the request for GPUs.
        Scope(["device"], trains or cluster is not None, without_training),
        Scope(OF_REAL_WORKERS, is_real, "in the mode simulated, which starts no workers"),
        Scope(["platform"], uses_platform, "without the mode simulated"),
        Scope(["profile"], uses_profile, "in the mode measured, which trains --model"),
        Scope(OF_HOSTS, any(cell.link for cell in planned), "without emulated hosts"),
        Scope(["connections"], uses_connections, without_tcp),
        Scope(["launcher"], is_real or is_local, without_cluster),
        Scope(OF_CLUSTERS, cluster is not None, without_cluster),
        Scope(["share-gpus"], cluster is not None and cluster.cuda, "without training on GPUs"),
        Scope(OF_BATCH_JOBS, submits, "here, because this sweep submits no batch jobs"),
        Scope(["results"], not has_own_results, "together with --out"),
        Scope(["no-setup"], is_by_script, "outside experiments/sweep.sh"),
    ]


def warnings(settings: Any, planned: Sequence[Cell], is_by_script: bool) -> list[str]:
    """Return one line for each cause. `is_by_script` says that sweep.sh has started the sweep."""
    options = settings.options
    flags_by_lack: dict[str, list[str]] = {}
    for scope in _scopes(settings, planned, is_by_script):
        for name in scope.options:
            if name in options["given"] and not scope.is_used:
                flags_by_lack.setdefault(scope.lack, []).append(f"--{name}")
    lines = []
    for lack, flags in flags_by_lack.items():
        verb = "has" if len(flags) == 1 else "have"
        lines.append(f"warning: {', '.join(flags)} {verb} no effect {lack}")
    if len(options["platforms"]) > len(settings.platforms):
        lines.append("warning: only the mode simulated uses more than the first --platform")
    return lines


def warnings_of_cluster(options: Mapping[str, Any], rows: Sequence[Mapping[str, str]]) -> list[str]:
    """Return the warnings that only results can give, because the workers choose their network."""
    counts = {str(row["connections"]) for row in rows if row["mode"] != "simulated"} - {""}
    if counts != {"1"} or options["connections"] in (None, "1", "auto"):
        return []
    return ["warning: --connections had no effect on the real runs, because they did not use TCP"]
