"""The sweep inside a batch job: runs the job's cells, and reports to the login node."""

from __future__ import annotations

import os
from typing import Sequence

from chorale._common.errors import FAILED, Failure, Interrupted
from chorale._common.lock import job_runs

from . import preflight
from .cells import Cell
from .job import DONE, ERROR, STARTED, Job
from .running import log
from .work import Work

SIGNAL_EXIT_BASE = 128  # A shell reports the death by signal N as this plus N.


def run_job(work: Work, planned: Sequence[Cell], job: Job) -> int:
    """Run the job's cells, and return the exit code. Raises Failure if the nodes are unfit.

    Unless the job on one node exits with 0, Slurm cancels the larger ones.
    """
    job.report(state=STARTED)
    try:
        preflight.check_nodes(work.settings, planned)
        preflight.check_gpus(work.settings, work.missing(planned))
    except Failure as error:
        _report_end(job, state=ERROR, error=str(error))
        raise
    job.report(kind=work.settings.processor)
    try:
        work.run(planned)
    except Interrupted as stop:
        log("interrupted: the sweep on the login node submits the remaining cells")
        return SIGNAL_EXIT_BASE + stop.number
    flaw = preflight.flaw(work, planned)
    _report_end(job, state=DONE, flaw=flaw)
    return FAILED if flaw else 0


def _report_end(job: Job, **fields: str) -> None:
    """Report nothing if Slurm is ending the job, because that also makes checks and cells fail."""
    if job_runs(os.environ["SLURM_JOB_ID"]):
        job.report(**fields)
