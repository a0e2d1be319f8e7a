"""Submits a sweep's cells to Slurm as one batch job per node count, and collects their rows. See docs/cluster.md.

A job is a sweep of its own in jobs/NAME/, with its own table and its own copy of the program. So jobs share no file
and need no lock between them. Each file there has one writer:

  job.json      the submitting sweep: cells, keys, Slurm's job number, and how much of the table it has collected
  outcome.json  the job: `started`, `done` or `error`, the kind of its nodes, and the `flaw` that holds larger jobs back
  runs.csv      the job, after the submitting sweep has put in the rows that exist already
  log           Slurm
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import secrets
import shlex
import shutil
import sys
from dataclasses import asdict, dataclass, field
from typing import Any, Mapping, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results import released
from chorale.results.runs import json_object

from . import rows
from .launchers import GPU_OPTIONS, ask, gist, require

SCRIPT = os.path.dirname(os.path.realpath(__file__))
CHECK_SLURM = "check that Slurm works on this host, and run the same command again"
SHARING = re.compile(r"--exclusive|--oversubscribe|--cpus-per-|--ntasks|-[csn]")
TASKS = re.compile(r"--ntasks(?!-per-(core|socket))|--tasks-per-node|-n")


def clusters_in(words: Sequence[str]) -> str:
    """Return the value of --clusters or -M among sbatch's options, or an empty string."""
    return str(
        ["", *re.findall(r"\0(?:--clusters?[=\0]|-M\0?)([^\0]+)", "\0".join(["", *words]))][-1]
    )


def on(cluster: str) -> list[str]:
    """Return the option that sends a Slurm command to this cluster. An empty name means the local one."""
    return [f"--clusters={cluster}"] if cluster else []


def store(path: str, document: Mapping[str, Any]) -> None:
    rows.replace(path, json.dumps(document, indent=2).encode() + b"\n")


@dataclass
class Job:
    """One batch job. `name` is unique, and is its name in Slurm too."""

    name: str
    nodes: int
    cells: list[list[Any]]  # mode, spec and workers
    keys: list[str]  # of these cells, as the submitting sweep spells them
    placement: list[str]  # the sbatch options that choose its nodes
    number: str = ""
    collected: int = 0  # size of its table at the last collection
    closed: bool = False  # Its end has been reported.
    cluster: str = ""  # empty for the local one
    data: str = "unknown"  # the identity of the data set, if the login node sees it
    after: str = ""  # the name of the job on one node that must pass first
    defaults: str = "0.3.0"  # the sweep's --defaults; that release stored none
    folder: str = field(default="", compare=False)

    @classmethod
    def load(cls, folder: str) -> Job:
        try:
            stored = json_object(os.path.join(folder, "job.json"))
            job = cls(**{**stored, "folder": folder})
            if (
                "defaults" not in stored
            ):  # The specs must be those of its table after the migration.
                job.cells = [
                    [mode, released.upgrade(spec, 3), workers] for mode, spec, workers in job.cells
                ]
            job.cluster = job.cluster or clusters_in(
                job.placement
            )  # 0.3.0 stored only the options.
            return job
        except TypeError:
            raise Failure(
                f"{folder}/job.json: damaged, or from a newer chorale: upgrade, or move that folder away"
            ) from None

    def save(self) -> None:
        store(
            self.path("job.json"),
            {name: value for name, value in asdict(self).items() if name != "folder"},
        )

    def path(self, name: str) -> str:
        return os.path.join(self.folder, name)

    def outcome(self) -> dict[str, Any]:
        return json_object(self.path("outcome.json"))

    def report(self, **facts: str) -> None:
        """Called by the job itself."""
        store(self.path("outcome.json"), {**self.outcome(), **facts})

    def owns(self, row: Mapping[str, str]) -> bool:
        return (
            row["launcher"] == "slurm"
            and [row["mode"], row["allreduce"], int(row["workers"])] in self.cells
        )

    def title(self) -> str:
        return f"job {self.number or self.name} ({plural(self.nodes, 'node')})"

    def passed(self) -> bool:
        outcome = self.outcome()
        return outcome.get("state") == "done" and not outcome.get("flaw")

    def error(self) -> str:
        """Return why this job, which has left the queue, could not run the sweep. It is empty for a job that ran, or
        that was cancelled."""
        outcome = self.outcome()
        if outcome:
            return str(outcome.get("error", ""))
        if os.path.exists(self.path("log")):
            with open(self.path("log"), encoding="utf-8", errors="replace") as file:
                text = file.read()
            if not text.strip() or "CANCELLED" in text:
                return ""
            return f"{gist(text.strip().splitlines()[-1])}: the nodes need {sys.executable} and {SCRIPT} (see {self.path('log')})"
        state = state_of(self.number, self.cluster) if self.number else "CANCELLED"
        if state not in ("", "FAILED"):
            return ""
        results = os.path.dirname(os.path.dirname(self.folder))
        cause = "it wrote no log" if state else "it wrote no log, so it was cancelled or failed"
        cure = "use --results=FOLDER on a file system that all nodes share"
        return f"{cause}: {results} is probably not visible on the nodes: {cure}"


def state_of(number: str, cluster: str) -> str:
    """Return the state of an ended job, or an empty string if Slurm has forgotten it."""
    for command in (
        ["squeue", "--states=all", "--format=%T"],
        ["sacct", "--allocations", "--parsable2", "--format=State"],
    ):
        with contextlib.suppress(Failure):
            answer = ask([*command, *on(cluster), "--noheader", f"--jobs={number}"], "")
            if words := re.sub("(?m)^CLUSTER: .*", "", answer).split():
                return words[0]
    return ""


def queue(cluster: str) -> dict[str, str]:
    """Return {name: state} for this user's jobs that have not ended."""
    text = ask(
        [
            "squeue",
            *on(cluster),
            "--noheader",
            "--all",
            f"--user={os.getuid()}",
            "--format=%j|%T|%r",
        ],
        CHECK_SLURM,
    )
    fields = (line.rsplit("|", 2) for line in text.splitlines() if line.count("|") >= 2)
    return {
        name: state.lower() + (f" ({reason})" if reason != "None" else "")
        for name, state, reason in fields
    }


class Batch:
    """The jobs of one results folder. `argv` is the command line that each job repeats."""

    def __init__(
        self, options: Mapping[str, Any], argv: Sequence[str], folder: str, per_node: int
    ) -> None:
        self.options, self.argv, self.folder, self.per_node = options, list(argv), folder, per_node
        self.extra: list[str] = options["sbatch-options"] or []
        self.placement = [f"--partition={options['partition']}"] if options["partition"] else []
        self.placement += self.extra
        self.cluster = (
            clusters_in(self.extra)
            or os.environ.get("SBATCH_CLUSTERS")
            or os.environ.get("SLURM_CLUSTERS", "")
        )
        paths = glob.glob(os.path.join(glob.escape(folder), "jobs", "*", "job.json"))
        self.jobs = [Job.load(os.path.dirname(path)) for path in sorted(paths)]
        self.active: dict[str, str] = {}  # the states of the jobs in the queue, by name

    def kinds(self) -> set[str] | None:
        """Return the kinds of node that jobs with these options have run on, or None if any kind will do."""
        if not self.placement:
            return None
        return {
            job.outcome().get("kind", "") for job in self.jobs if job.placement == self.placement
        }

    def check(self, nodes: int) -> None:
        """Raise Failure if Slurm is missing, or the partition has fewer nodes."""
        for command in ("sbatch", "squeue", "sinfo"):
            require(
                command,
                "run the sweep on a login node of a Slurm cluster, or use another --launcher",
            )
        wanted = self.options["partition"] or os.environ.get("SBATCH_PARTITION") or ""
        if self.cluster or any(word.startswith(("-p", "--partition")) for word in self.extra):
            return
        sizes: dict[str, int] = {}
        listed = ask(["sinfo", "--noheader", "--all", "--format=%P %D"], CHECK_SLURM)
        for name, count in re.findall(r"(?m)^(\S+) ([0-9]+)$", listed):
            sizes[name] = sizes.get(name, 0) + int(count)
        chosen = [
            name
            for name in sizes
            if (name.rstrip("*") in wanted.split(",") if wanted else name.endswith("*"))
        ]
        if wanted and not chosen:
            raise Failure(
                f"--partition={wanted}: no such partition: use one of {', '.join(sizes).replace('*', '')}"
            )
        largest = max(chosen, key=sizes.__getitem__, default="")
        if largest and sizes[largest] < nodes:
            raise Failure(
                f"the largest run needs {nodes} nodes at {plural(self.per_node, 'worker')} per node, but partition "
                f"{largest.rstrip('*')} has {sizes[largest]}: use another --partition, lower --gpus, or raise --gpus-per-node"
            )

    def collect(self, table: rows.Rows) -> list[Job]:
        """Copy the jobs' new rows into the table. Return the jobs that have ended since the last call."""
        open_jobs = [job for job in self.jobs if not job.closed]
        # Ask first: a job that has left the queue has written all its rows.
        states = {
            name: state
            for cluster in {job.cluster for job in open_jobs}
            for name, state in queue(cluster).items()
        }
        self.active = {job.name: states[job.name] for job in open_jobs if job.name in states}
        for job in self.jobs:
            os.listdir(job.folder)  # makes NFS refresh the folder's entries
            data, found = rows.read(job.path("runs.csv"))
            if len(data) == job.collected and job.closed:
                continue
            for row in filter(job.owns, found.rows):
                old = table.by_key.get(row["key"])
                if old is None or (row["started"], row["status"] == "ok") > (
                    old["started"],
                    old["status"] == "ok",
                ):
                    table.put(row)
            job.collected, job.closed = len(data), job.name not in self.active
            job.save()
            if job.closed:
                for copy in ("submitted", "program"):
                    shutil.rmtree(job.path(copy), ignore_errors=True)
        return [job for job in open_jobs if job.closed]

    def plan(self, nodes: int, cells: list[list[Any]], keys: list[str], data: str) -> Job:
        name = f"{nodes}-nodes-{secrets.token_hex(4)}"
        folder = os.path.join(self.folder, "jobs", name)
        return Job(
            f"chorale-{name}",
            nodes,
            cells,
            keys,
            self.placement,
            cluster=self.cluster,
            data=data,
            defaults=self.options["defaults"],
            folder=folder,
        )

    def command(self, job: Job, first: Job | None) -> list[str]:
        """Return the job's sbatch command. A timing needs whole nodes, unless the user's options say otherwise.

        The job starts only after `first` has passed. Otherwise Slurm cancels it."""
        words = ["sbatch", "--parsable", f"--job-name={job.name}", f"--nodes={job.nodes}"]
        shares = any(map(SHARING.match, self.extra))
        words += [] if shares else ["--exclusive"]
        # Slurm assumes one task per node, so a request per task would have to serve all workers of a node.
        if (shares or any(word.startswith("--gpus-per-task") for word in self.extra)) and not any(
            map(TASKS.match, self.extra)
        ):
            words += [f"--ntasks-per-node={self.per_node}"]
        if self.options["device"] != "cpu" and not any(map(GPU_OPTIONS.match, self.extra)):
            words += [f"--gres=gpu:{self.per_node}"]
        words += [
            f"--{name}={self.options[name]}" for name in ("account", "time") if self.options[name]
        ]
        log = job.path("log")  # In this name `%` starts a pattern, unless the name has a backslash.
        words += [
            "--output=" + (log.replace("\\", "\\\\") if "\\" in log else log.replace("%", "%%")),
            "--open-mode=append",
        ]
        words += self.placement
        if first:  # These replace the user's own dependency and choice of clusters, which `first` has followed.
            words += [
                f"--dependency=afterok:{first.number or 'FIRST_JOB'}",
                "--kill-on-invalid-dep=yes",
                *on(first.cluster),
            ]
        return [*words, job.path("job.sh")]

    def submit(self, job: Job, first: Job | None, program: str, table: rows.Rows) -> None:
        """Submit a job with a copy of the folder that holds `program`, so that a rebuild cannot affect it."""
        if first:
            job.after, job.cluster = first.name, first.cluster
        copy = job.path("submitted")
        shutil.copytree(os.path.dirname(program), copy, symlinks=True)
        with contextlib.closing(rows.Rows(job.folder)) as seeded:
            for row in filter(job.owns, table.by_key.values()):
                seeded.put(row)
        variables = {
            "CHORALE_PROGRAM": os.path.join(copy, os.path.basename(program)),
            "CHORALE_MODULES": copy,
        }
        lines = ["#!/bin/sh", f"cd {shlex.quote(os.getcwd())}"]
        lines += [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
        lines += [
            "exec " + shlex.join([sys.executable, "-B", SCRIPT, *self.argv, f"--job={job.folder}"]),
            "",
        ]
        rows.store(job.path("job.sh"), os.fsencode("\n".join(lines)), "wb")
        job.save()  # If this process dies during sbatch, the next sweep finds the job by its name.
        try:
            answer = ask(
                self.command(job, first),
                "check --partition, --account, --time and --sbatch-options",
            )
        except Failure:
            if job.name not in queue(job.cluster):
                shutil.rmtree(job.folder)
            raise
        job.number, cluster = [("", ""), *re.findall(r"(?m)^([0-9]+)(?:;(\S+))?", answer)][-1]
        job.cluster = cluster or job.cluster
        job.save()
        self.jobs.append(job)
        self.active[job.name] = "submitted"
