"""Sets the options whose defaults depend on the results folder, the machine or the cells."""

from __future__ import annotations

import glob
import math
import os
import sys
from typing import Any, Collection, Dict, Type

from chorale._common import emulated

from ..command_line import model_size, modes, releases
from ..command_line.defaults import LINKED_CELL_SECONDS
from ..command_line.options import usage_error
from ..jobs.job import Job
from ..running import log
from ..store import rows
from . import catalogue, origin
from .plan import Counts
from .settings import Hosts

Options = Dict[str, Any]

# --scaling=strong without --batch uses the first multiple of all worker counts in this range.
LEAST_DEFAULT_BATCH = 32
MOST_DEFAULT_BATCH = 1024


def _release_of_folder(folder: str) -> releases.Release | None:
    """Go by a job whose rows the table still lacks, or else by the latest row."""
    for path in sorted(glob.glob(os.path.join(glob.escape(folder), "jobs", "*", "job.json"))):
        job = Job.load(os.path.dirname(path))
        if not job.closed:
            return job.release
    _, table = rows.read(os.path.join(folder, "runs.csv"))
    latest = max(table.rows, key=lambda row: row["started"], default=None)
    return releases.of_stored(latest["defaults"]) if latest else None


def choose_release(options: Options, job: Job | None) -> None:
    """Set --defaults. A job, and a sweep with --keep, continue as they began."""
    if job:  # In its script, --defaults=current means the release that submitted it.
        options["defaults"] = job.release.name
    elif options["defaults"] is None and options["keep"]:
        began = _release_of_folder(os.path.abspath(options["out"]))
        if began and began != releases.of_options(options):
            options["defaults"] = began.name
            continues = f"this sweep continues with the defaults of release {began.name}"
            log(f"{continues}; --defaults=current changes that")


def apply_defaults(options: Options) -> None:
    """Set the options that depend on --defaults."""
    defaults = releases.of_options(options).defaults
    given = options["given"]
    if options["measured-link"] is not None:
        return
    is_on_this_cpu = options["launcher"] == "local" and options["device"] == "cpu"
    has_own_choice = bool(given & {"modes", "transport", "parameters"})
    workers_share_hosts = (options["gpus-per-node"] or 1) > 1
    is_linked = is_on_this_cpu and not has_own_choice and not workers_share_hosts
    options["measured-link"] = defaults.measured_link if is_linked else modes.NO_LINK
    if options["measured-link"] and "cell-seconds" not in given:
        options["cell-seconds"] = LINKED_CELL_SECONDS


def _choose_data(options: Options) -> None:
    options["data"] = origin.default_data()
    if options["data"] == origin.GENERATED:
        log(
            "Fashion-MNIST is not installed, so the sweep trains on generated images: "
            "for real images, run chorale data fetch fashion-mnist"
        )


def _choose_global_batch(options: Options, counts: Counts) -> None:
    multiple = 1
    for of_mode in counts.values():
        for count in of_mode:
            multiple *= count // math.gcd(multiple, count)
    if multiple > MOST_DEFAULT_BATCH:
        cause = "these worker counts share no small global batch"
        usage_error(f"--scaling=strong: {cause}: name one with --batch")
    options["batch"] = math.ceil(LEAST_DEFAULT_BATCH / multiple) * multiple
    log(f"the global batch is {options['batch']}; --batch sets it")


def _check_memory(options: Options, counts: Counts) -> None:
    sleeping = [count for mode in counts if mode.sleeps for count in counts[mode]]
    runs_here = options["launcher"] == "local" and not options["dry-run"]
    if sleeping and runs_here and (lack := model_size.lack_of_memory(options, max(sleeping))):
        usage_error(lack)


def _choose_overlap(options: Options, specs: Collection[str]) -> None:
    """On a cluster, no algorithm overlaps unless all do by default."""
    kinds = catalogue.kinds(origin.BUILT)
    overlapping = releases.of_options(options).defaults.overlapping_libraries
    blocking = [spec for spec in specs if kinds.get(spec) == "external" and spec not in overlapping]
    if not blocking or len(blocking) == len(specs):
        return
    reason = f"{blocking[0]} does not overlap with the backward pass by default"
    if options["launcher"] == "local":
        cure = "add --overlap=none to compare them on equal terms"
        log(f"{reason}, but the other algorithms do: {cure}")
    else:
        options["overlap"] = "none"
        log(f"{reason}, so all algorithms run with --overlap=none")


def fit_to_cells(options: Options, specs: Collection[str], counts: Counts) -> None:
    """Set the options that depend on the algorithms or the worker counts. May exit."""
    if modes.MEASURED in counts and not options["data"]:
        _choose_data(options)
    if options["scaling"] == "strong" and not options["batch"]:
        _choose_global_batch(options, counts)
    if model_size.is_given(options):
        _check_memory(options, counts)
    if options["overlap"] is None:
        _choose_overlap(options, specs)


def emulation(options: Options) -> Type[Hosts]:
    """Return the class that emulates hosts, and say so if that is not the kernel. May exit."""
    links = [link for mode in modes.of_options(options) for link in mode.links(options)]
    if not any(links):
        return emulated.Namespaces
    hosts, why = emulated.choose(options["emulate"])
    if hosts is emulated.Loopback:
        lack = f"need network namespaces: {why or 'leave out --emulate'}"
        if any(isinstance(link, tuple) for link in links):
            sys.exit(f"sweep: hosts with different bandwidths {lack}")
        if options["connection-rate"] or options["round-trip"]:
            sys.exit(f"sweep: --connection-rate and --round-trip {lack}")
    if why:
        log(
            "emulated hosts use libfabric on loopback, with a bandwidth limit per node, "
            f"instead of network namespaces ({why})"
        )
    return hosts
