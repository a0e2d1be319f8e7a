"""The sweep on a Slurm login node collects what its jobs have measured, and submits the missing cells. run_job() is
the other side. `work` is always the Sweep of __main__.py."""

from __future__ import annotations

import os
import time
from typing import Any, Sequence

from chorale._common.errors import Failure, Interrupted
from chorale._common.lock import job_runs
from chorale._common.text import plural
from chorale.results import released

from . import preflight
from .batch import Batch, Job
from .cluster import reach_nodes
from .running import log

POLL_S = (1.0, 30.0)  # shortest and longest pause between two questions to Slurm


def jobs_for(batch: Batch, settings: Any, cells: Sequence[Any]) -> list[Job]:
    """Group cells into one job per node count, in rising order."""
    groups: dict[int, list[Any]] = {}
    for cell in cells:
        groups.setdefault(len(settings.cluster.nodes(cell.workers)), []).append(cell)
    return [
        batch.plan(
            nodes,
            [[cell.mode, cell.spec, cell.workers] for cell in group],
            [*map(settings.key, group)],
            settings.data,
        )
        for nodes, group in sorted(groups.items())
    ]


class Login:
    """Drives the batch jobs of one sweep."""

    def __init__(self, work: Any, batch: Batch) -> None:
        self.work, self.batch = work, batch
        self.tried: list[Job] = []  # the jobs that have just run to their end
        self.cut_short: list[Job] = []
        self.held_back = (
            False  # Slurm has cancelled a job, because the job on one node did not pass.
        )

    def collect(self) -> None:
        """Copy new rows into the table. Raises Failure if a job could not start its cells."""
        ended = self.batch.collect(self.work.table)
        self.work.kinds = self.batch.kinds()
        awaited = {job.after for job in ended} - self.batch.active.keys()
        unfit = {job.name for job in self.batch.jobs if job.name in awaited and not job.passed()}
        held = [job for job in ended if job.after in unfit and not os.path.exists(job.path("log"))]
        if held:
            self.held_back = True
            log(
                f"{', '.join(job.title() for job in held)} did not start, because the job on one node did not pass"
            )
        for job in (job for job in ended if job not in held):
            if error := job.error():
                raise Failure(f"{job.title()}: {error}")
            if job.outcome().get("state") == "done":
                self.tried.append(job)
            else:
                self.cut_short.append(job)

    def holder(self, cell: Any, jobs: Sequence[Any]) -> Job | None:
        """Return the one of these jobs that has the cell, or None. With --keep, a job of another build also counts."""
        settings = self.work.settings
        key, name = settings.key(cell), [cell.mode, cell.spec, cell.workers]

        def same(other: str) -> bool:
            return bool(
                other == key
                or (
                    settings.options["keep"]
                    and released.same_cell({"key": other}, key, settings.aliases)
                )
            )

        return next(
            (
                job
                for job in jobs
                for each, other in zip(job.cells, job.keys)
                if each == name and same(other)
            ),
            None,
        )

    def submit(self, planned: Sequence[Any]) -> None:
        """Submit the cells that no job has. A cell that has just failed waits for the next call of the sweep, so that
        collecting results never spends node-hours on the same error. Raises Failure."""
        settings, missing = self.work.settings, self.work.missing(planned)
        active = [job for job in self.batch.jobs if job.name in self.batch.active]
        queued = {cell: job for cell in missing if (job := self.holder(cell, active))}
        new = [cell for cell in missing if cell not in queued and not self.holder(cell, self.tried)]
        self.report_cuts("")
        self.held_back = False
        if not new:
            return
        jobs = jobs_for(self.batch, settings, new)
        preflight.check_build(settings, new)
        self.batch.check(jobs[-1].nodes)
        if jobs[-1].nodes > 1 and (flaw := preflight.flaw(self.work, planned, [*new, *queued])):
            raise Failure(
                f"{flaw}: larger jobs need that to work: correct it or leave it out, and run the command again"
            )
        first = next((job for job in (*jobs, *queued.values()) if job.nodes == 1), None)
        # The largest job follows the first: if Slurm refuses any, it is that one.
        for job in sorted(jobs, key=lambda job: (job.nodes > 1, -job.nodes)):
            after = first if first and first.number and job.nodes > 1 else None
            self.batch.submit(job, after, settings.program.path, self.work.table)
            condition = f", to start when job {after.number} has passed" if after else ""
            log(f"submitted {job.title()} with {plural(len(job.cells), 'cell')}{condition}")

    def report_cuts(self, cure: str) -> bool:
        jobs, self.cut_short = self.cut_short, []
        for job in jobs:
            log(
                f"{job.title()} was cancelled, ran out of time or lost a node; its finished cells are kept{cure}"
            )
        return bool(jobs)

    def wait(self) -> bool:
        """Collect until no job is left. The scheduler's time limits bound this wait. Return False if a job was lost."""
        pause = POLL_S[0]
        if self.batch.active:
            log(
                f"waiting for {plural(len(self.batch.active), 'job')}; after Ctrl-C they keep running"
            )
        while self.batch.active:
            time.sleep(pause)
            pause = min(1.1 * pause, POLL_S[1])
            self.collect()
        return (
            not self.report_cuts(": run the same command to submit the others")
            and not self.held_back
        )

    def report_queue(self) -> None:
        jobs = [
            f"{job.title()} is {self.batch.active[job.name]}"
            for job in self.batch.jobs
            if job.name in self.batch.active
        ]
        if jobs:
            log(f"{', '.join(jobs)}: run the same command later to collect the rows, or add --wait")


def jobs_of(settings: Any, argv: Sequence[str], folder: str) -> Batch | None:
    """Return the Batch of a sweep on a login node, or None. Jobs get the defaults that were chosen here."""
    cluster, options = settings.cluster, settings.options
    if cluster is None or not cluster.submits:
        return None
    # A job runs a copy of the program, which cannot find the bundled files of an installation by name.
    chosen = [f"--gpus-per-node={cluster.launcher.per_node}"]
    chosen += [f"--{key}={options[key]}" for key in ("data", "platform", "profile") if options[key]]
    return Batch(options, [*argv, *chosen], folder, cluster.launcher.per_node)


def run_job(work: Any, planned: Sequence[Any], job: Job) -> int:
    """Run the cells of a batch job, and record its outcome for the sweep on the login node. Unless the job on one node
    exits with 0, Slurm cancels the larger ones."""
    job.report(state="started")
    try:
        reach_nodes(work.settings, planned)
        preflight.check_gpus(work.settings, work.missing(planned))
    except Failure as error:
        if job_runs(os.environ["SLURM_JOB_ID"]):  # Cancelling a job also makes the check fail.
            job.report(state="error", error=str(error))
        raise
    job.report(kind=work.settings.processor)
    try:
        work.run(planned)
    except Interrupted as stop:
        log("interrupted: the sweep on the login node submits the remaining cells")
        return 128 + stop.number
    flaw = preflight.flaw(work, planned)
    if job_runs(os.environ["SLURM_JOB_ID"]):
        job.report(state="done", flaw=flaw)
    return int(bool(flaw))


def run_by_jobs(work: Any, planned: Sequence[Any], batch: Batch) -> int:
    """Collect and submit batch jobs, and run the simulated cells here. Return the exit code."""
    login, remote = Login(work, batch), [cell for cell in planned if work.settings.on_cluster(cell)]
    login.collect()
    login.submit(remote)
    if len(remote) < len(planned):
        work.run([cell for cell in planned if cell not in remote])
    whole = login.wait() if work.settings.options["wait"] else True
    login.report_queue()
    for cell in remote:
        work.share(cell)
    return int(not whole)
