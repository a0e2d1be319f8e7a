"""Runs a sweep's workers on the nodes of a cluster, and checks those nodes first. See docs/cluster.md.

The host of the sweep may be a login node with another processor and no GPU. So all facts in a row's key come from the
nodes. The key names their kind, not their names: a later allocation resumes the sweep.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import subprocess
import time
from dataclasses import dataclass, field
from typing import Any, Iterable, Mapping

from chorale._common.errors import WRONG_USAGE, Failure, Refused
from chorale._common.text import plural

from . import hostfile, launchers
from .launchers import Launcher
from .running import PATIENCE_S, follow_parent, log, run_program

PROBE_S = 180  # time limit for starting one short process per worker
VISIBLE_S = 70  # NFS caches a folder's entries for up to 60 s.
LOADER_CORES = (
    6  # A core decodes about 430 of ImageNet's images per second, and an A100 trains on about 2500.
)
UNKNOWN = "unknown"  # stands in a key for a fact that only the nodes know

# Runs once per worker, without any file of ours. Arguments: a new file in the results folder, the program, the data.
PROBE = r"""
shared=no data=no tries=3
until [ -e "$1" ] || [ $((tries -= 1)) -lt 0 ]; do ls "${1%/*}" >/dev/null 2>&1 || break; sleep 1; done
[ ! -e "$1" ] || shared=yes
[ -n "$3" ] && [ ! -e "$3" ] || data=yes
error=$("$2" --version 2>&1 >/dev/null) && error= || error="exit code $?, ${error:-no message}"
printf 'chorale-node|%s|%s|%s|%s|%s|%s|%s|%s\n' "$(uname -n)" "$shared" "$data" \
    "$(sed -n 's/^Cpus_allowed_list:[[:space:]]*//p' /proc/self/status)" \
    "$(sed -n 's/^model name[^:]*: *//p' /proc/cpuinfo | head -n 1 | grep . || uname -m)" \
    "$(gpus=$(nvidia-smi --query-gpu=name --format=csv,noheader 2>/dev/null) && echo "$gpus" | head -n 1)" \
    "$(ls /sys/class/infiniband 2>/dev/null | head -n 1)" "$(echo "$error" | head -n 1)"
"""

# Starts one worker. The job's secret is read from a file, because other users can see command lines.
WORKER = """echo "chorale-worker on $(uname -n)" >&2
CHORALE_MODULES=$(dirname "$0")
CHORALE_JOB_TOKEN=$(cat "$CHORALE_MODULES/token") || exit 1
export CHORALE_MODULES CHORALE_JOB_TOKEN
cd {folder} 2>/dev/null
exec "$@"
"""


@dataclass
class Node:
    """What the probe found on one node."""

    name: str
    shared: bool  # It sees the results folder.
    has_data: bool
    processor: str
    gpu: str
    adapter: str  # its first RDMA adapter
    error: str  # why the program does not start
    workers: int = 0
    cores: set[int] = field(default_factory=set)  # on which its workers may run


def cores_of(text: str) -> set[int]:
    """Parse a list such as `0-3,8`."""
    ranges = re.findall(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    return {core for first, last in ranges for core in range(int(first), int(last or first) + 1)}


def nodes_of(output: str) -> list[Node]:
    """Parse the probe's lines. A launcher may label them, and add lines of its own."""
    nodes: dict[str, Node] = {}
    for line in output.splitlines():
        fields = line.partition("chorale-node|")[2].split("|", 7)
        if len(fields) == 8:
            name, shared, data, cores, processor, gpu, adapter, error = fields
            node = nodes.setdefault(
                name, Node(name, shared == "yes", data == "yes", processor, gpu, adapter, error)
            )
            node.workers += 1
            node.cores |= cores_of(cores)
    return [nodes[name] for name in in_order(nodes)]


def in_order(names: Iterable[str]) -> list[str]:
    """Sort host names so that node9 comes before node10."""
    return sorted(
        set(names), key=lambda name: re.sub("[0-9]+", lambda digits: digits[0].zfill(12), name)
    )


def some(nodes: list[Node]) -> str:
    return nodes[0].name + (
        f" and {plural(len(nodes) - 1, 'other node')}" if len(nodes) > 1 else ""
    )


def launcher_of(options: Mapping[str, Any]) -> Launcher:
    text, per_node, extra = (
        options["launcher"],
        options["gpus-per-node"],
        options["launcher-options"] or (),
    )
    if text == "slurm":
        return launchers.Srun(per_node, extra, options["device"] != "cpu")
    if not launchers.is_mpirun(text):
        return launchers.Template(per_node, extra, text)
    path = next(filter(None, (options["hostfile"], *map(os.environ.get, hostfile.VARIABLES))), None)
    if not path:
        raise Failure(
            f"--launcher={text} has no hosts: add --hostfile=FILE, with one host per line"
        )
    return launchers.Mpirun(per_node, extra, hostfile.read(path), path, text)


class Cluster:
    """The nodes of a sweep. It acts like running.Local. `submits` is True on a login node, where no run can start."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        self.launcher = launcher_of(options)
        self.name, self.cuda = (
            self.launcher.name,
            options["device"] != "cpu" and "measured" in options["modes"],
        )
        self.submits = self.name == "slurm" and not launchers.in_allocation()
        self.places_freely = self.name == "template" and not options["gpus-per-node"]
        self.kind = UNKNOWN  # processor and GPU
        self.cores = 0  # of the smallest node
        self.found: list[Node] = []
        self.program = self.data = ""
        self.most = 0  # workers

    def nodes(self, workers: int) -> list[int]:
        return self.launcher.nodes(workers)

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        prefix = self.launcher.prefix(workers, "--allreduce=mpi" in words)
        return [*prefix, "sh", os.path.join(os.path.dirname(program), "worker.sh"), program, *words]

    def run(self, command: list[str], out: str, workers: int) -> dict[str, Any]:
        """Run `chorale train --out=OUT` and return its summary, plus the list `hosts`. Raises Failure. The summary comes
        from the file, because a site's prolog may print to stdout too."""
        code, _, message = run_program(command, f"{out}.log")
        with open(f"{out}.log", encoding="utf-8", errors="replace") as file:
            errors = file.read()
        if code != 0 and message.startswith("chorale: "):
            raise (Refused if code == WRONG_USAGE else Failure)(message)
        if code != 0:
            cause = launchers.gist(re.sub("(?m)^.*chorale-worker on .*$", "", errors))
            raise Failure(f"{command[0]} ended with code {code}: {cause} ({out}.log)")
        await_file(os.path.join(out, "summary.json"))
        with open(os.path.join(out, "summary.json"), encoding="utf-8") as file:
            summary = json.load(file)
        if summary["workers"] != workers:
            raise Failure(
                f"{command[0]} gave its processes no ranks, so each trained alone: see docs/running.md"
            )
        return {**summary, "hosts": in_order(re.findall(r"chorale-worker on (\S+)", errors))}

    def counts(self) -> list[int]:
        """Return the default worker counts: powers of two, and all workers of all nodes."""
        if self.launcher.available is None:
            raise Failure(
                "the number of nodes is unknown: name the worker counts, as in --gpus=1..16:x2"
            )
        most = self.launcher.available * self.launcher.per_node
        return sorted({most, *(1 << power for power in range(most.bit_length()))})

    def prepare(self, program: str, data: str, workers: int) -> None:
        """Write the workers' files beside the sweep's copy of the program, and check the nodes. `data` is a path that
        the nodes must see, or empty. Raises Failure."""
        self.program, self.data, self.most = program, data, workers
        folder = os.path.dirname(program)
        with open(
            os.path.join(folder, "worker.sh"), "w", encoding="utf-8", errors="surrogateescape"
        ) as file:
            file.write(WORKER.format(folder=shlex.quote(os.getcwd())))
        with open(
            os.open(os.path.join(folder, "token"), os.O_WRONLY | os.O_CREAT, 0o600),
            "w",
            encoding="ascii",
        ) as file:
            file.write(secrets.token_hex(16))
        self.found = self.probe()
        fullest = max(node.workers for node in self.found)
        if self.places_freely:
            self.launcher.per_node = fullest
        if len(self.found) < len(self.nodes(workers)):
            raise self.launcher.too_few(workers, f"started on {len(self.found)}")
        kinds = {
            node.processor + (f", {node.gpu}" if self.cuda and node.gpu else "")
            for node in self.found
        }
        self.kind = " + ".join(sorted(kinds))
        # Slurm confines a task to its share of the allocation, if at all. Other launchers show the whole node.
        self.cores = (
            self.launcher.cpus
            or min(len(node.cores) for node in self.found if node.workers == fullest)
            or 1
        )

    def probe(self) -> list[Node]:
        """Start a short process in place of each worker of the largest run. Raises Failure if a node is unfit."""
        results = os.path.dirname(os.path.dirname(self.program))
        marker = os.path.join(os.path.dirname(self.program), f"probe-{secrets.token_hex(8)}")
        with open(marker, "w", encoding="ascii"):
            pass
        prefix = self.launcher.prefix(self.most)
        code, output, errors = run_probe(
            [*prefix, "sh", "-c", PROBE, "sh", marker, self.program, self.data]
        )
        os.remove(marker)
        nodes = nodes_of(output)
        if code != 0 or sum(node.workers for node in nodes) != self.most:
            cause = (
                launchers.gist(errors)
                if code != 0
                else f"it started {sum(node.workers for node in nodes)}"
            )
            cure = f"check `{shlex.join(prefix)} hostname`"
            raise Failure(
                f"{prefix[0]} cannot start {plural(self.most, 'worker')} ({cause}): {cure}"
            )
        if blind := [node for node in nodes if not node.shared]:
            raise Failure(
                f"{results}: not visible on {some(blind)}: use --results=FOLDER on a file system that all nodes share"
            )
        if broken := [node for node in nodes if node.error]:
            cure = "build it for the nodes, or load its libraries"
            raise Failure(f"chorale does not start on {some(broken)} ({broken[0].error}): {cure}")
        if empty := [node for node in nodes if not node.has_data]:
            raise Failure(
                f"{self.data}: not visible on {some(empty)}: use --data=PATH on a shared disk, or --data=synthetic"
            )
        return nodes

    def check_again(self) -> None:
        """Raise Failure if the nodes are gone. After a lost node or an expired job, all further cells would fail."""
        try:
            self.probe()
        except Failure as error:
            raise Failure(
                f"stopped, with all rows kept: run the same command on working nodes ({error})"
            ) from None

    def threads(self) -> int | str:
        """Return the default number of compute threads per worker."""
        return max(1, self.cores // self.launcher.per_node) if self.found else UNKNOWN

    def advice(self, transport: str | None) -> list[str]:
        """Return what the user should know about these nodes before a long sweep."""
        notes = [
            f"{self.name}: {plural(len(self.found), 'node')} of {self.kind}, --gpus-per-node={self.launcher.per_node}"
        ]
        if " + " in self.kind:
            notes.append("the nodes differ, so the slowest sets the pace: choose nodes of one kind")
        if self.cuda and self.data and self.cores < LOADER_CORES * self.launcher.per_node:
            need = f"a fast GPU needs about {LOADER_CORES} to decode JPEG: allocate whole nodes, or use --data=synthetic"
            notes.append(
                f"{plural(self.launcher.per_node, 'worker')} on a node have {plural(self.cores, 'core')}, but {need}"
            )
        if (
            transport in ("tcp", "net", "shm+tcp")
            and len(self.found) > 1
            and all(node.adapter for node in self.found)
        ):
            notes.append(
                f"the nodes have RDMA ({self.found[0].adapter}), but {transport} leaves it idle: use --transport=auto"
            )
        return notes

    def key_parts(self) -> list[str]:
        kind = re.sub("[^A-Za-z0-9.]+", "-", self.kind)
        return [f"launcher={self.name}", f"per-node={self.launcher.per_node}", f"processor={kind}"]


def reach_nodes(settings: Any, planned: Iterable[Any]) -> None:
    """Check the cluster, unless this is a dry run or a login node, and adopt what is known about its nodes."""
    cluster, options = settings.cluster, settings.options
    most = max(cell.workers for cell in planned if settings.on_cluster(cell))
    path = next((path for path in (options["data"] or "").split(":", 1) if os.path.isabs(path)), "")
    cluster.launcher.check_size(most)
    if path and "data" not in options["given"]:
        log(f"without --data, the nodes train on this host's Fashion-MNIST in {path}")
    if not options["dry-run"]:
        cluster.launcher.find()
    if not options["dry-run"] and not cluster.submits:
        cluster.prepare(settings.program.path, path, most)
        for note in cluster.advice(options["transport"] or options["provider"]):
            log(note)
    elif path and not os.path.exists(path):
        settings.data = UNKNOWN  # The data set may lie on the nodes' own disks.
    settings.use_nodes()


def run_probe(command: list[str]) -> tuple[int, str, str]:
    """Return (exit code, stdout, stderr). The launcher gets SIGTERM first, so that it can end its remote processes."""
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=pipe,
        stderr=pipe,
        text=True,
        errors="replace",
        preexec_fn=follow_parent,
    ) as process:
        try:
            output, errors = process.communicate(timeout=PROBE_S)
            return process.returncode, output, errors
        except subprocess.TimeoutExpired:
            return 1, "", f"no answer within {PROBE_S} s"
        finally:
            process.terminate()
            try:
                process.wait(PATIENCE_S)
            except subprocess.TimeoutExpired:
                process.kill()


def await_file(path: str) -> None:
    """Wait until a file that another node wrote is visible here. Listing a folder makes NFS refresh its entries."""
    deadline = time.monotonic() + VISIBLE_S
    while not os.path.exists(path):
        if time.monotonic() > deadline:
            raise Failure(
                f"{path}: not visible here after {VISIBLE_S} s: use --results=FOLDER on a shared disk"
            )
        time.sleep(0.5)
        for folder in (os.path.dirname(os.path.dirname(path)), os.path.dirname(path)):
            if os.path.isdir(folder):
                os.listdir(folder)
