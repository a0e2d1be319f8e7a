"""What the value of --defaults means for the buckets, schedule, format, profile and simulation.

Release 0.5.0 gave GPUs larger buckets, let NCCL overlap, and began to charge the host's cost of a
message when it chooses a schedule. Release 0.6.0 gave the bundled profiles layers, let simulated
GPUs do their own sums, and changed the choices of `auto`. Each of them stopped some wire formats
from rounding the weights. A sweep that began before a release continues without its changes.

`settings` is always a cells.Settings, and `cell` a cells.Cell.
"""

from __future__ import annotations

import functools
import os
import re
from typing import Any, Mapping

from chorale._places import EXPERIMENTS
from chorale.lab.former_wires import LAST_THAT_ROUNDED, FormerWires
from chorale.results import released

from . import running

CURRENT = "0.6.0"  # the release whose defaults --defaults=current selects
WITH_SMALL_BUCKETS = ("0.3.0", "0.4.0")
EARLIER = (*WITH_SMALL_BUCKETS, "0.5.0")
LAYOUT_OF_0_5_0 = 4  # of runs.csv
# Each send and each receive makes a GPU's host issue copies, kernels and events. This is an
# estimate from the number of CUDA calls, which nothing has timed (docs/gpu.md).
HOST_OVERHEAD_US = 7


def release_of(options: Mapping[str, Any]) -> str:
    """Return the release whose defaults apply, as rows and jobs store it."""
    return CURRENT if options["defaults"] == "current" else str(options["defaults"])


def are_for_gpus(options: Mapping[str, Any]) -> bool:
    return options["defaults"] not in WITH_SMALL_BUCKETS


def are_earlier(options: Mapping[str, Any]) -> bool:
    return options["defaults"] in EARLIER


def version_of(program: str) -> tuple[int, int]:
    """Return (major, minor). A batch job of an earlier release still runs its own copy."""
    version = running.check(running.run_query([program, "--version"]))
    major, minor = re.findall(r"\d+", version)[:2]
    return int(major), int(minor)


def spelling(spec: str, release: str) -> str:
    """Return the canonical spec that means today what this one meant with a release's defaults."""
    return released.upgrade(spec, LAYOUT_OF_0_5_0) if release in EARLIER else spec


def profile_source(options: Mapping[str, Any]) -> str:
    """Return the file that has the contents of --profile. A bundled one used to have no layers."""
    path: str = options["profile"]
    name, extension = os.path.splitext(os.path.basename(path))
    bundled = EXPERIMENTS / "profiles"
    even = bundled / f"{name}-even{extension}"
    has_even_form = even.is_file() and os.path.samefile(os.path.dirname(path), bundled)
    return str(even) if are_earlier(options) and has_even_form else path


@functools.lru_cache(maxsize=None)
def _wires(program: str, release: str) -> FormerWires:
    return FormerWires(release, lambda words: running.run_query([program, *words]))


def wire_to_pass(settings: Any) -> str | None:
    """Return the value of --wire that means what the sweep's own meant with its defaults."""
    wire: str | None = settings.options["wire"]
    if not wire or not are_earlier(settings.options):
        return wire
    return _wires(settings.program.path, release_of(settings.options)).today(wire)


def wire_to_store(settings: Any, reported: str) -> str:
    """Return the name that the earlier rows of the sweep have for a reported format."""
    if not are_earlier(settings.options):
        return reported
    return _wires(settings.program.path, release_of(settings.options)).as_released(reported)


def _trains_on_cpu(settings: Any, cell: Any) -> bool:
    return bool(cell.mode == "measured" and settings.options["device"] == "cpu")


def apply_to(settings: Any, cell: Any) -> bool:
    """True if the cell may give another result than in release 0.4.0."""
    return are_for_gpus(settings.options) and not _trains_on_cpu(settings, cell)


def are_in_key(settings: Any, cell: Any) -> bool:
    """True if the cell's key names the defaults, so that it matches no row with earlier ones."""
    if apply_to(settings, cell):
        return True
    wire: str | None = settings.options["wire"]
    if not wire or are_earlier(settings.options) or cell.workers == 1:
        return False
    has_changed = _wires(settings.program.path, LAST_THAT_ROUNDED).today(wire) != wire
    return has_changed and settings.kind(cell) == "method"


def choice_words(settings: Any, cell: Any) -> list[str]:
    """Return the options of `chorale sim` that apply only to the choice of a schedule."""
    return [f"--host-overhead={HOST_OVERHEAD_US}us"] if apply_to(settings, cell) else []


def sum_words(settings: Any, cell: Any) -> list[str]:
    """Return the options of `chorale sim` that charge the CPU for the cell's sums, if it must."""
    is_on_gpus = cell.mode == "measured" and not _trains_on_cpu(settings, cell)
    may_add_on_gpus = cell.mode == "simulated" or is_on_gpus
    keeps_default = may_add_on_gpus and not are_earlier(settings.options)
    charges_cpu_anyway = settings.program_version < (0, 6)
    return [] if keeps_default or charges_cpu_anyway else ["--reduce-on=platform"]


def former_words(settings: Any, cell: Any) -> list[str]:
    """Return the options with which `train` and `sim` exchange as release 0.4.0 did, if needed."""
    options = settings.options
    is_unchanged = _trains_on_cpu(settings, cell) or cell.workers == 1
    if are_for_gpus(options) or is_unchanged or settings.program_version < (0, 5):
        return []
    words = ["--tiny-buckets=keep"]
    calls_library = settings.kind(cell) == "external" and cell.mode != "simulated"
    if calls_library and options["overlap"] is None:
        words.append("--overlap=none")
    elif options["bucket"] is None and options["overlap"] != "none":
        words.append("--bucket=4M")
    return words
