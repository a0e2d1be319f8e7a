"""The sweep on a Slurm login node: collects its jobs' rows, and submits the missing cells.

job_plan.py groups the cells into jobs, and in_job.py is what a job runs.
"""

from __future__ import annotations

import time
from typing import Any, Callable, Sequence

from chorale._common.errors import FAILED, Failure
from chorale._common.text import plural

from ..command_line.options import with_options
from ..grid.cells import Cell
from ..run import preflight, slow_paths
from ..run.runner import Runner
from ..run.trial import NETWORK_NODES
from ..running import log
from ..store.work import Work
from . import job_plan
from .batch import Batch, start_error
from .job import DONE, Job
from .job_plan import Submission

# The pause between two questions to Slurm grows, so that a long wait does not load the scheduler.
FIRST_PAUSE_S = 1.0
LONGEST_PAUSE_S = 30.0
PAUSE_GROWTH = 1.1


def jobs_of(settings: Any, argv: Sequence[str], folder: str) -> Batch | None:
    """Return the Batch of a sweep on a login node, and None elsewhere."""
    cluster = settings.cluster
    options = settings.options
    if cluster is None or not cluster.submits:
        return None
    # Jobs get the defaults and paths that were chosen here. A job runs a copy of the program,
    # which cannot find the bundled files of an installation by name.
    per_node = cluster.launcher.per_node
    chosen = [f"--gpus-per-node={per_node}"]
    for name in ("platform",) if options["script"] else ("data", "platform", "profile"):
        if options[name]:
            chosen += [f"--{name}=", f"--{name}={options[name]}"]  # The first clears a list.
    return Batch(options, with_options(argv, chosen), folder, per_node)


def run_by_jobs(
    work: Work, planned: Sequence[Cell], batch: Batch, record: Callable[[], None]
) -> int:
    """Collect and submit batch jobs, and run the simulated cells here. Return the exit code.

    record() stores which cells are pending, in case the sweep is killed while it waits.
    """
    remote = [cell for cell in planned if work.settings.on_cluster(cell)]
    simulated = [cell for cell in planned if not work.settings.on_cluster(cell)]
    login = Login(work, batch)
    login.collect()  # Without this, submit() would take the cells of all jobs for missing.
    login.submit(remote)
    record()
    if simulated:
        Runner(work, simulated).run()
    code = 0
    if work.settings.options["wait"]:
        login.wait()
        if login.has_lost_jobs():
            code = FAILED
        login.report_cut_short(": run the same command to submit the others")
    login.report_queue()
    for cell in remote:  # submit() has called work.missing(), which chose the cells to copy.
        work.share(cell)
    return code


class Login:
    """Drives the batch jobs of one sweep."""

    def __init__(self, work: Work, batch: Batch) -> None:
        self.work = work
        self.batch = batch
        # collect() sorts the jobs that have just left the queue into these lists. A job in one of
        # the last three is called lost.
        self.finished: list[Job] = []  # They ran all their cells, of which some may have failed.
        self.cut_short: list[Job] = []  # They were cancelled, ran out of time or lost a node.
        self.held_back: list[Job] = []  # Slurm cancelled them, as a smaller job did not pass.
        self.stopped: list[Job] = []  # They are large, and ended at a cell that took a slow path.

    def collect(self) -> None:
        """Copy new rows into the table. Raises Failure if a job could not start its cells."""
        ended = self.batch.collect(self.work.table)
        self.work.kinds = self.batch.kinds()
        held_back = [job for job in ended if self._was_held_back(job)]
        self.held_back += held_back
        self._report_held_back(held_back)
        for job in ended:
            if job in held_back:
                continue
            error = start_error(job)
            if error:
                raise Failure(f"{job.title()}: {error}")
            self._sort_ended(job)

    def _sort_ended(self, job: Job) -> None:
        outcome = job.outcome()
        if outcome.slow_network:
            log(f"{job.title()}: {outcome.slow_network}")
        if outcome.state != DONE:
            self.cut_short.append(job)
        elif outcome.flaw and slow_paths.is_large(job.nodes):
            log(f"{job.title()} stopped early: {outcome.flaw}")
            self.stopped.append(job)
        else:
            self.finished.append(job)

    def _awaited(self, job: Job) -> Job | None:
        return next((other for other in self.batch.jobs if other.name == job.after), None)

    def _was_held_back(self, job: Job) -> bool:
        """True if this ended job never started, and the one that it waited for did not pass."""
        if job.has_log() or job.after in self.batch.active:
            return False
        awaited = self._awaited(job)
        return awaited is not None and not awaited.passed()

    def _report_held_back(self, jobs: Sequence[Job]) -> None:
        """Name the first job of each chain that did not pass."""
        titles: dict[int, list[str]] = {}
        for job in jobs:
            cause = job
            while self._was_held_back(cause) and (awaited := self._awaited(cause)):
                cause = awaited
            titles.setdefault(cause.nodes, []).append(job.title())
        for nodes, names in titles.items():
            size = "one node" if nodes == 1 else "two nodes"
            log(f"{', '.join(names)} did not start, because the job on {size} did not pass")

    def submit(self, planned: Sequence[Cell]) -> None:
        """Submit the missing cells that no job has. Raises Failure.

        A cell that has just failed waits for the next call of the sweep, so that collecting results
        never spends node-hours on the same error.
        """
        active = self.batch.active_jobs()
        queued: dict[Cell, Job] = {}
        new = []
        for cell in self.work.missing(planned):
            job = self._job_with(cell, active)
            if job:
                queued[cell] = job
            elif not self._job_with(cell, self.finished):
                new.append(cell)
        self.report_cut_short()
        # The cells of the jobs that were lost so far are among the new ones, so that loss is over.
        self.cut_short = []
        self.held_back = []
        self.stopped = []
        if not new:
            return

        settings = self.work.settings
        submissions = job_plan.submissions(self.batch, settings, new, list(queued.values()))
        most_nodes = submissions[-1].job.nodes
        preflight.check_build(settings, new)
        self.batch.check(most_nodes)
        self._check_finished(planned, [*new, *queued], most_nodes)
        self._submit_jobs(submissions)

    def _job_with(self, cell: Cell, jobs: Sequence[Job]) -> Job | None:
        """Return the first of these jobs that has the cell."""
        name = job_plan.name_of(cell)
        for job in jobs:
            for job_cell, job_row in job.planned_rows():
                if job_cell == name and self.work.is_queued_as(job_row, cell):
                    return job
        return None

    def _check_finished(self, planned: Sequence[Cell], pending: Sequence[Cell], nodes: int) -> None:
        """Raise Failure if the finished cells or the last trial rule out a job of this size."""
        for small in range(1, min(nodes - 1, NETWORK_NODES) + 1):
            flaw = preflight.flaw(self.work, planned, small, pending)
            if flaw:
                cure = "fix it or leave that algorithm out, and run the command again"
                raise Failure(f"{flaw}: larger jobs need that to work: {cure}")
        slow_paths.check_rows(self.work, planned, pending, nodes)
        settings = self.work.settings
        is_slow = any(job.outcome().slow_network for job in self.finished)
        if is_slow and slow_paths.needs_trial(settings, nodes) and not settings.options["retry"]:
            cure = "fix its cause, and run the command again"
            raise Failure(f"larger jobs would use the same fallback: {cure}")

    def _submit_jobs(self, planned: Sequence[Submission]) -> None:
        """Submit jobs, which are in rising order."""
        small = [each for each in planned if not slow_paths.is_large(each.job.nodes)]
        large = [each for each in planned if slow_paths.is_large(each.job.nodes)]
        # The largest job goes early, because it is the one that Slurm is most likely to refuse.
        for job, after in (*small, *reversed(large)):
            self._submit_job(job, after)

    def _submit_job(self, job: Job, after: Job | None) -> None:
        settings = self.work.settings
        # A dependency needs the number, which is unknown if a sweep was killed during sbatch.
        if after and not after.number:
            if slow_paths.needs_trial(settings, job.nodes):
                cause = "sbatch printed no job number, so no job can wait for the network test"
                raise Failure(f"{cause}: sweep inside an allocation, or add --allow-fallbacks")
            after = None
        self.batch.submit(job, after, settings.program.path, self.work.table)
        message = f"submitted {job.title()} with {job.contents()}"
        if after:
            message += f", to start when job {after.number} has passed"
        log(message)

    def wait(self) -> None:
        """Collect until no job is left. The scheduler's time limits bound this wait."""
        if self.batch.active:
            jobs = plural(len(self.batch.active), "job")
            log(f"waiting for {jobs}; after Ctrl-C they keep running")
        pause_s = FIRST_PAUSE_S
        while self.batch.active:
            time.sleep(pause_s)
            pause_s = min(PAUSE_GROWTH * pause_s, LONGEST_PAUSE_S)
            self.collect()

    def has_lost_jobs(self) -> bool:
        """True if a job has ended since submit() without running all its cells."""
        return bool(self.cut_short or self.held_back or self.stopped)

    def report_cut_short(self, cure: str = "") -> None:
        """Name the jobs that were cut short."""
        for job in self.cut_short:
            log(
                f"{job.title()} was cancelled, ran out of time or lost a node; "
                f"its finished rows are kept{cure}"
            )

    def report_queue(self) -> None:
        """Name the jobs that are still in the queue."""
        jobs = self.batch.active_jobs()
        if jobs:
            states = ", ".join(f"{job.title()} is {self.batch.active[job.name]}" for job in jobs)
            log(f"{states}: run the same command later to collect the rows, or add --wait")
