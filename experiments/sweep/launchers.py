"""Builds the commands that start workers on a cluster: srun, mpirun, or the user's template. See docs/cluster.md.

A launcher fills the nodes one after another, `per_node` workers each. It needs no knowledge of chorale's options.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
from typing import Mapping, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural

from .running import log

ANSWER_S = 120  # time limit for a query to the scheduler
FIELDS = ("{workers}", "{nodes}", "{gpus_per_node}")
# Open MPI forwards only the variables that it is asked to.
FORWARDED = re.compile(
    r"LD_(LIBRARY_PATH|PRELOAD)|CHORALE_(DEADLINE|PORT)|CUDA_(?!VISIBLE_DEVICES)\w+"
    r"|(CHORALE_CUDA|CUDNN|CUBLAS|NCCL|FI|UCX|PSM[23]|MLX5|RDMAV|OMP|DNNL|ONEDNN)_\w+"
)
# These describe the allocation or an enclosing step. srun would apply them to steps of another size.
INHERITED = re.compile(
    r"SLURM_(NTASKS|NPROCS|N?TASKS_PER_NODE|DISTRIBUTION|CPU_BIND\w*|(CPUS|TRES)_PER_TASK)"
)
# A step that names no GPUs repeats these requests of its job, even if they do not fit the step's size.
GPU_REQUESTS = re.compile(r"SLURM_(GPUS(_PER_(TASK|SOCKET))?|(CPUS|NTASKS)_PER_GPU)")
GPU_OPTIONS = re.compile(r"--gres(=|$)|--gpus|-G")


def gist(text: str) -> str:
    """Return the first sentence of a launcher's error output, as one line. Open MPI wraps it in boxes of dashes."""
    lines = [line.strip() for line in text.splitlines() if line.strip(" -=")]
    errors = [line for line in lines if "error:" in line.lower()]
    return (errors[0] if errors else " ".join(lines).partition(". ")[0])[:300].rstrip(
        "."
    ) or "no message"


def require(command: str, cure: str) -> None:
    if shutil.which(command) is None:
        raise Failure(f"{command}: not found: {cure}")


def ask(command: Sequence[str], cure: str, both: bool = False) -> str:
    """Run a short command and return its output, with stderr if `both`. Raises Failure."""
    # A user's defaults for Slurm's queries, such as SQUEUE_STATES, would hide jobs and partitions.
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("SQUEUE_", "SACCT_", "SINFO_"))
    }
    try:
        done = subprocess.run(
            command,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=ANSWER_S,
            check=False,
        )
    except OSError as error:
        raise Failure(f"{command[0]}: {error.strerror}: {cure}") from None
    except subprocess.TimeoutExpired:
        raise Failure(f"{command[0]}: no answer within {ANSWER_S} s: {cure}") from None
    if done.returncode != 0:
        raise Failure(f"{command[0]} failed ({gist(done.stderr)}): {cure}")
    return done.stdout + done.stderr if both else done.stdout


class Launcher:
    """What all launchers have in common. `extra` holds the words of --launcher-options."""

    name = ""  # for the column `launcher`
    cure = ""  # for too few nodes

    def __init__(self, per_node: int, extra: Sequence[str]) -> None:
        self.per_node, self.extra = per_node, list(extra)
        self.available: int | None = None  # nodes, if known
        self.source = ""  # where that number comes from
        self.cpus = 0  # allocated per node; 0 = unknown

    def nodes(self, workers: int) -> list[int]:
        return [min(self.per_node, workers - first) for first in range(0, workers, self.per_node)]

    def find(self) -> None:
        """Look for the launcher's program and adapt to its version. Raises Failure."""

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        """Return the words before the worker's command. `mpi` is True if the workers call MPI_Init."""
        raise NotImplementedError

    def too_few(self, workers: int, fact: str) -> Failure:
        need = f"{plural(workers, 'worker')} at {self.per_node} per node need {plural(len(self.nodes(workers)), 'node')}"
        return Failure(f"{need}, but {fact}: {self.cure}, lower --gpus, or raise --gpus-per-node")

    def check_size(self, workers: int) -> None:
        if self.available is not None and len(self.nodes(workers)) > self.available:
            raise self.too_few(workers, f"{self.source} has {self.available}")


def in_allocation() -> bool:
    return bool(os.environ.get("SLURM_JOB_ID"))


def smallest(variable: str) -> int:
    """Return the smallest count in a Slurm list such as `72(x2),36`, or 0."""
    return min(
        (int(count) for count in re.findall(r"(?:^|,)([0-9]+)", os.environ.get(variable, ""))),
        default=0,
    )


def gpus_in(text: str) -> int:
    """Return the sum of the counts in a request such as `4`, `a100:4` or `a100:2,v100:2`."""
    return sum(map(int, re.findall(r"(?:^|[,:])([0-9]+)(?=,|$)", text)))


def allocated_gpus() -> int:
    """Return the GPUs of the allocation's smallest node, or 0. After `salloc --gres`, no variable has that number."""
    with contextlib.suppress(Failure):
        job = ask(["scontrol", "--details", "show", "job", os.environ["SLURM_JOB_ID"]], "")
        nodes = re.findall(
            r"(?m)^\s+Nodes=.* GRES=(\S*)", job
        )  # such as gpu:a100:4(IDX:0-3),nic:1(IDX:0)
        counts = [
            sum(map(int, re.findall(r"(?:^|,)gpu:(?:[^:(,]+:)?([0-9]+)\(", node))) for node in nodes
        ]
        if counts := sorted(filter(None, counts)):
            if counts[0] < counts[-1]:
                log(
                    f"the job's nodes have {counts[0]} to {counts[-1]} GPUs, so some stay idle: allocate with --gpus-per-node"
                )
            # With --exclusive a job holds all GPUs of its nodes, but its steps get only the requested ones.
            asked = re.findall(
                r"gpu:(?:[^:,]+:)?([0-9]+)(?=,|$)", "".join(re.findall(r"TresPerNode=(\S+)", job))
            )
            return min(counts[0], sum(map(int, asked)) or counts[0])
    total = gpus_in(os.environ.get("SLURM_GPUS", "")) // (smallest("SLURM_JOB_NUM_NODES") or 1)
    return (
        smallest("SLURM_GPUS_ON_NODE")
        or gpus_in(os.environ.get("SLURM_GPUS_PER_NODE", ""))
        or total
    )


class Srun(Launcher):
    """Starts each run as a step of the current Slurm allocation."""

    name = "slurm"
    cure = "allocate more nodes"

    def __init__(self, per_node: int | None, extra: Sequence[str], cuda: bool) -> None:
        inherits = any(map(GPU_REQUESTS.fullmatch, os.environ))
        gpus = allocated_gpus() if in_allocation() and (cuda or inherits) else 0
        allocated = (gpus if cuda else 0) or smallest("SLURM_NTASKS_PER_NODE")
        super().__init__(per_node or (allocated if in_allocation() else 0) or 1, extra)
        self.step_gpus = gpus if inherits else 0  # per node; 0 leaves the GPUs of a step to Slurm
        self.plugins = ["pmi2", "pmix"]
        if in_allocation():
            self.available = smallest("SLURM_JOB_NUM_NODES") or smallest("SLURM_NNODES") or None
            self.source = f"job {os.environ['SLURM_JOB_ID']}"
            self.cpus = smallest("SLURM_JOB_CPUS_PER_NODE")

    def find(self) -> None:
        require(
            "srun", "run the sweep on a login node of a Slurm cluster, or use another --launcher"
        )
        self.plugins = re.findall(
            r"\w+", ask(["srun", "--mpi=list"], "check that Slurm works on this host", both=True)
        )
        for name in list(os.environ):
            if INHERITED.fullmatch(name) or (self.step_gpus and GPU_REQUESTS.fullmatch(name)):
                del os.environ[name]
        if (
            "SLURM_STEP_ID" in os.environ
        ):  # The shell of `srun --pty` is a step, and holds the resources.
            os.environ["SLURM_OVERLAP"] = "1"

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        words = [
            "srun",
            f"--nodes={len(self.nodes(workers))}",
            f"--ntasks={workers}",
            f"--distribution=plane={self.per_node}",
        ]
        if self.cpus >= self.per_node:
            words += [f"--cpus-per-task={self.cpus // self.per_node}"]
        elif (
            self.cpus
        ):  # With more tasks than cores, Slurm's plane distribution overfills the first node.
            words[-1:] = ["--distribution=block", "--overcommit"]
            words += [] if workers % self.per_node else [f"--ntasks-per-node={self.per_node}"]
        if self.step_gpus and not any(map(GPU_OPTIONS.match, self.extra)):
            words += [f"--gpus-per-node={self.step_gpus}"]
        # chorale speaks PMI-1 without any library. Open MPI needs PMIx.
        wanted = [
            plugin for plugin in (("pmix", "pmi2") if mpi else ("pmi2",)) if plugin in self.plugins
        ]
        if "SLURM_MPI_TYPE" not in os.environ and (wanted or not mpi):
            words += [f"--mpi={(*wanted, 'none')[0]}"]
        # Workers end by themselves when one fails. Killing them would hide the exit code of a refusal.
        return [*words, "--export=ALL", "--kill-on-bad-exit=0", "--wait=60", *self.extra]


class Mpirun(Launcher):
    """Starts each run with the mpirun of Open MPI, or of MPICH and its relatives, on the first hosts of a hostfile."""

    name = "mpirun"
    cure = "add hosts"

    def __init__(
        self,
        per_node: int | None,
        extra: Sequence[str],
        slots: Mapping[str, int],
        source: str,
        program: str,
    ) -> None:
        super().__init__(per_node or min(slots.values()), extra)
        self.hosts, self.program, self.open_mpi = list(slots), program, True
        self.available, self.source = len(slots), source

    def find(self) -> None:
        require(
            self.program, "load or install an MPI (Debian: openmpi-bin), or use another --launcher"
        )
        version = ask(
            [self.program, "--version"], "pass its command as a template: see --help", both=True
        )
        self.open_mpi = re.search("Open ?(MPI|RTE)|Spectrum", version) is not None

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        hosts = ",".join(f"{host}:{count}" for host, count in zip(self.hosts, self.nodes(workers)))
        if not self.open_mpi:
            return [self.program, "-n", str(workers), "-hosts", hosts, *self.extra]
        # Open MPI would bind each worker to one core, with all of its threads.
        binding = [] if any("bind-to" in word for word in self.extra) else ["--bind-to", "none"]
        forwarded = [
            word
            for name in sorted(filter(FORWARDED.fullmatch, os.environ))
            for word in ("-x", name)
        ]
        return [
            self.program,
            "-n",
            str(workers),
            "--host",
            hosts,
            *binding,
            *forwarded,
            *self.extra,
        ]


class Template(Launcher):
    """Starts each run with the user's command, in which FIELDS are replaced. No shell is involved."""

    name = "template"
    cure = "give the launcher more nodes"

    def __init__(self, per_node: int | None, extra: Sequence[str], text: str) -> None:
        super().__init__(per_node or 1, extra)
        self.words = shlex.split(text)

    def find(self) -> None:
        require(self.words[0], "correct the first word of --launcher")

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        words = self.words
        for field, value in zip(
            FIELDS, (workers, len(self.nodes(workers)), min(workers, self.per_node))
        ):
            words = [word.replace(field, str(value)) for word in words]
        return [*words, *self.extra]


def is_mpirun(text: str) -> bool:
    return (
        re.fullmatch(r"mpi(run|exec)(\.\w+)?", os.path.basename(text)) is not None
        and "{" not in text
    )


def kind(text: str) -> str:
    """Return `local`, `slurm`, `mpirun` or `template` for a value that parse() returned."""
    return text if text in ("local", "slurm") else "mpirun" if is_mpirun(text) else "template"


def parse(text: str) -> str:
    """Check the value of --launcher and return its plain spelling. Raises ValueError with the cure."""
    name = {"srun": "slurm", "sbatch": "slurm"}.get(text.strip().lower(), text.strip().lower())
    if name in ("local", "slurm", "mpirun", "mpiexec"):
        return name
    if is_mpirun(text):
        return text
    if "{workers}" not in text and not ("{nodes}" in text and "{gpus_per_node}" in text):
        raise ValueError(
            "use local, slurm, mpirun, or a command with {workers}, such as 'flux run -N {nodes} -n {workers}'"
        )
    for field in re.findall(r"(?<!\$)\{[\w-]*\}", text):
        if field not in FIELDS:
            raise ValueError(f"{field} is unknown: use {', '.join(FIELDS)}")
    shlex.split(text)
    return text
