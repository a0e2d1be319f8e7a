"""Submits a sweep's cells to Slurm as one batch job per node count, and collects their rows. See docs/cluster.md.

A job is a sweep of its own in jobs/NAME/, with its own table and its own copy of the program. So jobs share no file
and need no lock between them. Each file there has one writer:

  job.json      the submitting sweep: cells, keys, Slurm's job number, and how much of the table it has collected
  outcome.json  the job: `started`, `done` or `error`, and the kind of its nodes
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

import rows
from chorale.plots.runs import json_object
from launchers import Refusal, ask, gist, plural, require

SCRIPT = os.path.dirname(os.path.realpath(__file__))
CHECK_SLURM = "check that Slurm works on this host, and run the same command again"
SHARING = re.compile(r"--exclusive|--oversubscribe|--cpus-per-|--ntasks|-[csn]")
GPUS = re.compile(r"--gres|--gpus|-G")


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
    folder: str = field(default="", compare=False)

    @classmethod
    def load(cls, folder: str) -> Job:
        try:
            return cls(**{**json_object(os.path.join(folder, "job.json")), "folder": folder})
        except TypeError:
            raise Refusal(f"{folder}/job.json: damaged, or from a newer chorale: upgrade, or move that folder away") from None

    def save(self) -> None:
        store(self.path("job.json"), {name: value for name, value in asdict(self).items() if name != "folder"})

    def path(self, name: str) -> str:
        return os.path.join(self.folder, name)

    def outcome(self) -> dict[str, Any]:
        return json_object(self.path("outcome.json"))

    def report(self, **facts: str) -> None:
        """Called by the job itself."""
        store(self.path("outcome.json"), {**self.outcome(), **facts})

    def owns(self, row: Mapping[str, str]) -> bool:
        return row["launcher"] == "slurm" and [row["mode"], row["allreduce"], int(row["workers"])] in self.cells

    def title(self) -> str:
        return f"job {self.number or self.name} ({plural(self.nodes, 'node')})"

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
        state = state_of(self.number) if self.number else "CANCELLED"
        if state not in ("", "FAILED"):
            return ""
        results = os.path.dirname(os.path.dirname(self.folder))
        cause = "it wrote no log" if state else "it wrote no log, so it was cancelled or failed"
        cure = "use --results=FOLDER on a file system that all nodes share"
        return f"{cause}: {results} is probably not visible on the nodes: {cure}"


def state_of(number: str) -> str:
    """Return the state of an ended job, or an empty string if Slurm has forgotten it."""
    for command in (["squeue", "--states=all", "--format=%T"], ["sacct", "--allocations", "--parsable2", "--format=State"]):
        with contextlib.suppress(Refusal):
            if words := ask([*command, "--noheader", f"--jobs={number}"], "").split():
                return words[0]
    return ""


def queue() -> dict[str, str]:
    """Return {name: state} for this user's jobs that have not ended."""
    text = ask(["squeue", "--noheader", "--all", f"--user={os.getuid()}", "--format=%j|%T|%r"], CHECK_SLURM)
    fields = (line.rsplit("|", 2) for line in text.splitlines() if line.count("|") >= 2)
    return {name: state.lower() + (f" ({reason})" if reason != "None" else "") for name, state, reason in fields}


class Batch:
    """The jobs of one results folder. `argv` is the command line that each job repeats."""

    def __init__(self, options: Mapping[str, Any], argv: Sequence[str], folder: str, per_node: int) -> None:
        self.options, self.argv, self.folder, self.per_node = options, list(argv), folder, per_node
        self.extra: list[str] = options["sbatch-options"] or []
        self.placement = [f"--partition={options['partition']}"] if options["partition"] else []
        self.placement += self.extra
        paths = glob.glob(os.path.join(glob.escape(folder), "jobs", "*", "job.json"))
        self.jobs = [Job.load(os.path.dirname(path)) for path in sorted(paths)]
        self.active: dict[str, str] = {}  # the states of the jobs in the queue, by name

    def kinds(self) -> set[str] | None:
        """Return the kinds of node that jobs with these options have run on, or None if any kind will do."""
        if not self.placement:
            return None
        return {job.outcome().get("kind", "") for job in self.jobs if job.placement == self.placement}

    def check(self, nodes: int) -> None:
        """Raise Refusal if Slurm is missing, or the partition has fewer nodes."""
        for command in ("sbatch", "squeue", "sinfo"):
            require(command, "run the sweep on a login node of a Slurm cluster, or use another --launcher")
        wanted = self.options["partition"] or os.environ.get("SBATCH_PARTITION") or ""
        if any(word.startswith(("-p", "--partition", "-M", "--cluster")) for word in self.extra):
            return
        sizes: dict[str, int] = {}
        listed = ask(["sinfo", "--noheader", "--all", "--format=%P %D"], CHECK_SLURM)
        for name, count in re.findall(r"(?m)^(\S+) ([0-9]+)$", listed):
            sizes[name] = sizes.get(name, 0) + int(count)
        chosen = [name for name in sizes if (name.rstrip("*") in wanted.split(",") if wanted else name.endswith("*"))]
        if wanted and not chosen:
            raise Refusal(f"--partition={wanted}: no such partition: use one of {', '.join(sizes).replace('*', '')}")
        largest = max(chosen, key=sizes.__getitem__, default="")
        if largest and sizes[largest] < nodes:
            raise Refusal(
                f"the largest run needs {nodes} nodes at {plural(self.per_node, 'worker')} per node, but partition "
                f"{largest.rstrip('*')} has {sizes[largest]}: use another --partition, lower --gpus, or raise --gpus-per-node"
            )

    def collect(self, table: rows.Rows) -> list[Job]:
        """Copy the jobs' new rows into the table. Return the jobs that have ended since the last call."""
        open_jobs = [job for job in self.jobs if not job.closed]
        states = queue() if open_jobs else {}  # Ask first: a job that has left the queue has written all its rows.
        self.active = {job.name: states[job.name] for job in open_jobs if job.name in states}
        for job in self.jobs:
            os.listdir(job.folder)  # makes NFS refresh the folder's entries
            data, found = rows.read(job.path("runs.csv"))
            if len(data) == job.collected and job.closed:
                continue
            for row in filter(job.owns, found.rows):
                old = table.by_key.get(row["key"])
                if old is None or (row["started"], row["status"] == "ok") > (old["started"], old["status"] == "ok"):
                    table.put(row)
            job.collected, job.closed = len(data), job.name not in self.active
            job.save()
            if job.closed:
                for copy in ("submitted", "program"):
                    shutil.rmtree(job.path(copy), ignore_errors=True)
        return [job for job in open_jobs if job.closed]

    def queued_keys(self) -> set[str]:
        return {key for job in self.jobs if job.name in self.active for key in job.keys}

    def plan(self, nodes: int, cells: list[list[Any]], keys: list[str]) -> Job:
        name = f"{nodes}-nodes-{secrets.token_hex(4)}"
        return Job(f"chorale-{name}", nodes, cells, keys, self.placement, folder=os.path.join(self.folder, "jobs", name))

    def command(self, job: Job) -> list[str]:
        """Return the job's sbatch command. A timing needs whole nodes, unless the user's options say otherwise."""
        words = ["sbatch", "--parsable", f"--job-name={job.name}", f"--nodes={job.nodes}"]
        words += [] if any(map(SHARING.match, self.extra)) else ["--exclusive"]
        if self.options["device"] != "cpu" and not any(map(GPUS.match, self.extra)):
            words += [f"--gres=gpu:{self.per_node}"]
        words += [f"--{name}={self.options[name]}" for name in ("account", "time") if self.options[name]]
        log = job.path("log")  # In this name `%` starts a pattern, unless the name has a backslash.
        words += ["--output=" + (log.replace("\\", "\\\\") if "\\" in log else log.replace("%", "%%")), "--open-mode=append"]
        return [*words, *self.placement, job.path("job.sh")]

    def submit(self, job: Job, program: str, table: rows.Rows) -> None:
        """Submit a job with a copy of the folder that holds `program`, so that a rebuild cannot affect it."""
        copy = job.path("submitted")
        shutil.copytree(os.path.dirname(program), copy, symlinks=True)
        with contextlib.closing(rows.Rows(job.folder)) as seeded:
            for row in filter(job.owns, table.by_key.values()):
                seeded.put(row)
        variables = {"CHORALE_PROGRAM": os.path.join(copy, os.path.basename(program)), "CHORALE_MODULES": copy}
        lines = ["#!/bin/sh", f"cd {shlex.quote(os.getcwd())}"]
        lines += [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
        lines += ["exec " + shlex.join([sys.executable, "-B", SCRIPT, *self.argv, f"--job={job.folder}"]), ""]
        rows.store(job.path("job.sh"), os.fsencode("\n".join(lines)), "wb")
        job.save()  # If this process dies during sbatch, the next sweep finds the job by its name.
        try:
            answer = ask(self.command(job), "check --partition, --account, --time and --sbatch-options")
        except Refusal:
            if job.name not in queue():
                shutil.rmtree(job.folder)
            raise
        job.number = (re.findall(r"(?m)^[0-9]+", answer) or [""])[-1]
        job.save()
        self.jobs.append(job)
        self.active[job.name] = "submitted"
