"""A trial is one small training step on a cluster's nodes. It tests them, and gives no row.

`settings` is always a Settings, for which preflight.check_nodes() has run.
"""

from __future__ import annotations

import os
from typing import Any

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results.cells import library_of

from ..grid import connections
from ..grid.cells import BASELINE_SPEC

STEP = (
    "--model=cnn --image-size=8 --batch=2 --data=synthetic --steps=1 --threads=1 "
    "--eval=never --checkpoint=never --timing-skip=0"
).split()
NETWORK_NODES = 2  # the fewest nodes that need the network
NETWORK_OPTIONS = ("transport", "provider", "interface")
GPU_OPTIONS = ("device", "precision")


def _train(settings: Any, spec: str, workers: int, folder_name: str) -> Any:
    """Return the summary of the step. Raises Failure."""
    out = os.path.join(os.path.dirname(settings.program.path), folder_name)
    words = ["train", f"--allreduce={spec}", *STEP, f"--out={out}", "--json"]
    is_on_gpus = settings.cluster.cuda and not settings.script  # A script needs no cuDNN module.
    names = (*GPU_OPTIONS, *NETWORK_OPTIONS) if is_on_gpus else NETWORK_OPTIONS
    words += [f"--{name}={settings.options[name]}" for name in names if settings.options[name]]
    nodes = len(settings.cluster.nodes(workers))
    words += connections.words(settings, nodes)
    command = settings.cluster.command(settings.program.path, words, workers)
    summary = settings.cluster.run(command, out, workers)
    connections.remember(settings, summary, nodes)
    return summary


def _has_nccl(settings: Any) -> bool:
    return "nccl" in map(library_of, settings.specs)


def of_gpus(settings: Any, workers: int) -> Any:
    """Return the summary of a step on so many GPUs. Raises Failure."""
    # With one GPU per node, no cell on one node would load NCCL.
    spec = "nccl" if workers == 1 and _has_nccl(settings) else BASELINE_SPEC
    try:
        return _train(settings, spec, workers, "gpus")
    except Failure as failure:
        raise Failure(f"a test step on {plural(workers, 'GPU')} failed: {failure}") from None


def network_workers(settings: Any) -> int:
    """The nodes are full, because some slow paths show only if workers share the adapters."""
    return int(NETWORK_NODES * settings.cluster.launcher.per_node)


def network_specs(settings: Any) -> list[str]:
    """Return one spec for each network that the sweep uses: chorale's own, and NCCL's."""
    uses_nccl = _has_nccl(settings) and settings.cluster.cuda
    if not uses_nccl:
        return ["ring"]
    exchanging = set(settings.specs) - {BASELINE_SPEC}
    has_other_specs = any(library_of(spec) != "nccl" for spec in exchanging)
    return ["ring", "nccl"] if has_other_specs else ["nccl"]


def of_network(settings: Any) -> list[str]:
    """Exchange gradients between two nodes, and return the slow paths taken. Raises Failure."""
    fallbacks: list[str] = []
    for spec in network_specs(settings):
        try:
            summary = _train(settings, spec, network_workers(settings), f"network-{spec}")
        except Failure as failure:
            raise Failure(f"a test step of {spec} on two nodes failed: {failure}") from None
        fallbacks += summary.get("fallbacks", ())
    return list(dict.fromkeys(fallbacks))
