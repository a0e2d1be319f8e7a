"""Runs a cell on real workers, in turns with its baseline, and returns the fields of its row."""

from __future__ import annotations

import copy
import dataclasses
import itertools
import json
import os
import re
from statistics import fmean
from typing import Any, Mapping

from chorale._common import emulated
from chorale._common.errors import Failure
from chorale.lab import stats

from ..command_line.defaults import Steps
from ..command_line.modes import NO_LINK
from ..grid import commands, connections, run_length
from ..grid.cells import BASELINE_SPEC, Cell
from ..grid.describe import describe, folder_of
from ..grid.settings import Settings
from ..running import result_of
from ..store.cell_rows import Fields
from . import interval, limits, script_runs, turns

IN_MEMORY = ("synthetic", "idx", "cifar")  # These formats of data sets are not read image by image.


def _without_link(baseline: Cell) -> Cell:
    """One worker takes the same time on every link."""
    return dataclasses.replace(baseline, link=NO_LINK)


class Timer:
    """Times the real cells of one sweep, one after the other."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        # The baseline's run after one cell is also the one before the next.
        self._latest_baseline: dict[Cell, turns.Run] = {}
        self._cached_steps: dict[int, int] = {}  # whose images have been read, by worker count

    def fields_of(self, cell: Cell) -> Fields:
        """Raises Failure."""
        settings = self._settings
        if cell.workers > 1 and not cell.mode.has_peers:
            settings.forms.prove(commands.full_spec(settings, cell), settings.nodes(cell))
        steps = run_length.steps_of(settings, cell)
        result = self._run_in_turns(cell, steps)
        summary = result.runs[0].summary
        if cell.workers > 1 and cell.mode.has_peers:  # Only now are the platform's nodes known.
            settings.forms.prove(commands.full_spec(settings, cell), summary["nodes"])
        fields = _time_fields(settings, cell, result)
        fields.update(warmup_steps=steps.untimed, steps=steps.timed)
        self._latest_baseline[_without_link(cell.baseline)] = (result.bases or result.runs)[-1]
        if cell.mode.runs_script:
            fields.update(script_runs.fields_of(settings, cell, summary, fields))
            if cell.link:
                _add_prediction(settings, cell, {}, fields)
            return fields
        fields.update(_run_fields(settings, cell, summary))
        for name in "compute_ms", "comm_ms", "exposed_ms":
            fields[name] = fmean(run.summary[name] for run in result.runs)
        if cell.mode.is_predicted:
            _add_prediction(settings, cell, summary, fields)
        if cell.mode.trains:
            limits.mark_shared_gpu(result, fields)
            limits.mark_images(result, fields)
        processes = sum(settings.node_sizes(cell))
        may_lack_cores = cell.mode.sleeps and processes > (1 if cell.link else settings.cores)
        # A control run says nothing on a busy machine, and the cell is marked for that anyway.
        if may_lack_cores and result.quiet:
            limits.mark(fields, limits.PROCESSORS, _processor_limit(settings, cell, steps, fields))
        limits.mark_host(settings, cell, result, fields)
        limits.mark_fallbacks(result, fields)
        return fields

    def _run_in_turns(self, cell: Cell, steps: Steps) -> turns.Result:
        settings = self._settings
        folder = folder_of(settings, cell)
        os.makedirs(folder, exist_ok=True)
        # The runs of earlier attempts stay. Each has at least one file or folder.
        earlier = [name for name in os.listdir(folder) if name.startswith(("run-", "baseline-"))]
        numbers = itertools.count(len(earlier) + 1)
        latest = self._latest_baseline.get(_without_link(cell.baseline))

        def run_cell() -> turns.Run:
            return self._train_cached(cell, os.path.join(folder, f"run-{next(numbers)}"), steps)

        def run_baseline() -> turns.Run:
            # A link sets the cell's time, which therefore does not drift with the baseline's.
            if (
                (cell.link or cell.mode.has_peers)
                and latest
                and not latest.disturbed(settings.cores)
            ):
                return latest
            out = os.path.join(folder, f"baseline-{next(numbers)}")
            return self._train_cached(cell.baseline, out, settings.steps(cell.mode))

        machines = len(settings.node_sizes(cell)) if settings.cluster else 1
        return turns.in_turns(
            run_cell,
            None if cell == cell.baseline else run_baseline,
            latest,
            least=settings.options["repeats"],
            seconds=settings.options["cell-seconds"],
            cores=machines * settings.cores,
        )

    def _train_cached(self, cell: Cell, out: str, steps: Steps) -> turns.Run:
        """Discard a run that was the first to read its image files.

        All algorithms read the same images on one worker count, so only the first would find the
        file cache cold.
        """
        run = _train(self._settings, cell, out, steps)
        reads_files = cell.mode.trains_model and run.summary["data"]["format"] not in IN_MEMORY
        if not reads_files or self._cached_steps.get(cell.workers, 0) >= sum(steps):
            return run
        self._cached_steps[cell.workers] = sum(steps)
        return _train(self._settings, cell, f"{out}-cached", steps)


def _train(settings: Settings, cell: Cell, out: str, steps: Steps) -> turns.Run:
    """Run a cell once. On this host, also watch the load of other programs."""
    command = commands.train_command(settings, cell, out, steps)
    if settings.cluster:
        watch = None
        summary = settings.cluster.run(command, out, cell.workers, cell.mode.runs_script)
    else:
        watch = turns.Watch()
        summary = result_of(command, f"{out}.log", out if cell.mode.runs_script else None)
    if cell.mode.runs_script:
        script_runs.check_device(settings, summary)
    if cell.mode.runs_script and cell.workers == 1:
        script_runs.keep_profile(settings, out)
    connections.remember(settings, summary, len(settings.node_sizes(cell)), cell.link_name)
    with open(os.path.join(out, "metrics.jsonl"), encoding="utf-8") as file:
        times_ms = [json.loads(line)["step_ms"] for line in file]
    period = run_length.cycle_of(settings, cell).period
    return turns.run_of(times_ms[steps.untimed :], summary, watch, period)


def _time_fields(settings: Settings, cell: Cell, result: turns.Result) -> Fields:
    runs = result.runs
    batch = settings.batch_of(cell)
    times_ms = [step for run in runs for step in run.steps]
    step_ms = fmean(times_ms)
    if len(runs) > 2:
        samples_ms = [run.step_ms for run in runs]
    else:
        samples_ms = [sample for run in runs for sample in run.samples]
    should_scale_fully = cell.spec == BASELINE_SPEC and settings.options["scaling"] == "weak"
    crowd = limits.crowd(settings, cell)
    fields = {
        "repeats": len(runs),
        "images_per_s": 1e3 * cell.workers * batch / step_ms,
        "step_ms": step_ms,
        "step_ms_p50": stats.percentile(times_ms, 0.5),
        "step_ms_p99": stats.percentile(times_ms, 0.99),
        "step_ms_ci95": interval.half_width(samples_ms),
        "efficiency": result.efficiency,
        "efficiency_ci95": result.efficiency * result.error,
        "baseline_images_per_s": 1e3 * batch / (result.efficiency * step_ms),
        "doubt": result.doubts(should_scale_fully, crowd),
        "limited_by": limits.PROCESSORS if crowd else "",
    }
    for name in turns.CORES:
        fields[f"cores_{name}"] = fmean(getattr(run, name) for run in runs)
    if settings.cluster:  # The load of other programs is known only on this host.
        fields.update(cores_others="", cores_stolen="")
    return fields


def _run_fields(settings: Settings, cell: Cell, summary: Mapping[str, Any]) -> Fields:
    """Return what the summary of the cell's first run says about how it ran."""
    exchange = ("bytes_sent_per_step", "nodes", "segment", "window", "bucket_bytes", "overlap")
    fields = {name: summary[name] for name in ("model", "image_size", "top1", *exchange)}
    fields["wire"] = summary["wire"]
    fields["resolved_method"] = summary["resolved_method"]
    fields.update({name: summary.get(name) for name in ("decided", "wire_sum_error")})
    fields["library_network"] = summary.get("library_network")
    if summary.get("peer_access") is not None:
        fields["peer_access"] = "yes" if summary["peer_access"] else "no"
    remarks = []
    if not settings.uses_library(cell):
        for name in "transport", "provider", "adapter", "connections":
            fields[name] = summary.get(name)
        remarks += re.findall(r"\((passed over .*)\)", summary["versions"]["transport"])
    fields["reason"] = "; ".join(remarks)
    if settings.cluster:
        fields["hosts"] = " ".join(summary["hosts"])
    if cell.mode.trains:
        fields["loss"] = summary["loss_last"]
        fields["consensus"] = summary["consensus"]
        fields["precision"] = summary["precision"]
    return fields


def _has_faults(settings: Settings, cell: Cell) -> bool:
    return "inject" in describe(settings, cell).train


def _add_prediction(
    settings: Settings, cell: Cell, summary: Mapping[str, Any], fields: Fields
) -> None:
    """Simulate the emulated hosts or peers, with the pipeline that the workers have reported."""
    lacks_model = settings.uses_library(cell) and not cell.mode.runs_script
    if _has_faults(settings, cell) or lacks_model:
        return
    stated = [name for name in ("segment", "window") if summary.get(name) is not None]
    pipeline = {name: summary[name] for name in stated}
    if summary.get("connections"):
        pipeline["connections"] = summary["connections"]
    words = [*commands.sim_words(settings, cell, pipeline), "--whole-tensors", "--json"]
    log_path = os.path.join(folder_of(settings, cell), "sim.log")
    try:
        predicted_ms = result_of([settings.program.path, *words], log_path)["step_ms"]
    except Failure:  # The measurement is worth keeping without it. The log has the reason.
        return
    if predicted_ms:
        fields["predicted_step_ms"] = predicted_ms
        fields["predicted_efficiency"] = fields["efficiency"] * fields["step_ms"] / predicted_ms


def _processor_limit(settings: Settings, cell: Cell, steps: Steps, fields: Fields) -> str:
    """Say that the processors have set the time of sleeping workers, or return ""."""

    def unlimited_ms() -> float:
        if not cell.link and not _has_faults(settings, cell):
            return fields["step_ms"]
        faultless = copy.copy(settings)
        faultless.options = {**settings.options, "inject": None}
        own = tuple((name, text) for name, text in cell.own if name != "inject")
        unlimited = dataclasses.replace(cell, link=emulated.UNLIMITED, own=own)
        out = os.path.join(folder_of(settings, cell), "unlimited")
        return _train(faultless, unlimited, out, steps).step_ms

    baseline_ms = fields["efficiency"] * fields["step_ms"]
    predicted_ms = fields.get("predicted_step_ms")
    return emulated.processor_limit(fields["step_ms"], baseline_ms, predicted_ms, unlimited_ms)
