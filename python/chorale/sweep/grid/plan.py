"""Decides which cells a sweep has, and in which order they run."""

from __future__ import annotations

import dataclasses
import itertools
from typing import Any, Dict, Iterator, List, Mapping, Sequence

from chorale._common.machine import CORES
from chorale.results import runs

from ..command_line import defaults, modes
from ..command_line.modes import Mode
from ..command_line.options import is_default_sweep
from ..command_line.setting_table import SETTINGS
from ..machines.cluster import Cluster
from ..running import log
from .cells import BASELINE_SPEC, Cell
from .entries import Entry
from .settings import Settings

Options = Mapping[str, Any]
Counts = Dict[Mode, List[int]]  # the worker counts of each of a sweep's modes, in rising order
# It shows whether a lead of the default entry with forward overlap is due to its algorithm.
FORWARD_RIVAL = Entry("recursive-halving-doubling", (("overlap", "forward"),))
HALF_RING = Entry("ring", (("wire", "f16"),))  # the usual baseline for any compression
# Gossip gets the same two means as the allreduce: more overlap, and fewer bits.
BEST_GOSSIP = Entry("gossip:order=overlapped", (("wire", "quantized:bits=2"),))
FURTHER_SIMULATED = (FORWARD_RIVAL, HALF_RING, BEST_GOSSIP)


def _counts_on_this_host(options: Options, mode: Mode) -> list[int]:
    wanted = options["gpus"] or mode.default_counts
    most = mode.most_workers_per_core * CORES
    too_many = ",".join(str(count) for count in wanted if count > most)
    if too_many and options["gpus"]:
        cause = f"{too_many} workers are too many for {CORES} cores"
        log(f"{mode.name}: {cause}, so this mode skips them")
    return [count for count in wanted if count <= most]


def counts_of(options: Options, cluster: Cluster | None) -> Counts:
    counts: Counts = {}
    for mode in modes.of_options(options):
        if mode.runs_script and options["only-profiles"]:
            counts[mode] = []
        elif cluster and mode.starts_workers:
            counts[mode] = options["gpus"] or cluster.counts()
        else:
            counts[mode] = _counts_on_this_host(options, mode)
    return counts


def _times_script(settings: Settings) -> bool:
    """True if only a PyTorch script can train the simulated model."""
    if settings.options["staging"]:
        return bool(settings.options["staging"] == "vector")
    return bool(settings.alone["trained_by"] == runs.SCRIPT_LAUNCHER)


def _entries_of(settings: Settings, mode: Mode) -> Sequence[Entry]:
    """To end within a minute, the default sweep checks only exact algorithms on real sockets."""
    given = settings.options["given"]
    if mode is modes.SIMULATED and not given & {"allreduce", "entry"}:
        further = (each for each in FURTHER_SIMULATED if given.isdisjoint(dict(each.own)))
        entries = [*settings.entries, *further]
        if _times_script(settings):
            return [each for each in entries if ("overlap", "forward") not in each.own]
        return entries
    if mode.has_peers and is_default_sweep(settings.options):
        return [entry for entry in settings.entries if not entry.own]
    if mode is not modes.EMULATED or given & {"allreduce", "entry", "modes"}:
        return settings.entries
    schedules = [each for each in settings.entries if settings.kinds.get(each.spec) == "schedule"]
    return [entry for entry in schedules if "wire" not in dict(entry.own)]


def only_in_report(options: Options) -> Sequence[str]:
    """Return the algorithms that are simulated last, and are not in the summary or the figure."""
    has_own_choice = options["given"] & {"allreduce", "entry", "modes", "gpus", "parameters"}
    has_report = "simulated" in options["modes"] and not has_own_choice and not options["script"]
    return defaults.ONLY_IN_REPORT if has_report else ()


def _cells_beside(
    settings: Settings, place: Cell, entries: Sequence[Entry], counts: Sequence[int]
) -> Iterator[Cell]:
    """Yield the cells that have the mode, the link and the platform of `place`.

    A cell loses the options that cannot affect it, so that its name says what has run.
    """
    scopes = settings.scopes(place)
    for count, entry in itertools.product(counts, entries):
        own = tuple((name, text) for name, text in entry.own if SETTINGS[name].scope in scopes)
        if count > 1 or not own:  # The row of one worker is only a copy of the baseline.
            yield dataclasses.replace(place, spec=entry.spec, workers=count, own=own)


def _cells_of_mode(
    settings: Settings, mode: Mode, entries: Sequence[Entry], counts: Sequence[int]
) -> Iterator[Cell]:
    # The default sweep measures only its slower platform, on which the algorithms differ.
    skips_first = mode.has_peers and is_default_sweep(settings.options)
    for link in mode.links(settings.options):
        baseline = Cell(mode, BASELINE_SPEC, 1, link)
        yield baseline
        yield from _cells_beside(settings, baseline, entries, () if skips_first else counts)
    if not mode.is_on_platform:
        return
    # The further platforms share the baseline of the first.
    exchanging_counts = [count for count in counts if count > 1]
    for index in range(1, len(settings.platforms)):
        place = Cell(mode, BASELINE_SPEC, 1, platform=index)
        yield from _cells_beside(settings, place, entries, exchanging_counts)


def cells_of(settings: Settings, counts: Counts) -> list[Cell]:
    """Each mode and link starts with its baseline, which the rising worker counts follow."""
    cells: list[Cell] = []
    for mode, its_counts in counts.items():
        cells += _cells_of_mode(settings, mode, _entries_of(settings, mode), its_counts)
        if mode is modes.SIMULATED:
            further = list(map(Entry, only_in_report(settings.options)))
            cells += _cells_of_mode(settings, mode, further, its_counts)
    return list(dict.fromkeys(cells))
