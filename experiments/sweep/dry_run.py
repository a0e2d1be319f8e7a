"""--dry-run: prints the commands of the missing cells, and estimates their node-hours. Nothing is started or stored."""

from __future__ import annotations

import math
import os
import shlex
from typing import Any, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural

from . import cells, login, preflight
from .batch import Batch
from .cluster import UNKNOWN
from .running import log

# Assumptions for the estimate. The rate is replaced by the baseline's once the table has it.
START_S = 15.0  # launching a run, loading the data, tuning the kernels
LOCAL_START_S = 1.0
IMAGES_PER_S = {"cpu": 10.0, "cuda": 200.0}  # of one worker with ResNet-50 at 224 pixels
EFFICIENCY = 0.5
CHAINERMN = {
    "model": "resnet50",
    "image-size": 224,
    "batch": 32,
    "precision": "f32",
    "overlap": "none",
    "scaling": "weak",
}


def has_own_data(settings: Any) -> bool:
    return "data" in settings.options["given"] and settings.options["data"] != "synthetic"


def differences(settings: Any) -> str:
    """Return a comment that compares a sweep on a cluster's GPUs with ChainerMN's experiment."""
    options = settings.options
    lacking = [f"--{key}={value}" for key, value in CHAINERMN.items() if options[key] != value]
    if cells.canonical(settings.program.path, "chainermn-hierarchical")[0] not in settings.specs:
        lacking.append("--allreduce=chainermn-hierarchical")
    if not has_own_data(settings):
        lacking.append("--data=IMAGENET")
    precision = options["precision"] or "bf16, or f16 on a T4"
    verdict = (
        f"ChainerMN's experiment needs {' '.join(lacking)}"
        if lacking
        else "These are ChainerMN's settings"
    )
    return f"# The precision is {precision}. {verdict}."


def describe(work: Any, cell: Any) -> tuple[list[str], float]:
    """Return the command of a cell's first run, and the estimated seconds for its runs and those of its baseline."""
    settings = work.settings
    if cell.mode == "simulated":
        return [settings.program.path, *cells.sim_words(settings, cell)], 0.0
    os.makedirs(settings.cell_folder(cell), exist_ok=True)
    try:
        skip, timed = cells.steps_of(settings, cell)
    except Failure:  # The cell will be refused.
        skip, timed = settings.steps(cell.mode)
    words = cells.train_words(
        settings, cell, os.path.join(settings.cell_folder(cell), "run-1"), skip, timed
    )
    base = settings.baseline(cell)
    known = work.row(base)
    rate = IMAGES_PER_S[
        "cpu" if cell.mode == "measured" and settings.options["device"] == "cpu" else "cuda"
    ]
    rate = float(known["images_per_s"]) if known and known["status"] == "ok" else rate
    start_s = START_S if settings.on_cluster(cell) else LOCAL_START_S
    seconds = start_s + sum(settings.steps(cell.mode)) * settings.batch_of(base) / rate
    run_s = (
        seconds
        if cell == base
        else start_s + (skip + timed) * settings.batch_of(cell) / rate / EFFICIENCY
    )
    seconds = (run_s + (0 if cell == base or cell.link else seconds)) * settings.options["repeats"]
    if (
        cell.mode == "measured"
        and has_own_data(settings)
        and cell.workers not in settings.cached_steps
    ):
        settings.cached_steps[cell.workers] = skip + timed
        seconds += run_s  # The first run on each worker count only fills the file cache.
    return settings.launcher(cell).command(settings.program.path, words, cell.workers), seconds


def show(work: Any, missing: Sequence[Any], batch: Batch | None, folder: str) -> None:
    """Print the plan. The settings use a scratch folder, which is printed as `folder`."""
    settings, cluster = work.settings, work.settings.cluster

    def line(command: Sequence[str]) -> str:
        words = (word.replace(settings.folder, folder) for word in command)
        return shlex.join(
            "--threads=CORES_PER_WORKER" if word == f"--threads={UNKNOWN}" else word
            for word in words
        )

    def group(members: Sequence[Any], nodes: int, head: Sequence[str]) -> tuple[float, float]:
        """Print cells that hold `nodes` nodes. Return their node-hours without and with repeats of noisy cells."""
        described = [describe(work, cell) for cell in members]
        least = sum(seconds for _, seconds in described)
        most = sum(
            max(seconds, settings.options["cell-seconds"]) for _, seconds in described if seconds
        )
        minutes = (
            "about "
            + " to ".join(dict.fromkeys(str(math.ceil(seconds / 60)) for seconds in (least, most)))
            + " min"
        )
        print(f"# {plural(len(members), 'cell')} on {plural(nodes, 'node')}: {minutes}")
        for text in (
            *([line(head)] if head else []),
            *(("    " if head else "") + line(command) for command, _ in described),
        ):
            print(text)
        return nodes * least / 3600, nodes * most / 3600

    remote = [cell for cell in missing if settings.on_cluster(cell)]
    here = [cell for cell in missing if cell not in remote]
    if remote and cluster.cuda:
        print(differences(settings))
    hours = [group(here, 1, ())] if here else []
    if batch is not None:
        jobs = login.jobs_for(batch, settings, remote)
        for job in jobs:
            head = batch.command(job, jobs[0] if jobs[0].nodes == 1 < job.nodes else None)
            hours.append(
                group([cell for cell in remote if settings.key(cell) in job.keys], job.nodes, head)
            )
    elif remote:  # An allocation holds all its nodes during every run.
        needed = max(len(cluster.nodes(cell.workers)) for cell in remote)
        hours.append(
            group(
                remote,
                max(needed, (cluster.name == "slurm" and cluster.launcher.available) or 0),
                (),
            )
        )
    least, most = (sum(pair[side] for pair in hours) for side in (0, 1))
    print(
        f"# {plural(len(missing), 'cell')} to run: about {least:.2f} node-hours, or {most:.2f} if all are noisy and repeat"
    )
    try:
        preflight.check_build(settings, remote)
    except Failure as error:  # The plan is still of use, for example on a laptop.
        log(f"warning: without --dry-run, this sweep would be refused: {error}")
