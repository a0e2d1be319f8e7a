"""Decides which cells a sweep has, and in which order they run."""

from __future__ import annotations

from typing import Any, Dict, Iterator, List, Mapping, Sequence

from chorale.lab.machine import CORES

from . import catalogue, forms, modes, origin, releases
from .cells import BASELINE_SPEC, Cell
from .cluster import Cluster
from .modes import Mode
from .running import log
from .settings import Settings

Options = Mapping[str, Any]
Counts = Dict[Mode, List[int]]  # the worker counts of each of a sweep's modes, in rising order


def _counts_on_this_host(options: Options, mode: Mode) -> list[int]:
    wanted = options["gpus"] or mode.default_counts(releases.of_options(options).defaults)
    most = mode.most_workers_per_core * CORES
    too_many = ",".join(str(count) for count in wanted if count > most)
    if too_many and options["gpus"]:
        cause = f"{too_many} workers are too many for {CORES} cores"
        log(f"{mode.name}: {cause}, so this mode skips them")
    return [count for count in wanted if count <= most]


def counts_of(options: Options, cluster: Cluster | None) -> Counts:
    counts = {}
    for mode in modes.of_options(options):
        if cluster and mode.starts_workers:
            counts[mode] = options["gpus"] or cluster.counts()
        else:
            counts[mode] = _counts_on_this_host(options, mode)
    return counts


def specs_of(options: Options) -> dict[str, bool]:
    """Map each canonical spec to True if the sweep may choose its schedule.

    The canonical spelling omits inner=ring. That stays only where the list also has the same
    method without `inner`.
    """
    typed = options["allreduce"]
    plain = catalogue.canonical(origin.BUILT, typed)
    marked = catalogue.canonical(origin.BUILT, forms.keep_inner(typed))
    may_choose = releases.of_options(options).defaults.chooses_schedules
    free = {spec for spec, mark in zip(plain, marked) if spec == mark and may_choose}
    adapter = releases.Adapter(options, origin.BUILT)
    specs = {}
    for spec, mark in zip(plain, marked):
        if spec != mark and spec in free:
            schedule = forms.Forms(origin.BUILT).schedule(spec)
            spec = mark.replace(forms.NAMED_MARK, f"inner={schedule}")
        specs[adapter.spec(spec)] = spec in free
    return specs


def _specs_of_mode(settings: Settings, mode: Mode) -> Sequence[str]:
    if settings.options["given"] & {"allreduce", "modes"}:
        return list(settings.specs)
    return catalogue.canonical(settings.program.path, mode.default_specs(settings.defaults))


def _cells_of_mode(settings: Settings, mode: Mode, counts: Sequence[int]) -> Iterator[Cell]:
    specs = _specs_of_mode(settings, mode)
    for link in mode.links(settings.options):
        yield Cell(mode, BASELINE_SPEC, 1, link)
        for count in counts:
            yield from (Cell(mode, spec, count, link) for spec in specs)
    if mode.starts_workers:
        return
    # The further platforms share the baseline of the first.
    exchanging_counts = [count for count in counts if count > 1]
    for index, platform in enumerate(settings.platforms[1:], 1):
        for count in exchanging_counts:
            yield from (Cell(mode, spec, count, platform=index) for spec in platform.specs or specs)


def cells_of(settings: Settings, counts: Counts) -> list[Cell]:
    """Each mode and link starts with its baseline, which the rising worker counts follow."""
    cells = (cell for mode in counts for cell in _cells_of_mode(settings, mode, counts[mode]))
    return list(dict.fromkeys(cells))
