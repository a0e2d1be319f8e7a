"""--dry-run: prints the commands of the missing cells, and their estimated node-hours.

Nothing is started or stored. The output is a shell script, with all remarks as comments.
"""

from __future__ import annotations

import math
import os
import shlex
from typing import Any, Sequence

from chorale._common.errors import Failure
from chorale._common.text import plural

from ..grid import catalogue
from ..grid.cells import Cell
from ..grid.commands import sim_words, train_command
from ..grid.describe import folder_of, key_of
from ..jobs import job_plan
from ..jobs.batch import Batch
from ..machines import slurm
from ..machines.cluster import UNKNOWN
from ..run import preflight, slow_paths, trial
from ..running import log
from ..store.work import Work
from . import estimate

CHAINERMN_SPEC = "chainermn-hierarchical"
CHAINERMN_OPTIONS = {
    "model": "resnet50",
    "image-size": 224,
    "batch": 32,
    "precision": "f32",
    "overlap": "none",
    "scaling": "weak",
}
SECONDS_PER_MINUTE = 60
SECONDS_PER_HOUR = 3600


def show(work: Work, missing: Sequence[Cell], batch: Batch | None, folder: str) -> None:
    """Print the plan for the missing cells. `batch` is None except on a login node."""
    settings = work.settings
    remote = [cell for cell in missing if settings.on_cluster(cell)]
    local = [cell for cell in missing if not settings.on_cluster(cell)]
    if remote and settings.cluster and settings.cluster.cuda:
        print(_compare_with_chainermn(settings))
    printer = Printer(work, folder)
    if local:
        printer.print_group(local, nodes=1)
    if batch is not None:
        printer.print_jobs(remote, batch)
    elif remote:
        most_nodes = max(slow_paths.nodes_of(settings, cell) for cell in remote)
        tries_network = slow_paths.needs_trial(settings, most_nodes)
        printer.print_group(remote, _nodes_held(settings.cluster, most_nodes), (), tries_network)
    print(
        f"# {plural(len(missing), 'configuration')} to run: "
        f"about {printer.node_hours:.2f} node-hours, "
        f"or {printer.noisy_node_hours:.2f} if all are noisy and repeat"
    )
    try:
        preflight.check_build(settings, remote)
    except Failure as error:  # The plan is still of use, for example on a laptop.
        log(f"warning: without --dry-run, this sweep would be refused: {error}")


def _compare_with_chainermn(settings: Any) -> str:
    """Return a comment that compares a sweep on a cluster's GPUs with ChainerMN's experiment."""
    options = settings.options
    lacking = []
    for name, value in CHAINERMN_OPTIONS.items():
        if options[name] != value:
            lacking.append(f"--{name}={value}")
    (spec,) = catalogue.canonical(settings.program.path, CHAINERMN_SPEC)
    if spec not in settings.specs:
        lacking.append(f"--allreduce={CHAINERMN_SPEC}")
    if not estimate.has_own_data(settings):
        lacking.append("--data=IMAGENET")
    if lacking:
        verdict = f"ChainerMN's experiment needs {' '.join(lacking)}"
    else:
        verdict = "These are ChainerMN's settings"
    precision = options["precision"] or "bf16, or f16 on a T4"
    return f"# The precision is {precision}. {verdict}."


def _nodes_held(cluster: Any, needed: int) -> int:
    """Return the nodes to pay for. An allocation holds all its nodes during every run."""
    if cluster.name == "slurm" and cluster.launcher.available_nodes:
        return int(max(needed, cluster.launcher.available_nodes))
    return needed


def _first_command(settings: Any, cell: Cell) -> list[str]:
    """Return the command of the cell's first run."""
    if not cell.mode.starts_workers:
        return [settings.program.path, *sim_words(settings, cell), "--json"]
    out = os.path.join(folder_of(settings, cell), "run-1")
    return train_command(settings, cell, out, estimate.steps_of(settings, cell))


def _minutes(least_s: float, most_s: float) -> str:
    least = math.ceil(least_s / SECONDS_PER_MINUTE)
    most = math.ceil(most_s / SECONDS_PER_MINUTE)
    if least == most:
        return f"about {least} min"
    return f"about {least} to {most} min"


class Printer:
    """Prints groups of cells, and adds up their node-hours.

    The settings of a dry run use a scratch folder. The commands show `folder` in its place.
    """

    def __init__(self, work: Work, folder: str) -> None:
        self.settings = work.settings
        self.folder = folder
        self.estimator = estimate.Estimator(work)
        self.node_hours = 0.0
        self.noisy_node_hours = 0.0  # if every cell repeats until --cell-seconds have passed

    def print_jobs(self, remote: Sequence[Cell], batch: Batch) -> None:
        """Print the batch jobs that would run these cells."""
        for job, after in job_plan.submissions(batch, self.settings, remote):
            members = [cell for cell in remote if key_of(self.settings, cell) in job.keys]
            self.print_group(members, job.nodes, batch.command(job, after), job.tries_network)

    def print_group(
        self,
        members: Sequence[Cell],
        nodes: int,
        sbatch: Sequence[str] = (),
        tries_network: bool = False,
    ) -> None:
        """Print cells that hold `nodes` nodes while they run, below their job's command if any."""
        commands = [_first_command(self.settings, cell) for cell in members]
        seconds = [self.estimator.seconds(cell) for cell in members if cell.mode.starts_workers]
        trials = len(trial.network_specs(self.settings)) if tries_network else 0
        trials_s = trials * estimate.CLUSTER_START_S
        quiet_s = trials_s + sum(seconds)
        noisy_s = trials_s + sum(
            max(each, self.settings.options["cell-seconds"]) for each in seconds
        )
        self.node_hours += nodes * quiet_s / SECONDS_PER_HOUR
        self.noisy_node_hours += nodes * noisy_s / SECONDS_PER_HOUR

        size = f"{plural(len(members), 'configuration')} on {plural(nodes, 'node')}"
        if tries_network:
            size += ", and a network test"
        print(f"# {size}: {_minutes(quiet_s, noisy_s)}")
        indent = ""
        if sbatch:
            self._note_short_limit(quiet_s)
            print(self._format(sbatch))
            indent = "    "
        for command in commands:
            print(indent + self._format(command))

    def _note_short_limit(self, needed_s: float) -> None:
        limit = self.settings.options["time"]
        needed = math.ceil(needed_s / SECONDS_PER_MINUTE)
        if limit and slurm.minutes_of(limit) < needed:
            print(f"# --time={limit} would cut this job short: pass --time={needed} or more")

    def _format(self, command: Sequence[str]) -> str:
        words = []
        for word in command:
            if word == f"--threads={UNKNOWN}":
                words.append("--threads=CORES_PER_WORKER")
            else:
                words.append(word.replace(self.settings.folder, self.folder))
        return shlex.join(words)
