"""Run each algorithm at each worker count in each mode, then write the plot and the report. See docs/sweep.md."""

import contextlib
import functools
import glob
import math
import os
import platform
import re
import runpy
import shlex
import shutil
import signal
import sys
import tempfile
import time
import types

if not __package__:  # `python3 experiments/sweep` runs this file outside its package.
    sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
    runpy.run_module("sweep", run_name="__main__", alter_sys=True)

from chorale._common.errors import Failure, Interrupted
from chorale._common.text import duration
from . import cells
from . import connections
from . import defaults
from . import dry_run
from . import forms
from . import in_job
from . import login
from . import model_size
from . import options as options_of
from . import origin
from . import outputs
from . import platforms
from . import preflight
from . import slow_paths
from . import unused
from .cells import Cell, Settings
from chorale import _places
from chorale.lab import emulated
from chorale.lab.machine import CORES
from chorale.lab.options import platform_notes
from chorale.results import released
from chorale.results.cells import has_copied_times
from chorale.results.pending import entry_of
from .cluster import UNKNOWN, Cluster
from .job import Job
from .json_files import store
from .options import DEFAULT_COUNTS, FORMER, MOST_WORKERS_PER_CORE, SCRIPT_RESULTS
from .progress import Progress, log_cell
from .rows import Rows, read
from .running import log
from .simulate_ahead import Simulator

# For the time-left estimate: seconds per unit of Clock.weight_of(), assumed until a mode's first run has finished.
FIRST_GUESS_S = {"measured": 15.0, "emulated": 1.5, "replayed": 1.5, "simulated": 0.05}
# --scaling=strong without --batch uses the first multiple of all worker counts in this range.
LEAST_DEFAULT_BATCH, MOST_DEFAULT_BATCH = 32, 1024


def counts_of(options, cluster):
    """Return {mode: worker counts}. Counts that are too large for this host are dropped with a message."""
    chosen = {}
    for mode in options["modes"]:
        if cluster is not None and mode != "simulated":
            chosen[mode] = options["gpus"] or cluster.counts()
            continue
        counts = options["gpus"] or list(DEFAULT_COUNTS[mode])
        if mode == "simulated" and not options["gpus"] and not defaults.are_for_gpus(options):
            counts.remove(2)
        most = MOST_WORKERS_PER_CORE.get(mode, 10**9) * CORES
        left = [count for count in counts if count > most]
        if left and options["gpus"]:
            log(f"{mode}: {','.join(map(str, left))} workers are too many for {CORES} cores, so this mode skips them")
        chosen[mode] = [count for count in counts if count <= most]
    return chosen


def specs_of(options):
    """Return {canonical spec: True if the sweep may choose its schedule}.

    The canonical spelling omits inner=ring. It stays only where the list also has the same method without inner=."""
    typed = options["allreduce"]
    plain, marked = (cells.spellings(origin.BUILT, text, "canonical") for text in (typed, forms.keep_inner(typed)))
    free = {spec for spec, mark in zip(plain, marked) if spec == mark and options["defaults"] != FORMER}
    specs = {}
    for spec, mark in zip(plain, marked):
        if spec != mark and spec in free:
            specs[mark.replace("inner=naive", f"inner={forms.Forms(origin.BUILT).schedule(spec)}")] = False
        else:
            specs[spec] = spec in free
    if defaults.are_earlier(options) and defaults.version_of(origin.BUILT) >= (0, 6):
        return {defaults.spelling(spec, options["defaults"]): is_free for spec, is_free in specs.items()}
    return specs


def cells_of_further_platforms(options, counts, specs):
    """Yield the simulated cells of all platforms but the first, whose baseline they share."""
    exchanging_counts = [count for count in counts if count > 1]
    for index, further in enumerate(platforms.of_options(options)[1:], 1):
        for count in exchanging_counts:
            for spec in further.specs or specs:
                yield Cell("simulated", spec, count, platform=index)


def plan(options, counts, specs):
    """Return the cells in run order. Each mode and link starts with its baseline, followed by ascending worker counts."""
    cells_of = []
    for mode in options["modes"]:
        few = options_of.MEASURED_SPECS if mode == "measured" else options_of.SHORT_SPECS
        few = options_of.FORMER_SHORT_SPECS if options["defaults"] == FORMER else few
        short = specs if options["given"] & {"allreduce", "modes"} else cells.canonical(origin.BUILT, few)
        for link in options["link"] if mode == "emulated" else [options["measured-link"] if mode == "measured" else 0.0]:
            wanted = [Cell(mode, cells.BASELINE_SPEC, 1, link)]
            wanted += [Cell(mode, spec, count, link) for count in counts[mode] for spec in (specs if mode == "simulated" else short)]
            if mode == "simulated":
                wanted += cells_of_further_platforms(options, counts[mode], specs)
            cells_of += dict.fromkeys(wanted)
    return cells_of


class Clock:
    """Estimates the remaining time from the finished cells."""

    def __init__(self):
        self.spent = dict.fromkeys(FIRST_GUESS_S, 0.0)
        self.weight = dict.fromkeys(FIRST_GUESS_S, 0.0)

    @staticmethod
    def weight_of(cell):
        """Estimate a cell's duration relative to other cells of the same mode."""
        return max(1.0, cell.workers / CORES) if cell.mode == "measured" else float(2 + cell.workers)

    def took(self, cell, seconds):
        self.spent[cell.mode] += seconds
        self.weight[cell.mode] += self.weight_of(cell)

    def left(self, pending):
        """Estimate the seconds needed for the pending cells."""
        total = 0.0
        for cell in pending:
            known = self.weight[cell.mode] > 0
            rate = self.spent[cell.mode] / self.weight[cell.mode] if known else FIRST_GUESS_S[cell.mode]
            total += rate * self.weight_of(cell)
        return total


class Sweep:
    """Runs the cells that are missing from a results table."""

    def __init__(self, settings, table):
        self.settings, self.table, self.clock = settings, table, Clock()
        self.latest = {}  # maps each mode to its latest baseline run
        self.source = {}  # maps each cell to the cell that runs for it, which is mostly itself
        self.failures = 0  # of the cells that this process has run
        self.kinds = None  # on a login node, the kinds of node whose rows count; None = all

    def row(self, cell):
        """Return the cell's row, or None. With --keep, a row from another build or release also counts."""
        key, options = self.settings.key(cell), self.settings.options
        if key in self.table.by_key or not (options["keep"] or f"={UNKNOWN}" in key):
            return self.table.by_key.get(key)
        keys = [key] if options["transport"] else [key, self.settings.key(cell, "auto")]  # The default of releases was auto.
        near = (row for row in self.table.by_key.values() if (row["allreduce"], row["workers"]) == (cell.spec, str(cell.workers)))
        found = [row for row in near if any(self.matches(row, each) for each in keys)]
        return max(found, key=lambda row: (row["status"] != "failed", row["started"]), default=None)

    def matches(self, row, key):
        """True if the row is the result for this key. A fact that only a cluster's nodes know matches any value."""
        if f"={UNKNOWN}" in key and self.kinds is not None and row["processor"] not in self.kinds:
            return False
        facts = released.settings_of(row["key"])
        key = re.sub(rf"(?<= )(\w+)={UNKNOWN}(?= |$)", lambda match: f"{match[1]}={facts.get(match[1])}", key)
        return row["key"] == key or (self.settings.options["keep"] and released.same_cell(row, key, self.settings.aliases))

    def valid(self, cell):
        """True when the table has this cell's result already."""
        row = self.row(cell)
        if row is None or row["status"] not in ("ok", "refused"):
            return False
        return not (row["doubt"] and self.settings.options["retry"])

    def shared(self, cell):
        """True if the cell's result is copied from another cell."""
        return self.source.get(cell, cell) != cell

    def find_sources(self, planned):
        """Choose one cell to run for each group that would send the same messages. A row of its own is kept."""
        first = {}
        for cell in planned:
            source = first.setdefault(self.settings.messages(cell), cell)
            has_own = cell.workers > 1 and self.valid(cell) and not has_copied_times(self.row(cell))
            self.source[cell] = cell if has_own else source

    def share(self, source):
        """Copy a cell's result into the rows of the cells that it runs for."""
        for cell in self.source:
            if self.source[cell] == source and cell != source and self.row(source) is not None:
                row = cells.share(self.settings, cell, self.row(source))
                if self.table.by_key.get(row["key"]) != row:
                    self.table.put(row)

    def missing(self, planned):
        """Return the cells that have to run."""
        self.find_sources(planned)
        return [cell for cell in planned if not self.shared(cell) and not self.valid(cell)]

    def run(self, planned, show=lambda: None):
        """Run the missing cells. Call show() between the simulations and the real runs."""
        pending = self.missing(planned)
        work = [cell for cell in planned if not self.shared(cell)]
        done = len(work) - len(pending)
        log(f"{len(work)} cells, {done} done before, about {duration(self.clock.left(pending))} for the others")
        guard = slow_paths.Guard(self, planned)
        ahead = Simulator(self.settings, pending)
        with contextlib.ExitStack() as stack:
            stack.callback(ahead.cancel)
            progress = stack.enter_context(Progress())
            for cell in work:
                runs = cell in pending
                if runs:
                    progress.show(self.position(cell, len(work), pending))
                    began = time.monotonic()
                    ahead.wait_for(cell)
                    waited_s = time.monotonic() - began
                    guard.check(cell, pending)
                    self.run_one(cell, pending, waited_s)
                self.share(cell)
                if runs and pending and cell.mode == "simulated" and pending[0].mode != "simulated":
                    progress.clear()
                    show()

    def position(self, cell, count, pending):
        """Describe the progress at the start of a cell."""
        failed = f", {self.failures} failed" if self.failures else ""
        left = duration(self.clock.left(pending))
        return f"[{count - len(pending) + 1}/{count}] {left} left{failed}: {cell.mode} {cell.spec} on {cell.workers}"

    def run_one(self, cell, pending, waited_s):
        began = time.monotonic() - waited_s
        row, self.latest[cell.mode] = cells.run(self.settings, cell, self.latest.get(cell.mode), self.simulated_rate())
        self.table.put(row)
        pending.remove(cell)
        seconds = time.monotonic() - began
        self.clock.took(cell, seconds)
        log_cell(self.settings.folder, row, seconds)
        if row["status"] == "failed":
            self.failures += 1
            # The first failure lets the user stop a hopeless sweep. A batch job has no summary that names the others.
            if (self.failures == 1 and pending) or self.settings.options["job"]:
                log(failure_line([row]))
        if row["status"] == "failed" and pending and self.settings.on_cluster(cell):
            self.settings.cluster.check_again()

    def simulated_rate(self):
        """Return the images/s of the simulated baseline, or nan."""
        row = self.row(Cell("simulated", cells.BASELINE_SPEC, 1))
        return float(row["images_per_s"] or "nan") if row is not None else math.nan

    def rows(self, planned):
        """Return the existing rows of these cells, without the copied ones."""
        found = (self.row(cell) for cell in planned if not self.shared(cell))
        return [row for row in found if row is not None]


def write_provenance(settings, argv, rows, pending):
    """Record the command, build and host for the report, and the cells that have no row yet."""
    remote = [row for row in rows if settings.cluster and row["mode"] != "simulated"]
    document = {
        "command": shlex.join(options_of.whole_command(argv)),
        "commit": settings.program.commit,
        "program": settings.program.hash,
        "host": settings.host,
        "launcher": settings.cluster.name if settings.cluster else "local",
        "processor": " + ".join(sorted({row["processor"] for row in remote})) or settings.processor,
        "cores": settings.cores or None,
        "system": platform.platform(),
        "threads": int(remote[0]["threads"]) if remote else settings.threads,
        "platform": settings.prints["platform"],
        "profile": settings.prints["profile"],
        "keys": [row["key"] for row in rows],  # keys of the runs.csv rows that belong to this sweep
        "written": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "pending": [entry_of(cells.common_fields(settings, cell)) for cell in pending if cell.workers > 1],
    }
    store(os.path.join(settings.folder, "provenance.json"), document)


def failure_line(rows):
    """Describe rows that have failed for the same reason."""
    first, *others = rows
    more = f" and {len(others)} more" if others else ""
    return f"failed: {first['mode']} {first['allreduce']} on {first['workers']}{more}: {first['reason']}"


def emulation(options):
    """Return the class that emulates hosts. Says so if that is not the kernel."""
    if "emulated" not in options["modes"] and not options["measured-link"]:
        return emulated.Namespaces
    hosts, why = emulated.choose(options["emulate"])
    if hosts is emulated.Loopback and any(isinstance(link, tuple) for link in [*options["link"], options["measured-link"]]):
        sys.exit(f"sweep: hosts with different bandwidths need network namespaces: {why or 'leave out --emulate'}")
    if hosts is emulated.Loopback and any(options[name] for name in cells.LINK_LIMITS):
        sys.exit(f"sweep: --connection-rate and --round-trip need network namespaces: {why or 'leave out --emulate'}")
    if why:
        log(f"emulated hosts use libfabric on loopback, with a bandwidth limit per node, instead of network namespaces ({why})")
    return hosts


SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def interrupt(number, _frame):
    """Abort the running cell on the first signal, and ignore later signals."""
    for other in SIGNALS:
        signal.signal(other, signal.SIG_IGN)
    raise Interrupted(number)


def fill_in(options, specs, counts):
    """Set the options whose defaults depend on the machine, the algorithms or the worker counts."""
    if "measured" in options["modes"] and not options["data"]:
        options["data"] = origin.default_data()
        if options["data"] == origin.GENERATED:
            log("Fashion-MNIST is not installed, so the sweep trains on generated images: for real images, run chorale data fetch fashion-mnist")
    if options["scaling"] == "strong" and not options["batch"]:
        every = (count for mode in counts.values() for count in mode)
        multiple = functools.reduce(lambda a, b: a * b // math.gcd(a, b), every, 1)
        if multiple > MOST_DEFAULT_BATCH:
            options_of.usage_error("--scaling=strong: these worker counts share no small global batch: name one with --batch")
        options["batch"] = math.ceil(LEAST_DEFAULT_BATCH / multiple) * multiple
        log(f"the global batch is {options['batch']}; --batch sets it")
    sleeping = [count for mode in cells.SLEEPING_MODES for count in counts.get(mode, ())]
    if model_size.is_given(options) and sleeping and options["launcher"] == "local" and not options["dry-run"]:
        if lack := model_size.lack_of_memory(options, max(sleeping)):
            options_of.usage_error(lack)
    kinds = cells.list_catalogue(origin.BUILT)
    external = [spec for spec in specs if kinds.get(spec) == "external" and not (spec == "nccl" and defaults.are_for_gpus(options))]
    if external and len(specs) > len(external) and options["overlap"] is None:
        reason = f"{external[0]} cannot overlap the exchange with the backward pass"
        if options["launcher"] == "local":
            log(f"{reason}, but the other algorithms do: add --overlap=none to compare them on equal terms")
        else:
            options["overlap"] = "none"
            log(f"{reason}, so all algorithms run with --overlap=none")


def sweep(options, argv):
    """Open the results folder, run what the options ask for, and return the exit code."""
    job = Job.load(options["job"]) if options["job"] else None
    folder = job.folder if job else os.path.abspath(options["out"])
    if job:  # In its script, --defaults=current means the release that submitted it.
        options["defaults"] = job.release_of_defaults
    elif options["defaults"] is None and options["keep"]:  # The table lacks the rows of uncollected jobs.
        paths = sorted(glob.glob(os.path.join(glob.escape(folder), "jobs", "*", "job.json")))
        jobs = [other for other in map(Job.load, map(os.path.dirname, paths)) if not other.closed]
        options["defaults"] = jobs[0].release_of_defaults if jobs else None
    options_of.apply_defaults(options, read(os.path.join(folder, "runs.csv"))[1].rows if options["keep"] else [])
    implied = [f"--defaults={options['defaults']}"] if defaults.are_earlier(options) and "defaults" not in options["given"] else []
    if implied:
        log(f"this sweep continues with the defaults of release {options['defaults']}; --defaults=current changes that")
    for source in options["platforms"]:
        for text in platform_notes(source):
            log(text)
    specs = specs_of(options)
    cluster = Cluster(options) if options["launcher"] != "local" and options["modes"] != ["simulated"] else None
    counts = counts_of(options, cluster)
    threads = options["threads"] or max(1, CORES // max(counts.get("measured") or [1]))
    fill_in(options, specs, counts)
    hosts = emulation(options)
    planned = [Cell(*cell) for cell in job.cells] if job else plan(options, counts, specs)
    with contextlib.ExitStack() as stack:
        if options["dry-run"]:
            scratch = stack.enter_context(tempfile.TemporaryDirectory())
            table = types.SimpleNamespace(by_key={row["key"]: row for row in read(os.path.join(folder, "runs.csv"))[1].rows})
        else:
            scratch, table = folder, stack.enter_context(contextlib.closing(Rows(folder)))
        stack.callback(shutil.rmtree, os.path.join(scratch, "program"), ignore_errors=True)
        work = Sweep(Settings(options, specs, threads, scratch, hosts, cluster), table)
        if cluster:
            work.settings.default_connections = connections.choose_default(options, bool(table.by_key))
        if job:
            return in_job.run_job(work, planned, job)
        for text in unused.warnings(work.settings, planned, options_of.is_by_script(argv)):
            log(text)
        if cluster:
            preflight.check_nodes(work.settings, planned)
        batch = login.jobs_of(work.settings, [*argv, *implied], folder)
        if options["dry-run"]:
            work.kinds = batch.kinds() if batch else None
            dry_run.show(work, work.missing(planned), batch, folder)
            return 0
        return run_and_report(work, planned, batch, argv)


def run_and_report(work, planned, batch, argv):
    """Run the missing cells, write the figure and the report, and return the exit code."""
    settings, code = work.settings, 0

    def record():
        found = {cell: work.row(cell) for cell in planned}
        write_provenance(settings, argv, list(filter(None, found.values())), [cell for cell in found if not found[cell]])

    def show():
        record()
        made = [name for name, exists in outputs.draw_figures(settings).items() if exists]
        if made:
            log(f"the figures so far are in {os.path.relpath(settings.folder)}: {', '.join(made)}")

    try:
        if batch is None:
            preflight.check_allocation(work, planned)
            record()  # A sweep that is killed cannot say later what it had planned.
            work.run(planned, show)
        else:
            code = login.run_by_jobs(work, planned, batch, record)
    except Interrupted as stop:
        log("interrupted: run the same command to resume")
        code = 128 + stop.number
    except Failure as error:
        log(str(error))
        code = 1
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)  # The remaining work takes only seconds.
    rows = work.rows(planned)
    if batch is not None:  # A cell that a job is repeating has not failed yet.
        again = {(mode, spec, str(count)) for job in batch.jobs if job.name in batch.active for mode, spec, count in job.current_cells()}
        rows = [row for row in rows if row["status"] != "failed" or (row["mode"], row["allreduce"], row["workers"]) not in again]
    if settings.cluster and not rows:
        return code
    failed = {}
    for row in rows:
        if row["status"] == "failed":
            failed.setdefault(row["reason"], []).append(row)
    for alike in failed.values():
        log(failure_line(alike))
    has_all_results = not failed and all(work.row(cell) for cell in planned)
    if settings.cluster and has_all_results:
        for text in unused.warnings_of_cluster(settings.options, rows):
            log(text)
    record()
    complete = outputs.write_all(settings)
    return code or int(bool(failed) or not complete)


def main():
    argv = sys.argv[1:]
    if "CHORALE_PROGRAM" not in os.environ and not _places.INSTALLED:  # started as `python3 experiments/sweep`
        argv.insert(0, f"--results={SCRIPT_RESULTS}")
    options = options_of.parse(argv)
    if options["check-options"]:
        return 0
    if not os.access(origin.BUILT, os.X_OK):
        log(f"{os.path.relpath(origin.BUILT)} is missing: run experiments/setup.sh")
        return 1
    for number in SIGNALS:
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # Under nohup, keep ignoring SIGHUP.
            signal.signal(number, interrupt)
    try:
        options_of.check_choices(options)
        return sweep(options, argv)
    except Interrupted as stop:
        log("interrupted before the first cell: run the same command to start over")
        return 128 + stop.number
    except Failure as error:
        log(str(error))
    except OSError as error:
        log(f"{error.filename or 'system'}: {error.strerror}: the sweep needs a folder that it can write to (--out) and free space")
    return 1


if __name__ == "__main__":
    CODE = main()
    if CODE == 128 + signal.SIGINT:  # A calling shell stops its loop only if this process dies of SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    sys.exit(CODE)
