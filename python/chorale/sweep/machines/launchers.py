"""Builds the commands that start workers on a cluster: srun, mpirun, or the user's template.

A launcher fills the nodes one after another, with `per_node` workers each. It needs no knowledge
of chorale's options. See docs/cluster.md.
"""

from __future__ import annotations

import os
import re
import shlex
from typing import Mapping, Sequence

from chorale._common.errors import Failure
from chorale._common.nodes import node_sizes
from chorale._common.text import plural

from . import allocation, slurm
from .site_commands import ask, require

# Template.prefix() has a value for each of these.
TEMPLATE_FIELDS = ("{workers}", "{nodes}", "{gpus_per_node}")
# A field of a template is a word in braces. After a dollar sign, that is a shell's variable.
ANY_FIELD = re.compile(r"(?<!\$)\{[\w-]*\}")
# Open MPI forwards only the variables that it is asked to.
FORWARDED = re.compile(
    r"""
      LD_(LIBRARY_PATH|PRELOAD)
    | CHORALE_(DEADLINE|PORT|CUDA_\w+)
    | CUDA_(?!VISIBLE_DEVICES)\w+           # Each node has its own visible devices.
    | (CUDNN|CUBLAS|NCCL)_\w+               # the GPU's libraries
    | (FI|UCX|PSM[23]|MLX5|RDMAV)_\w+       # the network's libraries
    | (OMP|DNNL|ONEDNN)_\w+                 # the processor's libraries
    """,
    re.VERBOSE,
)
# These variables describe the allocation or an enclosing step. srun would apply them to steps of
# another size.
INHERITED = re.compile(
    r"SLURM_(NTASKS|NPROCS|N?TASKS_PER_NODE|DISTRIBUTION|CPU_BIND\w*|(CPUS|TRES)_PER_TASK)"
)
# A step that names no GPUs repeats these requests of its job, even if they do not fit its size.
GPU_REQUESTS = re.compile(r"SLURM_(GPUS(_PER_(TASK|SOCKET))?|(CPUS|NTASKS)_PER_GPU)")
STRAGGLER_WAIT_S = 60  # srun ends the remaining workers this long after the first has exited.


class Launcher:
    """What all launchers have in common. `extra` holds the words of --launcher-options."""

    name = ""  # The column `launcher` holds this.
    cure_for_few_nodes = ""

    def __init__(self, per_node: int, extra: Sequence[str]) -> None:
        self.per_node = per_node
        self.extra = list(extra)
        self.available_nodes: int | None = None  # None if unknown
        self.node_source = ""  # the job or the hostfile that has these nodes
        self.cpus_per_node: int | None = None  # None unless a scheduler has allocated them

    def nodes(self, workers: int) -> list[int]:
        """Return the number of workers on each node. Only the last node can be partly filled."""
        return node_sizes(workers, self.per_node)

    def find(self) -> None:
        """Look for the launcher's program and adapt to its version. Raises Failure.

        Before this call, prefix() gives only a guess that is good enough for a dry run.
        """

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        """Return the words before the worker's command. `mpi` says that workers call MPI_Init."""
        raise NotImplementedError

    def too_few_nodes(self, workers: int, fact: str) -> Failure:
        """Return the error for a run that does not fit. `fact` says how many nodes there are."""
        needed = plural(len(self.nodes(workers)), "node")
        return Failure(
            f"{plural(workers, 'worker')} at {self.per_node} per node need {needed}, but {fact}: "
            f"{self.cure_for_few_nodes}, lower --gpus, or raise --gpus-per-node"
        )

    def check_size(self, workers: int) -> None:
        """Raise Failure if these workers are known to need more nodes than there are."""
        if self.available_nodes is not None and len(self.nodes(workers)) > self.available_nodes:
            raise self.too_few_nodes(workers, f"{self.node_source} has {self.available_nodes}")


class Srun(Launcher):
    """Starts each run as a step of the current Slurm allocation."""

    name = "slurm"
    cure_for_few_nodes = "allocate more nodes"

    def __init__(self, per_node: int | None, extra: Sequence[str], cuda: bool) -> None:
        super().__init__(per_node or 1, extra)
        self.plugins = ["pmi2", "pmix"]  # A dry run assumes these, and find() asks srun.
        # Each step asks for this many GPUs per node. None leaves them to Slurm.
        self.step_gpus: int | None = None
        if allocation.job_number():
            self._adopt_allocation(per_node, cuda)

    def _adopt_allocation(self, per_node: int | None, cuda: bool) -> None:
        """Take the sizes from the allocation. By default, each GPU or task gets one worker."""
        self.available_nodes = allocation.nodes()
        self.node_source = f"job {allocation.job_number()}"
        self.cpus_per_node = allocation.cpus_per_node()
        inherits_request = any(GPU_REQUESTS.fullmatch(name) for name in os.environ)
        gpus = allocation.gpus_per_node() if cuda or inherits_request else None
        if inherits_request:
            self.step_gpus = gpus
        if per_node:
            return
        if cuda and gpus:
            self.per_node = gpus
        else:
            self.per_node = allocation.tasks_per_node() or 1

    def find(self) -> None:
        """Also remove the variables that would mislead srun from this process's environment."""
        require("srun", slurm.CURE_IF_MISSING)
        cure = "check that Slurm works on this host"
        self.plugins = re.findall(r"\w+", ask(["srun", "--mpi=list"], cure, with_stderr=True))
        for name in list(os.environ):
            is_replaced_request = self.step_gpus and GPU_REQUESTS.fullmatch(name)
            if INHERITED.fullmatch(name) or is_replaced_request:
                del os.environ[name]
        # The shell of `srun --pty` is a step, and holds the resources.
        if "SLURM_STEP_ID" in os.environ:
            os.environ["SLURM_OVERLAP"] = "1"

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        words = ["srun", f"--nodes={len(self.nodes(workers))}", f"--ntasks={workers}"]
        words += self._placement(workers)
        if self.step_gpus and not slurm.requests_gpus(self.extra):
            words.append(f"--gpus-per-node={self.step_gpus}")
        plugin = self._plugin(mpi)
        if plugin:
            words.append(f"--mpi={plugin}")
        words.append("--export=ALL")
        # Workers end by themselves when one fails. Killing them would hide a refusal's exit code.
        words += ["--kill-on-bad-exit=0", f"--wait={STRAGGLER_WAIT_S}"]
        return [*words, *self.extra]

    def _placement(self, workers: int) -> list[str]:
        """Return the options that fill the nodes in order, and share out their cores."""
        plane = f"--distribution=plane={self.per_node}"
        if self.cpus_per_node is None:
            return [plane]
        if self.cpus_per_node >= self.per_node:
            return [plane, f"--cpus-per-task={self.cpus_per_node // self.per_node}"]
        # With more tasks than cores, Slurm's plane distribution overfills the first node.
        words = ["--distribution=block", "--overcommit"]
        if workers % self.per_node == 0:
            words.append(f"--ntasks-per-node={self.per_node}")
        return words

    def _plugin(self, mpi: bool) -> str | None:
        """Return the value of --mpi, or None to leave the choice to the user or the site."""
        if "SLURM_MPI_TYPE" in os.environ:
            return None
        # Open MPI needs PMIx. chorale speaks PMI-1 without any library.
        if mpi and "pmix" in self.plugins:
            return "pmix"
        if "pmi2" in self.plugins:
            return "pmi2"
        return None if mpi else "none"


class Mpirun(Launcher):
    """Starts each run on the first hosts of a hostfile, with Open MPI or a relative of MPICH.

    `slots` maps each host to its slots, `hostfile` is their file, and `program` is the mpirun.
    """

    name = "mpirun"
    cure_for_few_nodes = "add hosts"

    def __init__(
        self,
        per_node: int | None,
        extra: Sequence[str],
        slots: Mapping[str, int],
        hostfile: str,
        program: str,
    ) -> None:
        super().__init__(per_node or min(slots.values()), extra)
        self.available_nodes = len(slots)
        self.node_source = hostfile
        self.hosts = list(slots)
        self.program = program
        self.open_mpi = True  # A dry run assumes this, and find() asks the program.

    def find(self) -> None:
        cure = "load or install an MPI (Debian: openmpi-bin), or use another --launcher"
        require(self.program, cure)
        cure = "pass its command as a template: see --help"
        version = ask([self.program, "--version"], cure, with_stderr=True)
        self.open_mpi = re.search("Open ?(MPI|RTE)|Spectrum", version) is not None

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        hosts = ",".join(f"{host}:{count}" for host, count in zip(self.hosts, self.nodes(workers)))
        words = [self.program, "-n", str(workers)]
        if self.open_mpi:
            words += ["--host", hosts, *self._open_mpi_options()]
        else:
            words += ["-hosts", hosts]
        return [*words, *self.extra]

    def _open_mpi_options(self) -> list[str]:
        words = []
        # Open MPI would bind each worker to one core, with all of its threads.
        if not any("bind-to" in word for word in self.extra):
            words += ["--bind-to", "none"]
        for name in sorted(os.environ):
            if FORWARDED.fullmatch(name):
                words += ["-x", name]
        return words


class Template(Launcher):
    """Starts each run with the user's command, after replacing its fields. No shell is involved."""

    name = "template"
    cure_for_few_nodes = "give the launcher more nodes"

    def __init__(self, per_node: int | None, extra: Sequence[str], text: str) -> None:
        super().__init__(per_node or 1, extra)
        self.words = shlex.split(text)

    def find(self) -> None:
        require(self.words[0], "correct the first word of --launcher")

    def prefix(self, workers: int, mpi: bool = False) -> list[str]:
        values = {
            "{workers}": workers,
            "{nodes}": len(self.nodes(workers)),
            "{gpus_per_node}": min(workers, self.per_node),
        }
        words = [ANY_FIELD.sub(lambda field: str(values[field[0]]), word) for word in self.words]
        return [*words, *self.extra]


def is_mpirun(text: str) -> bool:
    """True for the name or the path of an mpirun, such as /opt/bin/mpiexec.hydra."""
    has_fields = "{" in text
    has_its_name = re.fullmatch(r"mpi(run|exec)(\.\w+)?", os.path.basename(text)) is not None
    return has_its_name and not has_fields


def kind(text: str) -> str:
    """Return `local`, `slurm`, `mpirun` or `template` for a value that parse() returned."""
    if text in ("local", "slurm"):
        return text
    return "mpirun" if is_mpirun(text) else "template"


def parse(text: str) -> str:
    """Check the value of --launcher, and return its plain spelling. Raises ValueError."""
    name = text.strip().lower()
    if name in ("srun", "sbatch"):
        return "slurm"
    if name in ("local", "slurm", "mpirun", "mpiexec"):
        return name
    if not is_mpirun(text):
        _check_template(text)
    return text


def _check_template(text: str) -> None:
    fields = ANY_FIELD.findall(text)
    sets_layout = "{nodes}" in fields and "{gpus_per_node}" in fields
    sets_worker_count = "{workers}" in fields or sets_layout
    if not sets_worker_count:
        raise ValueError(
            "use local, slurm, mpirun, or a command with {workers}, "
            "such as 'flux run -N {nodes} -n {workers}'"
        )
    for field in fields:
        if field not in TEMPLATE_FIELDS:
            raise ValueError(f"{field} is unknown: use {', '.join(TEMPLATE_FIELDS)}")
    shlex.split(text)  # This raises ValueError for an open quote.
