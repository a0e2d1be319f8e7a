"""Checks that stop a cluster's sweep before it spends queue time or node-hours. See docs/cluster.md.

check_build() needs no node. check_gpus() needs the nodes, and flaw() judges the runs on one node, for which all larger
batch jobs wait. `work` is always the Sweep of __main__.py.
"""

from __future__ import annotations

import glob
import os
from typing import Any, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural

from .running import output_of

MODULES = {
    "cuda": (
        "device-cuda",
        "load CUDA and cuDNN, and run experiments/setup.sh --cuda (see docs/gpu.md)",
    ),
    "nccl": (
        "external-nccl",
        "load NCCL and run experiments/setup.sh --cuda, or leave nccl out of --allreduce",
    ),
    "mpi": (
        "external-*mpi*",
        "load an MPI and run experiments/setup.sh, or leave mpi out of --allreduce",
    ),
}
SMALL_TRAINING = "--model=cnn --image-size=8 --batch=2 --data=synthetic --steps=1 --threads=1 --eval=never --checkpoint=never"


def check_build(settings: Any, cells: Sequence[Any]) -> None:
    """Raise Failure if the options or the build's modules rule out some of these cells on any cluster."""
    measured = [cell for cell in cells if cell.mode == "measured"]
    needed = ["cuda"] if measured and settings.cluster.cuda else []
    needed += sorted({cell.spec for cell in measured if cell.workers > 1} & {"nccl", "mpi"})
    if "mpi" in needed and "cuda" in needed:
        raise Failure(
            "--allreduce=mpi works only with host memory: leave it out, compare with nccl, or use --device=cpu"
        )
    if "nccl" in needed and "cuda" not in needed:
        raise Failure("--allreduce=nccl needs GPU memory: leave it out, or use --device=cuda")
    for name in needed:
        module, cure = MODULES[name]
        if not glob.glob(
            os.path.join(
                glob.escape(os.path.dirname(settings.program.path)), f"chorale-{module}.so"
            )
        ):
            raise Failure(
                f"--{'device' if name == 'cuda' else 'allreduce'}={name}: this build has no module for it: {cure}"
            )
    # A path that is missing here may lie on the nodes' own disks, but only if it is absolute.
    if measured and not any(map(os.path.isabs, settings.options["data"].split(":", 1))):
        code, _, error = output_of(
            [settings.program.path, "data", "inspect", settings.options["data"], "--images=1"]
        )
        if code != 0:
            raise Failure(error.replace("chorale: ", "", 1))


def check_gpus(settings: Any, cells: Sequence[Any]) -> None:
    """Train one small step on the GPUs that these cells need, and on at least one full node. Raises Failure."""
    cluster, options = settings.cluster, settings.options
    counts = [cell.workers for cell in cells if cell.mode == "measured"]
    if not cluster.cuda or not counts:
        return
    workers = max(*counts, min(cluster.launcher.per_node, max(options["gpus"] or counts)))
    # With one GPU per node, no cell on one node would load NCCL.
    spec = "nccl" if workers == 1 and "nccl" in settings.specs else "none"
    out = os.path.join(os.path.dirname(settings.program.path), "gpus")
    words = [
        "train",
        f"--allreduce={spec}",
        *SMALL_TRAINING.split(),
        "--timing-skip=0",
        f"--out={out}",
        "--json",
    ]
    words += [
        f"--{key}={options[key]}"
        for key in ("device", "precision", "transport", "provider", "interface")
        if options[key]
    ]
    try:
        sharing = cluster.run(cluster.command(settings.program.path, words, workers), out, workers)[
            "workers_per_card"
        ]
    except Failure as failure:
        raise Failure(f"a trial step on {plural(workers, 'GPU')} failed: {failure}") from None
    if sharing > 1 and options["device"] == "cuda" and not options["share-gpus"]:
        cure = "allocate more GPUs, lower --gpus-per-node, or add --share-gpus"
        raise Failure(f"a node has fewer GPUs than its {cluster.nodes(workers)[0]} workers: {cure}")


def check_allocation(work: Any, planned: Sequence[Any]) -> None:
    """Check a sweep that has its nodes already. Raises Failure."""
    if missing := [cell for cell in work.missing(planned) if work.settings.on_cluster(cell)]:
        check_build(work.settings, missing)
        check_gpus(work.settings, missing)


def flaw(work: Any, cells: Sequence[Any], pending: Sequence[Any] = ()) -> str:
    """Return why the cells on one node did not pass, or an empty string. The `pending` ones are still to run.

    A few refused cells pass, because some algorithms need certain worker counts."""
    small = [
        cell
        for cell in cells
        if len(work.settings.cluster.nodes(cell.workers)) == 1 and not work.shared(cell)
    ]
    rows = [
        row
        for row in work.rows([cell for cell in small if cell not in pending])
        if row["status"] != "ok"
    ]
    bad = [
        row
        for row in rows
        if row["status"] == "failed" or (row["allreduce"], row["workers"]) == ("none", "1")
    ]
    if not bad and len(rows) == sum(cell.spec != "none" for cell in small):
        bad = rows
    return next(
        (f"{row['allreduce']} on {row['workers']} {row['status']}: {row['reason']}" for row in bad),
        "",
    )
