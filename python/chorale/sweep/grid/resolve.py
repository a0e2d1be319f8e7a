"""Sets the options whose defaults depend on the launcher, the machine or the cells."""

from __future__ import annotations

import math
import sys
from typing import Any, Collection, Dict, Type

from chorale._common import emulated

from ..command_line import model_size, modes
from ..command_line.options import usage_error
from ..running import log
from . import catalogue, origin
from .plan import Counts
from .settings import Hosts

Options = Dict[str, Any]

# --scaling=strong without --batch uses the first multiple of all worker counts in this range.
LEAST_DEFAULT_BATCH = 32
MOST_DEFAULT_BATCH = 1024
OVERLAPPING_LIBRARY = "nccl"  # The others wait for the end of the backward pass.


def fit_modes_to_model(options: Options) -> None:
    """No mode may time another model than --model, unless the user has named both. May exit."""
    given, model = options["given"], options["model"]
    by_profile = [mode.name for mode in modes.of_options(options) if not mode.trains]
    names_both = "profile" in given and "measured" in options["modes"]
    if "model" not in given or not by_profile or names_both:
        return
    profiled = origin.alone(options["profile"])["model"]
    if profiled == model:
        return
    cause = f"the mode {by_profile[0]} would time {profiled}, the model of --profile"
    cure = f"pass the --profile that chorale train --model={model} --profile-out=FILE writes"
    if given & {"modes", "link", "platform"}:
        usage_error(f"--model={model}: {cause}: {cure}")
    options["modes"] = ["measured"]
    log(f"only the mode measured runs, because {cause}: for the others, {cure}")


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
    sleeping = [
        1 if mode.has_peers else count for mode in counts if mode.sleeps for count in counts[mode]
    ]
    runs_here = options["launcher"] == "local" and not options["dry-run"]
    if sleeping and runs_here and (lack := model_size.lack_of_memory(options, max(sleeping))):
        usage_error(lack)


def _choose_overlap(options: Options, specs: Collection[str]) -> None:
    """On a cluster, no algorithm overlaps unless all do by default."""
    kinds = catalogue.kinds()
    blocking = [
        spec for spec in specs if kinds.get(spec) == "external" and spec != OVERLAPPING_LIBRARY
    ]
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
    if any(mode.trains_model for mode in counts) and not options["data"]:
        _choose_data(options)
    if options["scaling"] == "strong" and not options["batch"]:
        _choose_global_batch(options, counts)
    if model_size.is_given(options):
        _check_memory(options, counts)
    if options["overlap"] is None and not options["script"]:
        _choose_overlap(options, specs)


def emulation(options: Options) -> Type[Hosts]:
    """Return the class that emulates hosts, and say so if that is not the kernel. May exit."""
    links = [link for mode in modes.of_options(options) for link in mode.links(options)]
    if not any(links):
        return emulated.Namespaces
    hosts, why = emulated.choose(options["emulate"])
    if hosts is emulated.Loopback:
        lack = f"need network namespaces: {why or 'leave out --emulate'}"
        if options["script"]:
            sys.exit(f"sweep: the emulated hosts of a script {lack}")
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
