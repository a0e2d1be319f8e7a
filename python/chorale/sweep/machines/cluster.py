"""Runs a sweep's workers on the nodes of a cluster. See docs/cluster.md.

The host of the sweep may be a login node with another processor and no GPU. So all facts in a
row's key come from the nodes. The key names their kind, not their names, so that a later
allocation resumes the sweep.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import subprocess
import time
from typing import Any, Mapping

from chorale._common import program
from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results import pending
from chorale.results.cells import library_of

from .. import running
from . import allocation, hostfile, launchers, probe
from .launchers import Launcher
from .site_commands import gist

UNKNOWN = pending.UNKNOWN
VISIBLE_S = 70  # NFS caches a folder's entries for up to 60 s.
VISIBLE_POLL_S = 0.5
# A core decodes about 430 of ImageNet's images per second, and an A100 trains on about 2500.
LOADER_CORES = 6
FEEDING_CORES = (
    2  # These drive the GPU and the exchanges, and load no images (nn/train/settings.c).
)
TRANSPORTS_WITHOUT_RDMA = ("tcp", "net", "shm+tcp")

# This script starts one worker. It reads the job's secret from a file, because other users can see
# command lines.
WORKER_SCRIPT = """echo "chorale-worker on $(uname -n)" >&2
CHORALE_MODULES=$(dirname "$0")
CHORALE_JOB_TOKEN=$(cat "$CHORALE_MODULES/token") || exit 1
export CHORALE_MODULES CHORALE_JOB_TOKEN CHORALE_PLUGINS="$CHORALE_MODULES/plugins"
cd {folder} 2>/dev/null
exec "$@"
"""
# This matches the script's line in stderr, which a launcher may have labelled.
WORKER_HOST = re.compile(r"chorale-worker on (\S+)")


def launcher_of(options: Mapping[str, Any]) -> Launcher:
    """Return the launcher that the sweep's options describe. Raises Failure."""
    text = options["launcher"]
    per_node = options["gpus-per-node"]
    extra = options["launcher-options"] or ()
    if text == "slurm":
        return launchers.Srun(per_node, extra, cuda=options["device"] != "cpu")
    if not launchers.is_mpirun(text):
        return launchers.Template(per_node, extra, text)
    path = options["hostfile"] or hostfile.of_scheduler()
    if not path:
        cure = "add --hostfile=FILE, with one host per line"
        raise Failure(f"--launcher={text} has no hosts: {cure}")
    return launchers.Mpirun(per_node, extra, hostfile.read(path), path, text)


class Cluster:
    """The nodes of a sweep. It has the methods of running.Local."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        self.launcher = launcher_of(options)
        self.name = self.launcher.name
        self.cuda = options["device"] != "cpu" and "measured" in options["modes"]
        # No run can start on a login node, so the sweep submits batch jobs there.
        self.submits = self.name == "slurm" and not allocation.job_number()
        # Without --gpus-per-node, only the probe can show how a template places the workers.
        self.places_freely = self.name == "template" and not options["gpus-per-node"]

        # prepare() sets the remaining attributes. A login node and a dry run never call it.
        self.program_path = ""
        self.data_path = ""
        self.most_workers = 0
        self.found: list[probe.Node] = []
        self.kind = UNKNOWN  # the nodes' processors and GPUs
        self.cores = 0  # of the smallest node; it means nothing while `found` is empty

    def nodes(self, workers: int) -> list[int]:
        """Return the number of workers on each node."""
        return self.launcher.nodes(workers)

    def command(
        self, program_path: str, words: list[str], workers: int, instead: str = ""
    ) -> list[str]:
        """Return the command that runs the program, or one `instead`, as `workers` workers.

        The command works only after prepare(), which writes worker.sh.
        """
        specs = [word.partition("=")[2] for word in words if word.startswith("--allreduce=")]
        uses_mpi = "mpi" in map(library_of, specs)
        prefix = self.launcher.prefix(workers, mpi=uses_mpi)
        script = os.path.join(os.path.dirname(program_path), "worker.sh")
        return [*prefix, "sh", script, instead or program_path, *words]

    def run(
        self, command: list[str], out: str, workers: int, is_script: bool = False
    ) -> dict[str, Any]:
        """Run `chorale train --out=OUT`. Return its summary plus the list `hosts`. Raises Failure.

        The summary comes from its file, because a site's prolog may print to stdout too.
        """
        log_path = f"{out}.log"
        done = running.run_cell(command, log_path)
        if is_script and done.returncode != 0:
            raise running.script_failure(done, log_path)
        _check_run(done, log_path)
        summary_path = os.path.join(out, "summary.json")
        _await_file(summary_path)
        with open(summary_path, encoding="utf-8") as file:
            summary = json.load(file)
        if summary["workers"] != workers:
            cause = f"{command[0]} gave its processes no ranks, so each trained alone"
            raise Failure(f"{cause}: see docs/cluster.md")
        return {**summary, "hosts": probe.sorted_hosts(WORKER_HOST.findall(done.stderr))}

    def counts(self) -> list[int]:
        """Return the default worker counts: powers of two, and all workers of all nodes."""
        if self.launcher.available_nodes is None:
            cure = "name the worker counts, as in --gpus=1..16:x2"
            raise Failure(f"the number of nodes is unknown: {cure}")
        most = self.launcher.available_nodes * self.launcher.per_node
        powers_of_two = {2**exponent for exponent in range(most.bit_length())}
        return sorted(powers_of_two | {most})

    def prepare(self, program_path: str, data_path: str, most_workers: int) -> None:
        """Write the workers' files, and inspect the nodes of the largest run. Raises Failure.

        `data_path` is a path that the nodes must see, or empty. For a template without
        --gpus-per-node this also sets the launcher's `per_node`, which changes nodes().
        """
        self.program_path = program_path
        self.data_path = data_path
        self.most_workers = most_workers
        _write_worker_files(os.path.dirname(program_path))
        self.found = self._inspect_nodes()
        if self.places_freely:
            self.launcher.per_node = max(node.workers for node in self.found)
        if len(self.found) < len(self.nodes(most_workers)):
            raise self.launcher.too_few_nodes(most_workers, f"started on {len(self.found)}")
        self.kind = " + ".join(self._kinds())
        self.cores = self._cores_per_node()

    def _inspect_nodes(self) -> list[probe.Node]:
        return probe.inspect_nodes(
            self.launcher, self.most_workers, self.program_path, self.data_path
        )

    def _kinds(self) -> list[str]:
        """Return the different kinds of node. A GPU counts only if the sweep uses it."""
        kinds = set()
        for node in self.found:
            if self.cuda and node.gpu:
                kinds.add(f"{node.processor}, {node.gpu}")
            else:
                kinds.add(node.processor)
        return sorted(kinds)

    def _cores_per_node(self) -> int:
        # Slurm may confine a task to its share of the node. Other launchers show the whole node.
        if self.launcher.cpus_per_node:
            return self.launcher.cpus_per_node
        return max(1, min(len(node.cores) for node in self._full_nodes()))

    def _full_nodes(self) -> list[probe.Node]:
        most_on_a_node = max(node.workers for node in self.found)
        return [node for node in self.found if node.workers == most_on_a_node]

    def _advice_on_cores(self) -> str:
        """Warn of too few cores to decode images. Slurm and the kernel count hyperthreads too."""
        fullest = self._full_nodes()
        workers = fullest[0].workers
        # A step that does not fill its node is given only its workers' share of the cores.
        allocated = max(1, self.cores * workers // self.launcher.per_node)
        cores = min(allocated, *(node.physical_cores() or allocated for node in fullest))
        wanted = LOADER_CORES + FEEDING_CORES
        if cores >= wanted * workers:
            return ""
        return (
            f"{plural(workers, 'worker')} on a node have {plural(cores, 'core')}, "
            f"but a fast GPU needs about {wanted} without hyperthreads, "
            f"{LOADER_CORES} of them to decode JPEG: allocate whole nodes, or use --data=synthetic"
        )

    def check_again(self) -> None:
        """Raise Failure if a node is lost or the job has expired, as further cells would fail."""
        try:
            self._inspect_nodes()
        except Failure as error:
            cure = "run the same command on working nodes"
            raise Failure(f"stopped, with all rows kept: {cure} ({error})") from None

    def threads(self) -> int | str:
        """Return the default number of compute threads per worker, or UNKNOWN before prepare()."""
        if not self.found:
            return UNKNOWN
        return max(1, self.cores // self.launcher.per_node)

    def advice(self, transport: str | None) -> list[str]:
        """Return what the user should know about these nodes before a long sweep."""
        per_node = self.launcher.per_node
        nodes = plural(len(self.found), "node")
        notes = [f"{self.name}: {nodes} of {self.kind}, --gpus-per-node={per_node}"]
        if len(self._kinds()) > 1:
            notes.append("the nodes differ, so the slowest sets the pace: choose nodes of one kind")
        if self.cuda and self.data_path and (too_few_cores := self._advice_on_cores()):
            notes.append(too_few_cores)
        could_use_rdma = len(self.found) > 1 and all(node.adapter for node in self.found)
        if could_use_rdma and transport in TRANSPORTS_WITHOUT_RDMA:
            notes.append(
                f"the nodes have RDMA ({self.found[0].adapter}), but {transport} leaves it idle: "
                "use --transport=auto"
            )
        return notes

    def key_parts(self) -> dict[str, str]:
        """Return the parts of a row's key that describe the nodes.

        Rows from nodes that differ only in a fact that is missing here count as the same result.
        But stored keys hold these parts, so any change makes all sweeps run their cells again.
        """
        kind = re.sub("[^A-Za-z0-9.]+", "-", self.kind)
        return {"launcher": self.name, "per-node": str(self.launcher.per_node), "processor": kind}


def _write_worker_files(folder: str) -> None:
    """Write the workers' script, and a new secret that only this user can read."""
    script_path = os.path.join(folder, "worker.sh")
    with open(script_path, "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write(WORKER_SCRIPT.format(folder=shlex.quote(os.getcwd())))
    descriptor = os.open(os.path.join(folder, "token"), os.O_WRONLY | os.O_CREAT, 0o600)
    with open(descriptor, "w", encoding="ascii") as file:
        file.write(secrets.token_hex(16))


def _check_run(done: subprocess.CompletedProcess[str], log_path: str) -> None:
    """Raise Refused or Failure if a run on the nodes has failed.

    A launcher passes on its workers' exit code, but also exits with 2 for reasons of its own. That
    must not mark the cell as refused, because the sweep would never run it again. So the code
    counts as chorale's only if chorale has reported an error.
    """
    if done.returncode == 0:
        return
    if program.own_message(done) is not None:
        program.check(done)  # This raises Refused or Failure, by the exit code.
    lines = [line for line in done.stderr.splitlines() if not WORKER_HOST.search(line)]
    cause = gist("\n".join(lines))
    raise Failure(f"{done.args[0]} ended with code {done.returncode}: {cause} ({log_path})")


def _await_file(path: str) -> None:
    """Wait until a file that another node wrote is visible here. Raises Failure."""
    deadline = time.monotonic() + VISIBLE_S
    run_folder = os.path.dirname(path)
    while not os.path.exists(path):
        if time.monotonic() > deadline:
            cure = "use --out=FOLDER on a shared disk"
            raise Failure(f"{path}: not visible here after {VISIBLE_S} s: {cure}")
        time.sleep(VISIBLE_POLL_S)
        # Listing a folder makes NFS refresh its entries.
        for folder in (os.path.dirname(run_folder), run_folder):
            if os.path.isdir(folder):
                os.listdir(folder)
