"""Checks that stop a cluster's sweep before it spends queue time or node-hours.

check_build() needs no node. check_nodes() and check_gpus() need the nodes. flaw() judges the runs
on one or two nodes, for which the larger batch jobs wait. `settings` is always a Settings.
See docs/cluster.md.
"""

from __future__ import annotations

import glob
import os
from typing import Any, NamedTuple, Sequence

from chorale._common.errors import Failure
from chorale.results.cells import library_of, name_of

from .. import running
from ..grid.cells import BASELINE_SPEC, Cell
from ..machines.cluster import UNKNOWN
from ..running import log
from ..store.work import Row, Work
from . import slow_paths, trial


class Module(NamedTuple):
    """A plug-in that a build has only if its library was found."""

    option: str  # the option that needs it
    file_pattern: str
    cure: str


CUDA = Module(
    option="--device=cuda",
    file_pattern="chorale-device-cuda.so",
    cure="load CUDA and cuDNN, and run experiments/setup.sh --cuda (see docs/gpu.md)",
)
NCCL = Module(
    option="--allreduce=nccl",
    file_pattern="chorale-external-nccl.so",
    cure="load NCCL and run experiments/setup.sh --cuda, or leave nccl out of --allreduce",
)
MPI = Module(
    option="--allreduce=mpi",
    file_pattern="chorale-external-*mpi*.so",
    cure="load an MPI and run experiments/setup.sh, or leave mpi out of --allreduce",
)


def check_allocation(work: Work, planned: Sequence[Cell]) -> None:
    """Check a sweep that has its nodes already. Raises Failure."""
    missing = [cell for cell in work.missing(planned) if work.settings.on_cluster(cell)]
    if missing:
        check_build(work.settings, missing)
        check_gpus(work.settings, missing)


def check_build(settings: Any, cells: Sequence[Cell]) -> None:
    """Raise Failure if the options or the build rule out some of these cells on any cluster."""
    measured = [cell for cell in cells if cell.mode.trains_model]
    if not measured:
        return
    program_folder = glob.escape(os.path.dirname(settings.program.path))
    for module in _needed_modules(measured, settings.cluster.cuda):
        if not glob.glob(os.path.join(program_folder, module.file_pattern)):
            raise Failure(f"{module.option}: this build has no module for it: {module.cure}")
    # A data set that is missing here may lie on the nodes' own disks, if its path is absolute.
    data = settings.options["data"]
    if not _absolute_path_in(data):
        command = [settings.program.path, "data", "inspect", data, "--images=1"]
        running.check(running.run_query(command))


def _needed_modules(measured: Sequence[Cell], cuda: bool) -> list[Module]:
    """Return the modules that these cells load. Raises Failure if one does not suit the device."""
    libraries = {library_of(cell.spec) for cell in measured if cell.workers > 1}
    modules = [CUDA] if cuda else []
    if "mpi" in libraries:
        if cuda:
            cure = "leave it out, compare with nccl, or use --device=cpu"
            raise Failure(f"--allreduce=mpi works only with host memory: {cure}")
        modules.append(MPI)
    if "nccl" in libraries:
        if not cuda:
            raise Failure("--allreduce=nccl needs GPU memory: leave it out, or use --device=cuda")
        modules.append(NCCL)
    return modules


def _absolute_path_in(data: str) -> str:
    """Return the path in --data=PATH or --data=FORMAT:PATH if it is absolute, and else ""."""
    for part in data.split(":", 1):
        if os.path.isabs(part):
            return part
    return ""


def check_nodes(settings: Any, planned: Sequence[Cell], least_workers: int = 1) -> None:
    """Inspect the cluster's nodes, and put the facts about them into the settings. Raises Failure.

    These facts are part of the row keys, so this must precede any search for a cell's row. A dry
    run and a login node cannot reach the nodes, so the facts stay UNKNOWN there.
    `least_workers` covers a trial that is larger than the cells.
    """
    cluster = settings.cluster
    options = settings.options
    counts = [cell.workers for cell in planned if settings.on_cluster(cell)]
    most_workers = max([least_workers, *counts])
    cluster.launcher.check_size(most_workers)
    data_path = _absolute_path_in(options["data"] or "")
    if data_path and "data" not in options["given"]:
        log(f"without --data, the nodes train on this host's Fashion-MNIST in {data_path}")
    if not options["dry-run"]:
        cluster.launcher.find()
    reaches_nodes = not options["dry-run"] and not cluster.submits
    if reaches_nodes:
        cluster.prepare(settings.program.path, data_path, most_workers)
        for note in cluster.advice(options["transport"] or options["provider"]):
            log(note)
    elif data_path and not os.path.exists(data_path):
        settings.data = UNKNOWN  # The data set may lie on the nodes' own disks.
    settings.use_nodes()


def check_gpus(settings: Any, cells: Sequence[Cell]) -> None:
    """Train one small step on the GPUs that these cells need. Raises Failure.

    check_nodes() must have run, because it writes the script that starts a worker.
    """
    cluster = settings.cluster
    options = settings.options
    counts = [cell.workers for cell in cells if cell.mode.trains_model]
    if not cluster.cuda or not counts:
        return
    # The job on one node vouches for the larger jobs, so it fills its node as far as they will.
    most_of_sweep = max(options["gpus"] or counts)
    most_per_node = min(cluster.launcher.per_node, most_of_sweep)
    workers = max(*counts, most_per_node)
    summary = trial.of_gpus(settings, workers)
    # With --device=cuda:NUMBER, the user has put all workers on one GPU.
    may_share = options["share-gpus"] or options["device"] != "cuda"
    if summary["workers_per_card"] > 1 and not may_share:
        cure = "allocate more GPUs, lower --gpus-per-node, or add --share-gpus"
        raise Failure(f"a node has fewer GPUs than its {cluster.nodes(workers)[0]} workers: {cure}")


def flaw(work: Work, cells: Sequence[Cell], nodes: int, pending: Sequence[Cell] = ()) -> str:
    """Return why the cells on so many nodes did not pass, or "". The `pending` ones are to run.

    A failed cell and a slow path do not pass. Some algorithms need certain worker counts, so
    refused cells pass, unless the baseline or all the algorithms on one node were refused. Copies
    of another cell's row do not count, so work.missing() must have seen these cells.
    """
    of_size = [cell for cell in cells if slow_paths.nodes_of(work.settings, cell) == nodes]
    with_own_run = [cell for cell in of_size if not work.shared(cell)]
    finished = [cell for cell in with_own_run if cell not in pending]
    not_ok = [row for row in work.rows(finished) if row["status"] != "ok"]
    for row in not_ok:
        is_baseline = row["allreduce"] == BASELINE_SPEC and row["workers"] == "1"
        if row["status"] == "failed" or is_baseline:
            return _describe(row)
    exchanging = [cell for cell in with_own_run if cell.spec != BASELINE_SPEC]
    all_were_refused = len(not_ok) == len(exchanging)  # The loop has ruled out failed cells.
    if nodes == 1 and not_ok and all_were_refused:
        return _describe(not_ok[0])
    return slow_paths.in_rows(work, finished)


def _describe(row: Row) -> str:
    return f"{name_of(row)} on {row['workers']} {row['status']}: {row['reason']}"
