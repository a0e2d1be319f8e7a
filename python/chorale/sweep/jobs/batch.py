"""Submits batch jobs to Slurm, and collects their rows. See docs/cluster.md.

job.py describes a job's folder, and job_plan.py decides which jobs to submit.
"""

from __future__ import annotations

import contextlib
import enum
import glob
import os
import re
import secrets
import shlex
import shutil
import sys
from typing import Any, Mapping, Sequence

from chorale._common import plugins
from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale._places import PACKAGE
from chorale.results.runs import RELEASE

from ..command_line.options import with_options
from ..grid import origin
from ..machines import slurm
from ..machines.site_commands import ask, gist, require
from ..running import log
from ..store import rows
from .job import CellName, Job

SCRIPT = str(PACKAGE / "_start.py")
# `sbatch --parsable` prints NUMBER or NUMBER;CLUSTER. A site's wrapper may print more lines.
SBATCH_ANSWER = re.compile(r"(?m)^([0-9]+)(?:;(\S+))?")
ALL_MEMORY = "--mem=0"  # --exclusive alone grants only the site's default amount.
TRIES_WITH_MEMORY = 2  # A single failure of sbatch may have another cause, such as a busy server.


class Request(enum.Enum):
    """What one of the user's sbatch options decides. Batch._resources() adds the rest."""

    TASK_COUNT = enum.auto()  # the number of tasks, and with it the job's share of a node
    NODE_SHARE = enum.auto()  # how much of a node the job gets
    GPUS_PER_TASK = enum.auto()
    OTHER = enum.auto()


# The longest prefix that an option has decides its kind.
REQUEST_BY_PREFIX = {
    "-n": Request.TASK_COUNT,
    "--ntasks": Request.TASK_COUNT,  # This covers --ntasks-per-node and --ntasks-per-gpu.
    "--tasks-per-node": Request.TASK_COUNT,
    "--ntasks-per-core": Request.NODE_SHARE,
    "--ntasks-per-socket": Request.NODE_SHARE,
    "-c": Request.NODE_SHARE,
    "--cpus-per-": Request.NODE_SHARE,
    "-s": Request.NODE_SHARE,
    "--oversubscribe": Request.NODE_SHARE,
    "--exclusive": Request.NODE_SHARE,
    "--gpus-per-task": Request.GPUS_PER_TASK,
}


def _request_of(option: str) -> Request:
    prefixes = [prefix for prefix in REQUEST_BY_PREFIX if option.startswith(prefix)]
    if not prefixes:
        return Request.OTHER
    return REQUEST_BY_PREFIX[max(prefixes, key=len)]


class Batch:
    """The jobs of one results folder.

    `argv` is the command line that each job repeats, and `per_node` is the workers of a full node.
    """

    def __init__(
        self, options: Mapping[str, Any], argv: Sequence[str], folder: str, per_node: int
    ) -> None:
        self.options = options
        self.argv = list(argv)
        self.folder = folder
        self.per_node = per_node
        self.extra: list[str] = options["sbatch-options"] or []  # the user's own options
        partition = [f"--partition={options['partition']}"] if options["partition"] else []
        self.placement = [*partition, *self.extra]
        # This is one name, a list from which Slurm chooses, or empty for the local cluster.
        self.requested_clusters = (
            slurm.clusters_in(self.extra)
            or os.environ.get("SBATCH_CLUSTERS")
            or os.environ.get("SLURM_CLUSTERS", "")
        )
        paths = glob.glob(os.path.join(glob.escape(folder), "jobs", "*", "job.json"))
        self.jobs = [Job.load(os.path.dirname(path)) for path in sorted(paths)]
        # The states of the jobs in the queue, by name. It is empty until collect() has asked Slurm.
        self.active: dict[str, str] = {}
        self.may_request_memory = not slurm.requests_memory(self.extra)

    def active_jobs(self) -> list[Job]:
        return [job for job in self.jobs if job.name in self.active]

    def kinds(self) -> set[str] | None:
        """Return the kinds of node whose rows count for this sweep, or None if all do.

        A login node cannot see the nodes, so it goes by the jobs that had the same sbatch options.
        Until one of those has started, the set is empty and no row counts.
        """
        was_never_placed = not self.placement and not any(job.placement for job in self.jobs)
        if was_never_placed:
            return None
        outcomes = [job.outcome() for job in self.jobs if job.placement == self.placement]
        return {outcome.kind for outcome in outcomes if outcome.kind}

    def check(self, nodes: int) -> None:
        """Raise Failure if Slurm is missing, or if the partition has fewer nodes."""
        for command in ("sbatch", "squeue", "sinfo"):
            require(command, slurm.CURE_IF_MISSING)
        extra_has_partition = any(word.startswith(("-p", "--partition")) for word in self.extra)
        if self.requested_clusters or extra_has_partition:
            return  # Only sbatch knows which partition applies.
        partitions = self._eligible_partitions()
        if not partitions:
            return
        largest = max(partitions, key=lambda partition: partition.nodes)
        if largest.nodes < nodes:
            raise Failure(
                f"the largest run needs {nodes} nodes at {plural(self.per_node, 'worker')} "
                f"per node, but partition {largest.name} has {largest.nodes}: "
                "use another --partition, lower --gpus, or raise --gpus-per-node"
            )

    def _eligible_partitions(self) -> list[slurm.Partition]:
        """Return the partitions that the user has named, or else the default. Raises Failure."""
        partitions = slurm.partitions()
        wanted = self.options["partition"] or os.environ.get("SBATCH_PARTITION")
        if not wanted:
            return [partition for partition in partitions if partition.is_default]
        named = [partition for partition in partitions if partition.name in wanted.split(",")]
        if not named:
            names = ", ".join(partition.name for partition in partitions)
            raise Failure(f"--partition={wanted}: no such partition: use one of {names}")
        return named

    def collect(self, table: rows.Rows) -> list[Job]:
        """Copy the jobs' new rows into the table. Return the jobs that ended since the last call.

        Raises Failure if Slurm does not answer.
        """
        open_jobs = [job for job in self.jobs if not job.closed]
        # Slurm is asked first, because a job that has left the queue has written all its rows.
        states = {}
        for cluster in {job.cluster for job in open_jobs}:
            states.update(slurm.queue(cluster))
        self.active = {job.name: states[job.name] for job in open_jobs if job.name in states}
        ended = [job for job in open_jobs if job.name not in states]
        for job in self.jobs:
            self._collect_job(job, table, has_ended=job.name not in self.active)
        return ended

    def _collect_job(self, job: Job, table: rows.Rows, has_ended: bool) -> None:
        """Copy the job's rows, and close it if it has ended.

        A closed job is read again if its table has changed, because NFS may show the last row late.
        """
        os.listdir(job.folder)  # This makes NFS refresh the folder's entries.
        try:
            data, job_table = rows.read(job.path("runs.csv"))
        except Failure as error:
            # After a Failure the sweep would still rank the other rows, without this job's.
            sys.exit(f"sweep: {error}")
        if job.closed and len(data) == job.collected:
            return
        for row in map(job.current_row, job_table.rows):
            if job.owns(row) and _supersedes(row, table.by_key.get(row["key"])):
                table.put(row)
        job.collected = len(data)
        job.closed = has_ended
        job.save()
        if job.closed:
            # _write_folder() makes the first copy, and the job's own sweep makes the second.
            for program_copy in ("submitted", origin.COPY):
                shutil.rmtree(job.path(program_copy), ignore_errors=True)

    def plan(self, nodes: int, cells: list[CellName], keys: list[str], data: str) -> Job:
        """Return a new job. Nothing is stored before submit()."""
        name = f"{nodes}-nodes-{secrets.token_hex(4)}"
        return Job(
            name=f"chorale-{name}",
            nodes=nodes,
            cells=cells,
            keys=keys,
            placement=self.placement,
            cluster=self.requested_clusters,
            data=data,
            defaults=RELEASE,
            folder=os.path.join(self.folder, "jobs", name),
        )

    def command(self, job: Job, after: Job | None) -> list[str]:
        """Return the job's sbatch command. Slurm cancels the job unless `after` passes first."""
        words = ["sbatch", "--parsable", f"--job-name={job.name}", f"--nodes={job.nodes}"]
        words += self._resources()
        for name in ("account", "time"):
            if self.options[name]:
                words.append(f"--{name}={self.options[name]}")
        words += [f"--output={_escape_for_sbatch(job.path('log'))}", "--open-mode=append"]
        words += self.placement
        words += self._gpus()
        if after:
            # These override the user's dependency and list of clusters, which `after` has obeyed.
            # In a dry run, no job has a number.
            number = after.number or ("FIRST_JOB" if after.nodes == 1 else "TWO_NODE_JOB")
            words += [f"--dependency=afterok:{number}", "--kill-on-invalid-dep=yes"]
            words += slurm.cluster_option(after.cluster)
        return [*words, job.path("job.sh")]

    def _resources(self) -> list[str]:
        """Return the requests for each node that the user's own sbatch options leave open."""
        requests = {_request_of(word) for word in self.extra}
        whole_nodes = "--exclusive"  # A timing needs them.
        # Slurm assumes one task per node. All its workers would then share one task's resources.
        task_per_worker = f"--ntasks-per-node={self.per_node}"
        if Request.TASK_COUNT in requests:
            words = []
        elif Request.NODE_SHARE in requests:
            words = [task_per_worker]
        elif Request.GPUS_PER_TASK in requests:
            words = [whole_nodes, task_per_worker]
        else:
            words = [whole_nodes]
        if whole_nodes in [*words, *self.extra] and self.may_request_memory:
            words.append(ALL_MEMORY)
        return words

    def _gpus(self) -> list[str]:
        """Return the request for GPUs. It replaces the user's --gres, and so repeats that."""
        if self.options["device"] == "cpu" or slurm.requests_gpus(self.extra):
            return []
        resources = [f"gpu:{self.per_node}", *slurm.resources_in(self.extra)]
        return [f"--gres={','.join(resources)}"]

    def _call_sbatch(self, job: Job, after: Job | None) -> str:
        """Return sbatch's answer. Some sites forbid any request for memory. Raises Failure."""
        cure = "check --partition, --account, --time and --sbatch-options"
        for _ in range(TRIES_WITH_MEMORY):
            try:
                return ask(self.command(job, after), cure)
            except Failure as failure:
                if ALL_MEMORY not in self._resources() or _may_be_queued(job):
                    raise
                cause = str(failure)
        self.may_request_memory = False
        answer = ask(self.command(job, after), cure)
        log(f"warning: the jobs get the site's default memory, because with {ALL_MEMORY} {cause}")
        return answer

    def submit(self, job: Job, after: Job | None, program: str, table: rows.Rows) -> None:
        """Write the job's folder, call sbatch, and store its answer in `job`. Raises Failure."""
        if after:
            job.after = after.name
            job.cluster = after.cluster
        self._write_folder(job, program, table)
        job.save()  # If this process dies during sbatch, the next sweep finds the job by its name.
        try:
            answer = self._call_sbatch(job, after)
        except Failure:
            if not _may_be_queued(job):
                shutil.rmtree(job.folder)
            raise
        accepted = SBATCH_ANSWER.findall(answer)
        if accepted:
            job.number, chosen_cluster = accepted[-1]
            if chosen_cluster:  # The jobs that wait for this one must go to the same cluster.
                job.cluster = chosen_cluster
        job.save()
        self.jobs.append(job)
        self.active[job.name] = "submitted"

    def _write_folder(self, job: Job, program: str, table: rows.Rows) -> None:
        """Write the job's program, its existing rows and its script."""
        # With its own copy of the program and the modules, a rebuild cannot affect the job.
        copy = job.path("submitted")
        shutil.copytree(os.path.dirname(program), copy, symlinks=True)
        with contextlib.closing(rows.Rows(job.folder)) as job_table:
            for row in table.by_key.values():
                if job.owns(row):
                    job_table.put(row)
        copied_program = os.path.join(copy, os.path.basename(program))
        arguments = with_options(self.argv, [f"--job={job.folder}"])
        sweep = [sys.executable, "-B", SCRIPT, "sweep", *arguments]
        script = (
            "#!/bin/sh\n"
            f"cd {shlex.quote(os.getcwd())}\n"
            f"export CHORALE_PROGRAM={shlex.quote(copied_program)}\n"
            f"export CHORALE_MODULES={shlex.quote(copy)}\n"
            f"export {plugins.VARIABLE}={shlex.quote(os.path.join(copy, plugins.FOLDER))}\n"
            f"exec {shlex.join(sweep)}\n"
        )
        rows.store(job.path("job.sh"), os.fsencode(script), "wb")


def _may_be_queued(job: Job) -> bool:
    """True if Slurm may have accepted a job although sbatch has failed, as after a timeout."""
    try:
        return job.name in slurm.queue(job.cluster)
    except Failure:
        # Either Slurm is down, or the user has named a cluster that does not exist. A job with
        # such a name must go, because every later collect() would fail on it. If Slurm has the
        # job after all, it fails at its start, for lack of its folder.
        user_named_cluster = bool(job.cluster) and not job.after
        return not user_named_cluster


def _supersedes(row: Mapping[str, str], old: Mapping[str, str] | None) -> bool:
    """True if `row` started later than the table's row. Within one second, a success wins."""
    if old is None:
        return True
    if row["started"] != old["started"]:
        return row["started"] > old["started"]
    return row["status"] == "ok" and old["status"] != "ok"


def _escape_for_sbatch(path: str) -> str:
    """In the value of --output, `%` starts a pattern, unless the value has a backslash."""
    if "\\" in path:
        return path.replace("\\", "\\\\")
    return path.replace("%", "%%")


def start_error(job: Job) -> str:
    """Return why a job that has left the queue could not start its cells.

    The result is empty for a job that started them, or that was cancelled.
    """
    outcome = job.outcome()
    if outcome.state:
        return outcome.error
    if job.has_log():
        return _error_in_log(job.path("log"))
    return _error_without_log(job)


def _error_in_log(path: str) -> str:
    """Explain a job that Slurm started, but that never reached the sweep's code."""
    with open(path, encoding="utf-8", errors="replace") as file:
        text = file.read().strip()
    # Slurm writes this state into the log of a job that it ends.
    if not text or "CANCELLED" in text:
        return ""
    last_line = text.splitlines()[-1]
    return f"{gist(last_line)}: the nodes need {sys.executable} and {SCRIPT} (see {path})"


def _error_without_log(job: Job) -> str:
    """Explain a job without a log. Slurm fails a job whose log it cannot create."""
    if not job.number:
        return ""  # The sweep was killed during sbatch, so the job may never have existed.
    state = slurm.final_state(job.number, job.cluster)
    if state == "FAILED":
        cause = "it wrote no log"
    elif state is None:
        cause = "it wrote no log, so it was cancelled or failed"
    else:
        return ""
    results = os.path.dirname(os.path.dirname(job.folder))
    cure = "use --out=FOLDER on a file system that all nodes share"
    return f"{cause}: {results} is probably not visible on the nodes: {cure}"
