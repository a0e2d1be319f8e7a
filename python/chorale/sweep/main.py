"""The course of `chorale sweep`, from its command line to its exit code."""

from __future__ import annotations

import contextlib
import functools
import os
import shlex
import shutil
import signal
import sys
import tempfile
import types
from typing import Any, Callable, Iterator, Sequence

from chorale._common.errors import FAILED, Failure, Interrupted
from chorale._common.machine import CORES
from chorale._common.program import WARNING_SIGNALS
from chorale.lab.options import Values, platform_notes
from chorale.results import released, runs
from chorale.results.text.ranking import printable

from .command_line import modes, workloads
from .command_line.options import check_choices, parse, whole_command, with_plugins
from .grid import entries, origin, own_gpu, plan, resolve, unused
from .grid.cells import Cell, Row
from .grid.settings import Settings
from .jobs import in_job, job_plan, login
from .jobs.batch import Batch
from .jobs.in_job import SIGNAL_EXIT_BASE
from .jobs.job import Job
from .machines.cluster import Cluster
from .report import dry_run, outputs
from .report.outputs import Reporter
from .run import preflight
from .run.runner import Runner, failure_line
from .running import log
from .store import history, provenance, rows
from .store.work import Work

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, *WARNING_SIGNALS)


def _ignore_signals() -> None:
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def _interrupt(number: int, _frame: object) -> None:
    """Abort the running cell on the first signal, and ignore later signals."""
    _ignore_signals()
    raise Interrupted(number)


@contextlib.contextmanager
def _opened(folder: str, is_dry_run: bool) -> Iterator[tuple[Any, str]]:
    """Yield the folder's table, and the folder in which the sweep may write."""
    if is_dry_run:
        _, stored = rows.read(os.path.join(folder, "runs.csv"))
        with tempfile.TemporaryDirectory() as scratch:
            yield types.SimpleNamespace(by_key={row["key"]: row for row in stored.rows}), scratch
        return
    with contextlib.closing(rows.Rows(folder)) as table:
        try:
            yield table, folder
        finally:
            shutil.rmtree(os.path.join(folder, origin.COPY), ignore_errors=True)


def _note_assumptions(settings: Settings) -> None:
    """Say once what the simulations assume, because their own messages stay hidden."""
    pairs = zip(settings.platforms, settings.links)
    with_comments = [platform.source for platform, links in pairs if links.has_comments]
    rates = [each.source for each in settings.platforms if not os.path.isfile(each.source)]
    for source in [*with_comments, *rates[:1]]:
        for text in platform_notes(source):
            log(text)


def _sweep(options: Values, argv: Sequence[str], reports: bool = True) -> int:
    """Run one workload of the typed command `argv`, and return the exit code."""
    check_choices(options)
    job = Job.load(options["job"]) if options["job"] else None
    folder = job.folder if job else os.path.abspath(options["out"])
    if job and job.defaults != runs.RELEASE:
        raise Failure("another release has submitted this job: run the sweep again")
    outputs.check_folder(folder)
    own_gpu.adopt(options, folder)
    resolve.fit_modes_to_model(options)
    rivals = entries.of_options(options)
    starts_workers = any(mode.starts_workers for mode in modes.of_options(options))
    cluster = Cluster(options) if starts_workers and options["launcher"] != "local" else None
    counts = plan.counts_of(options, cluster)
    most_training = max(counts.get(modes.named("measured", options)) or [1])
    threads = options["threads"] or max(1, CORES // most_training)
    resolve.fit_to_cells(options, {entry.spec for entry in rivals}, counts)
    hosts = resolve.emulation(options)

    # Wrong usage has been rejected by now, so it leaves no folder behind.
    with _opened(folder, options["dry-run"]) as (table, writable):
        settings = Settings(options, rivals, threads, writable, hosts, cluster)
        _note_assumptions(settings)
        work = Work(settings, table)
        if job:
            return in_job.run_job(work, job_plan.cells_of(job, options), job)
        return _carry_out(work, plan.cells_of(settings, counts), argv, folder, reports)


def _can_run(settings: Settings, planned: Sequence[Cell]) -> list[Cell]:
    """A script is simulated only once a worker has measured its profile."""
    has_profile = os.path.exists(settings.profile.path)
    return [cell for cell in planned if has_profile or cell.mode.starts_workers]


def _carry_out(
    work: Work, planned: Sequence[Cell], argv: Sequence[str], folder: str, reports: bool
) -> int:
    settings = work.settings
    for text in unused.warnings(settings, planned, argv):
        log(text)
    if settings.options["keep"] and not all(
        map(released.has_whole_key, work.table.by_key.values())
    ):
        log("warning: the rows of releases before 0.8.0 stay in the table, but --keep reuses none")
    if settings.cluster:
        preflight.check_nodes(settings, planned)
    batch = login.jobs_of(settings, settings.options["argv"], folder)
    if settings.options["dry-run"]:
        work.kinds = batch.kinds() if batch else None
        dry_run.show(work, work.missing(_can_run(settings, planned)), batch, folder)
        return 0
    reporter = Reporter(settings.folder, is_silent=not reports)
    code = _run_cells(work, planned, batch, argv, reporter)
    handlers = {number: signal.getsignal(number) for number in SIGNALS}
    _ignore_signals()  # The remaining work takes only seconds.
    reporter.is_silent &= code < SIGNAL_EXIT_BASE  # No further workload will report.
    has_succeeded = _report(work, planned, batch, argv, reporter)
    for number, handler in handlers.items():  # --recompute may have further commands.
        signal.signal(number, handler)
    return code or (0 if has_succeeded else FAILED)


def _run_cells(
    work: Work,
    planned: Sequence[Cell],
    batch: Batch | None,
    argv: Sequence[str],
    reporter: Reporter,
) -> int:
    """Run or submit the missing cells, and return the exit code."""
    recorder = history.Recorder(work.settings, argv)

    def record() -> None:
        has_results = any(work.row(cell) for cell in planned if cell.workers > 1)
        if batch or has_results:  # A login node calls this after it has submitted its jobs.
            recorder.add()
        provenance.write(work, planned, argv)

    def show_simulations(only_table: bool) -> None:
        record()
        reporter.show_simulations(only_table)

    settings = work.settings
    last = [cell for cell in planned if settings.script and not cell.mode.starts_workers]
    first = [cell for cell in planned if cell not in last]
    code = 0
    try:
        if batch:
            code = login.run_by_jobs(work, first, batch, record)
        else:
            preflight.check_allocation(work, first)
            record()  # A sweep that is killed cannot say later what it had planned.
            Runner(work, first, recorder.add).run(show_simulations)
        if simulated := _can_run(settings, last):
            Runner(work, simulated, recorder.add).run()
    except Interrupted as stop:
        log("interrupted: run the same command to resume")
        return SIGNAL_EXIT_BASE + stop.number
    except Failure as error:
        log(str(error))
        return FAILED
    return code


def _report(
    work: Work,
    planned: Sequence[Cell],
    batch: Batch | None,
    argv: Sequence[str],
    reporter: Reporter,
) -> bool:
    """Name the failed cells, and write all outputs. Return False if anything has failed."""
    settings = work.settings
    active_jobs = batch.active_jobs() if batch else []

    def is_being_repeated(row: Row) -> bool:
        return row["status"] == "failed" and any(job.owns(row) for job in active_jobs)

    results = [row for row in work.rows(planned) if not is_being_repeated(row)]
    if settings.cluster and not results:
        return True
    failed_by_reason: dict[str, list[Row]] = {}
    for row in results:
        if row["status"] == "failed":
            failed_by_reason.setdefault(row["reason"], []).append(row)
    for alike in failed_by_reason.values():
        log(failure_line(alike))
    has_all_results = not failed_by_reason and all(map(work.row, planned))
    if settings.cluster and has_all_results:
        for text in unused.warnings_of_cluster(settings.options, results):
            log(text)
    provenance.write(work, planned, argv)
    return reporter.finish() and not failed_by_reason


def _in_turn(sweeps: Sequence[tuple[str, Callable[[], int]]]) -> int:
    """Announce and run each sweep. Only an interrupt or an error of a sweep itself stops them."""
    environment = dict(os.environ)
    worst_code = 0
    for title, run in sweeps:
        if title:
            log(printable(title))
        worst_code = max(worst_code, run())
        if worst_code > SIGNAL_EXIT_BASE:
            break
        os.environ.clear()  # A sweep adapts it to its launcher and to its copy of the program.
        os.environ.update(environment)
    return worst_code


def _all_workloads(parsed: Sequence[Values], argv: Sequence[str]) -> int:
    """The last workload reports on the whole folder."""
    sweeps = []
    for number, options in enumerate(parsed, 1):
        title = f"workload {number} of {len(parsed)}: {workloads.title(options, parsed)}"
        run = functools.partial(_sweep, options, argv, reports=number == len(parsed))
        sweeps.append((title if len(parsed) > 1 else "", run))
    return _in_turn(sweeps)


def _recompute(parsed: Sequence[Values]) -> int:
    """Run the commands of another folder."""
    os.environ.pop("CHORALE_CONNECTIONS", None)  # The stored commands have their own value.
    commands = [argv for options in parsed for argv in history.commands_of(options)]
    sweeps = []
    for number, argv in enumerate(commands, 1):
        title = f"command {number} of {len(commands)}: {shlex.join(whole_command(argv))}"
        sweeps.append((title, functools.partial(_sweep, parse(argv), argv)))
    return _in_turn(sweeps)


def main() -> int:
    argv = sys.argv[1:]
    parsed = list(map(parse, workloads.split(with_plugins(argv))))
    options = parsed[0]
    if options["check-options"]:
        return 0
    if not os.access(origin.BUILT, os.X_OK):
        log(f"{os.path.relpath(origin.BUILT)} is missing: run experiments/setup.sh")
        return FAILED
    for number in SIGNALS:
        is_under_nohup = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
        if not is_under_nohup:
            signal.signal(number, _interrupt)
    try:
        return _all_workloads(parsed, argv) if options["recompute"] is None else _recompute(parsed)
    except Interrupted as stop:
        log("interrupted before the first configuration: run the same command again")
        return SIGNAL_EXIT_BASE + stop.number
    except Failure as error:
        log(str(error))
    except OSError as error:
        need = "the sweep needs a folder that it can write to (--out) and free space"
        log(f"{error.filename or 'system'}: {error.strerror}: {need}")
    return FAILED
