"""Builds the command for each cell of the sweep, runs it, and turns the result into a row."""

import copy
import datetime
import hashlib
import itertools
import json
import math
import os
import re
import shutil
import socket
import sys
from dataclasses import dataclass, replace

from chorale._common.errors import Failure, Refused
from . import connections
from . import dataset
from . import defaults
from . import forms
from . import host_overhead
from . import interval
from . import model_size
from . import origin
from . import platforms
from . import turns
from . import twins
from chorale.lab import emulated, machine, stats
from chorale.results import released
from chorale.results.cells import MEETINGS
from chorale.results.runs import stored_text
from .options import DEFAULT_BATCH, DEFAULT_STEPS, FORMER, GPU_STEPS, LEAST_ROUNDS, LINKED_STEPS, MEETING_STEPS, stem
from .rows import COLUMNS
from .running import Local, check, log, result_of, run_query

BASELINE_SPEC = "none"
SIMULATED_PIPELINE = {"segment": 262144, "window": 4}  # the defaults of chorale sim
SLEEPING_MODES = ("emulated", "replayed")
CLUSTER_NETWORK = ("interface", "provider")  # options of chorale train that only a cluster's runs get
MEASURED_OPTIONS = ("precision", "loss-scaling", "loaders")  # options of chorale train that only measured cells get
LINK_LIMITS = ("connection-rate", "round-trip")  # options for emulated hosts
IN_MEMORY = ("synthetic", "idx", "cifar")  # These formats of data sets are not read image by image.
CAPTURE_ROUNDS = 3  # A GPU captures a graph at its third use, and the step after an exchange has a graph of its own.
FALLBACK = "fallback"  # a value of the column limited_by
STARVED = 0.05  # A run that waits for images for a larger share of its steps times the loaders.


@dataclass(frozen=True)
class Cell:
    """One combination of mode, spec, worker count and link. It becomes one row of runs.csv."""

    mode: str
    spec: str  # canonical
    workers: int
    link: emulated.Link = 0.0  # of the emulated hosts
    platform: int = 0  # of a simulated cell, as an index of Settings.platforms


class Settings:
    """Settings shared by all cells of a sweep. `cluster` is None if all workers run on this machine.

    `specs` maps each spec to True if the sweep may choose its schedule."""

    cluster = None
    default_connections = "1"

    def __init__(self, options, specs, threads, folder, hosts=emulated.Namespaces, cluster=None):
        self.options, self.threads, self.folder, self.hosts = options, threads, folder, hosts
        self.cluster, self.specs = cluster, specs
        self.program = origin.Program(os.path.join(folder, "program"), local=cluster is None)
        self.kinds = list_catalogue(self.program.path)
        self.program_version = defaults.version_of(self.program.path)
        self.forms = forms.Forms(self.program.path, [spec for spec in specs if specs[spec]])
        self.cached_steps = {}  # maps a worker count to the number of steps whose images have been read before
        # For specs that name files: the spec plus a hash of those files.
        self.identity = {spec: name for spec, name in identities(self.program.path, specs).items() if "#" in name}
        self.host, self.processor, self.cores = socket.gethostname(), machine.processor()["model name"], machine.CORES
        self.files = {"platform": self.program.keep("platform", options["platform"]), "profile": self.keep_profile()}
        self.prints = {key: origin.fingerprint(path) for key, path in self.files.items()}
        self.platforms = platforms.of_options(options)
        further = [self.program.keep(f"platform-{number}", each.source) for number, each in enumerate(self.platforms[1:], 2)]
        self.platform_files = [self.files["platform"], *further]
        self.aliases = released.aliases({self.prints[key]: origin.read(path) for key, path in self.files.items()})
        self.data, former = dataset.identify(options) if "measured" in options["modes"] else ("", {})
        self.aliases.update(former)

    def keep_profile(self):
        """Put the profile beside the copy of the program, and return its path."""
        if model_size.is_given(self.options):
            return self.program.keep_profile(model_size.profile_name(self.options), model_size.profile_text(self.options).encode())
        # The copy has the name that the user knows, so that it gets the fingerprint of the stored keys.
        return self.program.keep_profile(stem(self.options["profile"]), origin.read(defaults.profile_source(self.options)))

    def batch(self, mode):
        """Return the batch size of one worker that trains alone."""
        return self.options["batch"] or DEFAULT_BATCH[mode]

    def batch_of(self, cell):
        """Return the batch size per worker."""
        return max(1, self.batch(cell.mode) // (cell.workers if self.options["scaling"] == "strong" else 1))

    def on_cluster(self, cell):
        return self.cluster is not None and cell.mode != "simulated"

    def use_nodes(self):
        """Replace the facts about this host by those about the cluster's nodes, as far as they are known."""
        self.processor, self.cores = self.cluster.kind, self.cluster.cores
        self.threads = self.options["threads"] or self.cluster.threads()

    def steps(self, mode):
        """Return the (untimed, timed) steps that were asked for."""
        given = self.options["timing-skip"], self.options["steps"]
        usual = DEFAULT_STEPS[mode]
        if mode == "measured" and self.options["defaults"] != FORMER:
            usual = GPU_STEPS if self.options["device"] != "cpu" else LINKED_STEPS if self.options["measured-link"] else usual
        return tuple(default if value is None else value for value, default in zip(given, usual))

    def chooses(self, cell):
        """True if the sweep chooses the schedule of the cell's method."""
        return cell.workers > 1 and cell.spec in self.forms.open_specs

    def layout_words(self, cell):
        """Return the options of `chorale sim` that describe the cell's workers, nodes and links."""
        platform = self.platform_files[cell.platform]
        if cell.link:
            os.makedirs(self.cell_folder(cell), exist_ok=True)
            platform = self.emulated_hosts(cell).write_platform(self.cell_folder(cell))
        nodes = [f"--nodes={self.nodes(cell)}"] if self.nodes(cell) else []
        return ["-n", str(cell.workers), *nodes, f"--platform={platform}"]

    def model_words(self, cell, count=None):
        """Return all options of `chorale sim train` for the cell, except the spec and the gradient options.

        `count` replaces the value of --connections."""
        by_size = [f"--{word}" for word in model_size.settings(self.options) if cell.mode == "simulated"]
        words = [*(by_size or [f"--profile={self.files['profile']}"]), *defaults.sum_words(self, cell)]
        words += [f"--seed={self.options['seed']}", f"--batch={self.batch_of(cell)}"]
        count = count or self.options["connections"]
        return [*self.layout_words(cell), *([f"--connections={count}"] if count else []), *words]

    def full_spec(self, cell):
        """Return the spec that runs for the cell."""
        if not self.chooses(cell):
            return cell.spec
        words = self.model_words(cell)
        if cell.mode == "measured" and self.options["device"] != "cpu":
            words[-1] = "--batch=1"  # A real GPU may be far faster than the profile's, and hide less of the exchange.
        words += [*defaults.choice_words(self, cell), *defaults.former_words(self, cell)]
        return self.forms.best(cell.spec, [*words, *network_words(self, cell)])

    def transport(self, cell):
        """Return the transport. Training on this host uses libfabric too, where `auto` would take shared memory."""
        on_cpu = cell.mode == "measured" and self.options["device"] == "cpu" and isinstance(self.launcher(cell), Local)
        return self.options["transport"] or ("tcp" if on_cpu and cell.workers > 1 else "auto")

    def emulated_hosts(self, cell):
        limits = [0.0 if cell.link == emulated.UNLIMITED else self.options[name] or 0.0 for name in LINK_LIMITS]
        return self.hosts(cell.link, self.options["gpus-per-node"], *limits)

    def path_of(self, cell):
        """Return the node count and the link's name of a real cell."""
        return len(self.launcher(cell).nodes(cell.workers)), emulated.link_name(cell.link) if cell.link else ""

    def launcher(self, cell):
        """Return the launcher that starts the cell's workers."""
        if cell.link and cell.workers > 1:
            return self.emulated_hosts(cell)
        return self.cluster if self.on_cluster(cell) else Local(self.options["gpus-per-node"])

    def nodes(self, cell):
        """Return the cell's node layout in the syntax of --nodes, or "" if a simulated cell has that of its platform."""
        if cell.mode == "simulated":
            return self.platforms[cell.platform].nodes(cell.workers)
        return "+".join(map(str, self.launcher(cell).nodes(cell.workers)))

    def has_local_groups(self, cell):
        """True if the cell's workers run on this host, and the algorithms treat them as several nodes."""
        runs_here = cell.mode != "simulated" and self.cluster is None
        return runs_here and len(self.launcher(cell).nodes(cell.workers)) > 1

    def key(self, cell, transport=None):
        """Return the cell's row key, made of the spec and every setting that affects the result."""
        options, parts = self.options, [self.identity.get(cell.spec, cell.spec), cell.mode, f"workers={cell.workers}"]
        network = [f"{name}={options[name] or 'auto'}" for name in ("bucket", "overlap", "segment", "window")]
        network += [f"wire={options['wire']}"] if options["wire"] else []
        network += [f"connections={options['connections']}"] if options["connections"] else []
        network += [f"defaults={defaults.release_of(options)}"] if defaults.are_in_key(self, cell) else []
        network += ["scaling=strong"] if options["scaling"] == "strong" else []
        network += [f"{name}={options[name]}" for name in CLUSTER_NETWORK if options[name] and self.on_cluster(cell)]
        if cell.mode != "simulated":
            run = ["steps={1} timing-skip={0}".format(*self.steps(cell.mode))]
            run += [f"repeats={options['repeats']}", f"seed={options['seed']}", f"transport={transport or self.transport(cell)}"]
            run += [f"inject={options['inject']}"] if self.impaired(cell) else []
        if self.chooses(cell):  # The choice follows from the rest of the key, and from the simulator's files.
            network += ["schedule=best"]
            network += [f"chosen-for={self.prints['platform']},{self.prints['profile']}"] if cell.mode in ("measured", "replayed") else []
        if cell.link:
            parts += [f"link={emulated.link_name(cell.link)}", f"nodes={self.nodes(cell)}", f"emulate={self.hosts.name}"]
            parts += [f"connection-rate={emulated.link_name(options['connection-rate'])}"] if options["connection-rate"] else []
            parts += [f"round-trip={1e3 * options['round-trip']:.12g}ms"] if options["round-trip"] else []
        elif self.has_local_groups(cell):
            parts += [f"nodes={self.nodes(cell)}"]
        if cell.mode == "measured":
            parts += [f"device={options['device']}", f"model={options['model']}", f"image-size={options['image-size']}"]
            parts += [f"{name}={options[name]}" for name in MEASURED_OPTIONS if options[name] is not None]
            parts += [f"data={self.data}"]
            parts += [f"bn={options['bn']}"] if options["bn"] != "local" else []
            parts += [f"threads={self.threads}", *run]
        elif cell.mode in SLEEPING_MODES:
            parts += [f"device=replay:{self.prints['profile']}", f"threads={self.threads}", *run]
        else:
            platform = origin.fingerprint(self.platform_files[cell.platform]) if cell.platform else self.prints["platform"]
            parts += [f"profile={self.prints['profile']}", f"platform={platform}", f"seed={options['seed']}"]
            if cell.platform:  # runs.chosen() knows a further platform by this part.
                parts += [f"nodes={self.nodes(cell) or 'auto'}"]
            elif options["gpus-per-node"] and cell.workers > 1:
                parts += [f"per-node={options['gpus-per-node']}"]
        parts += model_size.settings(options)
        return stored_text(" ".join([*parts, f"batch={self.batch(cell.mode)}", *network, *self.origin_parts(cell)]))

    def origin_parts(self, cell):
        """Return the key parts for build and host. Simulated results do not depend on the host."""
        device = cell.mode == "measured" and self.options["device"] != "cpu"
        modules = device or self.uses_library(cell)
        program = f"program={self.program.hash}" + (f"+{self.program.modules_hash}" if modules else "")
        if cell.mode == "simulated":
            return [program]
        if self.cluster is not None:
            return [program, *self.cluster.key_parts()]
        return [program, f"host={self.host}", f"processor={re.sub(r'[^A-Za-z0-9.]+', '-', self.processor)}*{self.cores}"]

    def kind(self, cell):
        """Return the kind of the cell's algorithm: `schedule`, `method` or `external`."""
        return self.kinds.get(cell.spec.partition(":")[0], "")

    def uses_library(self, cell):
        """True if a library such as NCCL exchanges the gradients, and chorale's transport is idle."""
        return self.kind(cell) == "external" and cell.workers > 1

    def impaired(self, cell):
        """True if --inject applies. It never applies to the one-worker baseline."""
        return bool(self.options["inject"]) and cell.workers > 1

    def baseline(self, cell):
        """Return the one-worker cell against which this cell's efficiency is computed."""
        return Cell(cell.mode, BASELINE_SPEC, 1, cell.link)

    def messages(self, cell):
        """Return something that is equal for cells that need only one run between them."""
        if cell.workers == 1:
            return self.baseline(cell)
        if cell.mode == "measured" and self.kind(cell) == "schedule" and not self.options["wire"]:
            return twins.messages(self.program.path, cell.spec, self.launcher(cell).nodes(cell.workers)) or cell
        return cell

    def baseline_text(self, cell):
        """Return the text of the column `baseline`."""
        threads = "" if cell.mode == "simulated" else f", {self.threads} thread{'' if self.threads == 1 else 's'}"
        return f"1 worker{threads}, key={self.key(self.baseline(cell))}"

    def cell_folder(self, cell):
        """Return the folder for the metrics of a cell's runs."""
        return os.path.join(self.folder, "cells", hashlib.sha256(self.key(cell).encode()).hexdigest()[:16])


# ---- running ----


def network_words(settings, cell, **replaced):
    """Return the options common to `chorale train` and `chorale sim`. The baseline needs no gradient options."""
    options = {**settings.options, "wire": defaults.wire_to_pass(settings), **replaced}
    keys = ("segment", "window") if cell.spec == BASELINE_SPEC else ("bucket", "overlap", "wire", "segment", "window")
    return [f"--{key}={options[key]}" for key in keys if options[key] is not None]


def whole_rounds(skip, steps, start, period):
    """Return (untimed, timed) steps for a method that repeats every `period` steps from step `start` on. The first
    round is untimed, because it never waits for an earlier round's exchange."""
    return max(skip, start + period if period > 1 else start), math.ceil(steps / period) * period


def cycle_of(settings, cell):
    """Return the step from which the cell's method repeats, and its period. A simulation of one step reports them."""
    if settings.kind(cell) != "method":
        return 0, 1
    words = ["sim", "train", f"--allreduce={cell.spec}", "-n", str(cell.workers), f"--nodes={settings.nodes(cell)}"]
    words += [*(f"--{key}={path}" for key, path in settings.files.items()), "--steps=1", "--segment=0"]
    result = settings.forms.query(words)
    return result["cycle_start"], result["cycle_period"]


def steps_of(settings, cell):
    """Return the cell's (untimed, timed) steps."""
    skip, timed = settings.steps(cell.mode)
    if settings.kind(cell) != "method":
        return skip, timed
    start, period = cycle_of(settings, cell)
    if settings.options["steps"] is None and settings.options["defaults"] != FORMER:
        timed = max(timed, LEAST_ROUNDS * period)
    if settings.options["steps"] is None and settings.forms.meets(cell.spec, cell.workers):
        timed = max(timed, MEETING_STEPS)
    on_gpus = cell.mode == "measured" and settings.options["device"] != "cpu"
    if on_gpus and settings.options["timing-skip"] is None and settings.options["defaults"] != FORMER:
        skip = max(skip, start + CAPTURE_ROUNDS * period + 1)
    # A worker maps a peer's memory on first use. Gossip meets lg n peers in turn, and alternates between two arenas.
    # A limited link hides that, but a late exchange fills the link's queue only in the third step.
    skip = max(skip, 3 if cell.link else 2 * math.ceil(math.log2(cell.workers)))
    return whole_rounds(skip, timed, start, period)


def train_words(settings, cell, out, skip, timed):
    """Return the `chorale train` arguments, without -n."""
    options = settings.options
    words = ["train", f"--allreduce={settings.full_spec(cell)}", f"--batch={settings.batch_of(cell)}"]
    words += [f"--steps={skip + timed}", f"--timing-skip={skip}"]
    words += [f"--threads={settings.threads}", f"--seed={options['seed']}", f"--transport={settings.transport(cell)}"]
    words += ["--checkpoint=never", *(f"--{name}={options[name]}" for name in CLUSTER_NETWORK if options[name])]
    words += connections.words(settings, *settings.path_of(cell))
    words += [f"--inject={options['inject']}"] if settings.impaired(cell) else []
    if cell.mode == "measured":
        words += [f"--device={options['device']}", f"--model={options['model']}"]
        words += [f"--image-size={options['image-size']}"]
        words += [f"--{name}={options[name]}" for name in MEASURED_OPTIONS if options[name] is not None]
        words += [f"--data={options['data']}"] if options["data"] else []
        words += [f"--bn={options['bn']}"] if options["bn"] != "local" and cell.spec != BASELINE_SPEC else []
    else:
        words += [f"--device=replay:{settings.files['profile']}"]
    return [*words, *network_words(settings, cell), *defaults.former_words(settings, cell), "--eval=never", f"--out={out}", "--json"]


def sim_words(settings, cell):
    """Return the `chorale sim train` arguments for a simulated cell."""
    words = ["sim", "train", f"--allreduce={settings.full_spec(cell)}", *settings.model_words(cell)]
    return [*words, *network_words(settings, cell), *defaults.former_words(settings, cell)]


def predict(settings, cell, summary):
    """Return the simulator's step time in milliseconds for the hosts and settings of an emulated run, or None."""
    if settings.impaired(cell) or settings.kind(cell) == "external":
        return None
    folder = settings.cell_folder(cell)
    words = ["sim", "train", f"--allreduce={settings.full_spec(cell)}", *settings.model_words(cell, summary.get("connections")), "--whole-tensors"]
    pipeline = {name: summary[name] for name in SIMULATED_PIPELINE}
    words += [*network_words(settings, cell, **pipeline), *defaults.former_words(settings, cell)]
    try:
        return result_of([settings.program.path, *words, "--json"], os.path.join(folder, "sim.log"))["step_ms"]
    except Failure:  # The measurement is worth keeping without a prediction. The log has the reason.
        return None


def step_times(folder, skip):
    """Return the milliseconds of each timed step."""
    with open(os.path.join(folder, "metrics.jsonl"), encoding="utf-8") as file:
        return [json.loads(line)["step_ms"] for line in file][skip:]


# ---- rows ----


def common_fields(settings, cell):
    """Fields that are known before anything has run."""
    options, simulated = settings.options, cell.mode == "simulated"
    profile = stem(settings.files["profile"])
    device = {"measured": options["device"], **dict.fromkeys(SLEEPING_MODES, f"replay:{profile}")}
    return {
        "key": settings.key(cell),
        "allreduce": cell.spec,
        "workers": cell.workers,
        "mode": cell.mode,
        "device": device.get(cell.mode, profile),
        "batch": settings.batch_of(cell),
        "baseline": settings.baseline_text(cell),
        "seed": options["seed"],
        "transport": "" if simulated or settings.uses_library(cell) else settings.transport(cell),
        "platform": stem(settings.platforms[cell.platform].source) if simulated else "",
        "nodes": settings.nodes(cell) if simulated else "",
        "commit": settings.program.commit,
        "host": settings.host,
        "started": datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "kind": settings.kind(cell),
        "wire": options["wire"] or "",
        "bucket_bytes": options["bucket"] or "",
        "overlap": options["overlap"] or "",
        "threads": "" if simulated else settings.threads,
        "warmup_steps": "" if simulated else settings.steps(cell.mode)[0],
        "repeats": 1 if simulated else "",
        **{name: options[name] or (default if simulated else "") for name, default in SIMULATED_PIPELINE.items()},
        "program": settings.program.hash,
        "processor": "" if simulated else settings.processor,
        "link": emulated.link_name(cell.link) if cell.link else "",
        "launcher": "" if simulated else settings.hosts.name if cell.link else settings.launcher(cell).name,
        "scaling": options["scaling"],
        "hosts": "" if simulated or settings.on_cluster(cell) else settings.host,
        "data": settings.data.rpartition("@")[0] or settings.data if cell.mode == "measured" else "",
        "defaults": defaults.release_of(options),
    }


def form_fields(settings, cell):
    """Return the fields that say how the cell's method exchanged."""
    if cell.workers == 1 or settings.kind(cell) != "method":
        return {}
    spec = settings.full_spec(cell)
    meets = settings.forms.meets(cell.spec, cell.workers)
    partners = {"gossip_over": MEETINGS} if meets else settings.forms.gossip(spec, settings.layout_words(cell))
    return {"schedule": settings.forms.schedule(spec), **partners}


def profile_model(path):
    """Return (model name, image size) from the `model` line of a profile file."""
    with open(path, encoding="utf-8") as file:
        for words in (text.split("#")[0].split() for text in file):
            if words and words[0] == "model":
                sizes = [word.partition("=")[2] for word in words if word.startswith("image_size=")]
                return words[1], sizes[0] if sizes else ""
    return "", ""


def train(settings, cell, out, skip, timed):
    """Run a cell once, and record the machine's background load."""
    words = train_words(settings, cell, out, skip, timed)
    command = settings.launcher(cell).command(settings.program.path, words, cell.workers)
    if settings.on_cluster(cell):
        watch, summary = None, settings.cluster.run(command, out, cell.workers)
    else:
        watch, summary = turns.Watch(), result_of(command, f"{out}.log")
    connections.remember(settings, summary, *settings.path_of(cell))
    return turns.run_of(step_times(out, skip), summary, watch, cycle_of(settings, cell)[1])


def train_cached(settings, cell, out, skip, timed):
    """Like train(), but discard a run that was the first to read its image files.

    All algorithms read the same images on one worker count, so only the first would find the file cache cold."""
    run = train(settings, cell, out, skip, timed)
    reads_files = cell.mode == "measured" and run.summary["data"]["format"] not in IN_MEMORY
    if not reads_files or settings.cached_steps.get(cell.workers, 0) >= skip + timed:
        return run
    settings.cached_steps[cell.workers] = skip + timed
    return train(settings, cell, f"{out}-cached", skip, timed)


def image_wait_ms(runs):
    return sum(run.summary["data"]["wait_ms"] for run in runs) / len(runs)


def mark_image_limit(result, fields):
    """Add to the fields of a measured cell whether it or its baseline waited for images."""
    fields["image_wait_ms"] = image_wait_ms(result.runs)
    for who, runs in (("a worker", result.runs), ("the baseline", result.bases)):
        if runs and (share := image_wait_ms(runs) * len(runs) / sum(run.step_ms for run in runs)) > STARVED:
            why = f"{who} waited for images for {100 * min(share, 1):.0f} % of the time, which hides the exchange"
            fields.update(limited_by=fields["limited_by"] or "images", doubt="; ".join(filter(None, (fields["doubt"], why))))
            return


def mark_fallbacks(result, fields):
    """Add to the fields the slow paths that the cell's workers or its baseline took. Releases up to 0.4.0 list none."""
    lines = dict.fromkeys(line for run in (*result.runs, *result.bases) for line in run.summary.get("fallbacks", ()))
    if lines:
        fields.update(limited_by=FALLBACK, doubt="; ".join(filter(None, (fields["doubt"], *lines))))


def issues_messages(settings, cell):
    """True if chorale's own code sends the cell's gradients."""
    return cell.spec != BASELINE_SPEC and not settings.uses_library(cell)


def mark_host_limit(settings, cell, result, fields):
    """Add to the fields the host's time for issuing messages, and whether it has bounded the step."""
    if not issues_messages(settings, cell):
        return
    fields["host_ms"] = host_overhead.issue_ms(result.runs)
    on_gpus = cell.mode == "measured" and settings.options["device"] != "cpu"
    # The time of a CPU worker that lacks a core includes its waits for one. Other checks cover that.
    is_crowded = settings.cluster is None and cell.workers > settings.cores
    lacks_core = is_crowded or not result.quiet
    if lacks_core and not on_gpus:
        return
    why = host_overhead.doubt(fields, on_gpus)
    if why:
        fields["limited_by"] = fields["limited_by"] or host_overhead.LIMIT
        fields["doubt"] = "; ".join(filter(None, (fields["doubt"], why)))


def crowd(settings, cell):
    """Return a warning if the workers oversubscribe the cores, else an empty string."""
    workers = max(settings.cluster.nodes(cell.workers)) if settings.cluster else cell.workers
    wanted = workers * settings.threads
    if cell.mode != "measured" or settings.options["device"] != "cpu" or wanted <= settings.cores:
        return ""
    return f"{workers} workers of {settings.threads} threads share {settings.cores} cores"


def mark_processor_limit(settings, cell, fields):
    """Add to the fields of an emulated or replayed cell whether the processors set its time."""

    def unlimited_ms():
        if cell.mode == "replayed" and not settings.impaired(cell):
            return fields["step_ms"]
        free = copy.copy(settings)
        free.options = {**settings.options, "inject": None}
        out = os.path.join(settings.cell_folder(cell), "unlimited")
        return train(free, replace(cell, link=emulated.UNLIMITED), out, fields["warmup_steps"], fields["steps"]).step_ms

    base_ms = fields["efficiency"] * fields["step_ms"]
    if why := emulated.processor_limit(fields["step_ms"], base_ms, fields.get("predicted_step_ms"), unlimited_ms):
        fields.update(limited_by="processors", doubt="; ".join(filter(None, (fields["doubt"], why))))


def train_fields(settings, cell, latest):
    """Run a cell and its baseline alternately. Return the row's fields and the baseline's last run."""
    options, folder, base = settings.options, settings.cell_folder(cell), settings.baseline(cell)
    shutil.rmtree(folder, ignore_errors=True)  # Remove the remains of an interrupted run.
    os.makedirs(folder)
    numbers = itertools.count(1)
    skip, timed = steps_of(settings, cell)

    def run_cell():
        return train_cached(settings, cell, os.path.join(folder, f"run-{next(numbers)}"), skip, timed)

    def run_base():
        if cell.link and latest and not latest.disturbed(settings.cores):
            return latest  # The link sets the cell's time, which therefore does not drift with the baseline's.
        return train_cached(settings, base, os.path.join(folder, f"baseline-{next(numbers)}"), *steps_of(settings, base))

    cores = settings.cores * (len(settings.cluster.nodes(cell.workers)) if settings.cluster else 1)
    result = turns.in_turns(run_cell, None if cell == base else run_base, latest, options["repeats"], options["cell-seconds"], cores)
    fields = {**result_fields(settings, cell, result), "warmup_steps": skip, "steps": timed}
    if cell.mode == "emulated" and (predicted := predict(settings, cell, result.runs[0].summary)):
        fields.update(predicted_step_ms=predicted, predicted_efficiency=fields["efficiency"] * fields["step_ms"] / predicted)
    if cell.mode == "measured":
        mark_image_limit(result, fields)
    # A control run says nothing on a busy machine, and the cell is marked for that anyway.
    if result.quiet and cell.mode in SLEEPING_MODES and cell.workers > (1 if cell.link else settings.cores):
        mark_processor_limit(settings, cell, fields)
    mark_host_limit(settings, cell, result, fields)
    mark_fallbacks(result, fields)
    return fields, (result.bases or result.runs)[-1]


def result_fields(settings, cell, result):
    """Return the row's fields for a cell that ran."""
    runs, batch = result.runs, settings.batch_of(cell)
    steps = [step for run in runs for step in run.steps]
    step_ms = sum(steps) / len(steps)
    base_ms = result.efficiency * step_ms

    def average(name):
        return sum(run.summary[name] for run in runs) / len(runs)

    first = runs[0].summary
    by_library = settings.uses_library(cell)
    remarks = [] if by_library else re.findall(r"\((passed over .*)\)", first["versions"]["transport"])
    remarks += [f"{shared} workers share a GPU"] if (shared := first["workers_per_card"] or 1) > 1 else []
    return {
        "model": first["model"],
        "image_size": first["image_size"],
        "repeats": len(runs),
        "images_per_s": 1e3 * cell.workers * batch / step_ms,
        "step_ms": step_ms,
        "step_ms_p50": stats.percentile(steps, 0.5),
        "step_ms_p99": stats.percentile(steps, 0.99),
        "step_ms_ci95": interval.half_width([run.step_ms for run in runs] if len(runs) > 2 else [one for run in runs for one in run.samples]),
        **{name: average(name) for name in ("compute_ms", "comm_ms", "exposed_ms")},
        "bytes_sent_per_step": first["bytes_sent_per_step"],
        "efficiency": result.efficiency,
        "efficiency_ci95": result.efficiency * result.error,
        "baseline_images_per_s": 1e3 * batch / base_ms,
        **{f"cores_{name}": sum(getattr(run, name) for run in runs) / len(runs) for name in turns.CORES},
        "doubt": result.doubts(cell.spec == BASELINE_SPEC and settings.options["scaling"] == "weak", crowd(settings, cell)),
        "limited_by": "processors" if crowd(settings, cell) else "",
        **{name: "" if by_library else first.get(name) for name in ("transport", "provider", "adapter", "connections")},
        "library_network": first.get("library_network"),
        # The load of other programs is known only on this host.
        **({"hosts": " ".join(first["hosts"]), "cores_others": "", "cores_stolen": ""} if settings.on_cluster(cell) else {}),
        # Loss and consensus are meaningless where workers only sleep.
        **({"loss": first["loss_last"], "consensus": first["consensus"], "precision": first["precision"]} if cell.mode == "measured" else {}),
        "top1": first["top1"],
        **{name: first[name] for name in ("nodes", "segment", "window", "bucket_bytes", "overlap")},
        "wire": defaults.wire_to_store(settings, first["wire"]),
        **({"reason": "; ".join(remarks)} if remarks else {}),
    }


def simulate(settings, cell):
    """Return the simulator's result, and the Estimate of chorale's overhead on GPUs. Both are remembered."""
    words = sim_words(settings, cell)
    result = settings.forms.query(words)
    if not issues_messages(settings, cell):
        return result, host_overhead.Estimate()
    return result, host_overhead.estimate(settings, words)


def write_sim_log(settings, words):
    """Put the messages of `chorale WORDS` into cells/sim.log."""
    messages = settings.forms.messages.get(tuple(words), "")
    os.makedirs(os.path.join(settings.folder, "cells"), exist_ok=True)
    with open(os.path.join(settings.folder, "cells", "sim.log"), "w", encoding="utf-8") as file:
        file.write(messages)


def sim_fields(settings, cell, rate):
    """Simulate a cell and return the row's fields. `rate` is the baseline's images/s."""
    words = sim_words(settings, cell)
    try:
        result, with_host = simulate(settings, cell)
    finally:
        write_sim_log(settings, words)
    if with_host.failure:
        log(f"warning: {cell.spec} on {cell.workers} has no estimate of the host overhead: {with_host.failure}")
    model, image_size = profile_model(settings.files["profile"])
    rate = result["images_per_s"] if cell == settings.baseline(cell) else rate
    efficiency = result["images_per_s"] / (cell.workers * rate)
    return {
        "model": model,
        "image_size": image_size,
        "images_per_s": result["images_per_s"],
        "step_ms": result["step_ms"],
        # The simulator reports only the mean, which is no quantile if the steps of a round differ.
        **dict.fromkeys(("step_ms_p50", "step_ms_p99"), result["step_ms"] if result["cycle_period"] == 1 else None),
        "step_ms_ci95": 0.0,  # the simulator is deterministic
        "efficiency": efficiency,
        "efficiency_with_host": efficiency * result["step_ms"] / with_host.step_ms,
        "trainable": "yes" if result["trainable"] else "no",
        "nodes": settings.nodes(cell) or result["nodes"],
        "efficiency_ci95": 0.0,
        "baseline_images_per_s": rate,
        "prediction_error": result["trust"]["error"],
        **{name: result[name] for name in ("compute_ms", "exposed_ms", "bytes_sent_per_step")},
        **{name: result[name] for name in ("bucket_bytes", "overlap", "connections")},
        "wire": defaults.wire_to_store(settings, result["wire"]),
    }


def check_files(settings, cell):
    """Raise Failure if a file that the spec names has changed since the key was computed."""
    identity = settings.identity.get(cell.spec, cell.spec)
    if "#" in identity and identities(settings.program.path, [cell.spec])[cell.spec] != identity:
        raise Failure("a file that the spec names changed meanwhile: run the sweep again")


def run(settings, cell, latest, simulated_rate):
    """Run a cell. `latest` is the most recent baseline run. Return the cell's row and the updated `latest`."""
    row = common_fields(settings, cell)
    try:
        if settings.options["scaling"] == "strong" and (batch := settings.batch(cell.mode)) % cell.workers:
            raise Refused(f"{cell.workers} workers cannot share a global batch of {batch} evenly: use another --batch")
        if cell.mode == "simulated":
            fields = sim_fields(settings, cell, simulated_rate)
        else:
            fields, latest = train_fields(settings, cell, latest)
        check_files(settings, cell)
        row.update(fields, **form_fields(settings, cell), status="ok")
    except Failure as failure:
        row.update(status="refused" if isinstance(failure, Refused) else "failed", reason=str(failure))
    except (OSError, KeyError, ValueError, ZeroDivisionError) as error:
        row.update(status="failed", reason=f"{type(error).__name__}: {error}")
    return complete(row), latest


def complete(row):
    """Fill in the row's missing columns and convert all values to text. None, nan and inf become empty."""
    values = {column: "" if row.get(column) is None else row[column] for column in COLUMNS}
    return {name: released.digits(value) if isinstance(value, float) else stored_text(value) for name, value in values.items()}


def share(settings, cell, source):
    """Copy the times of the row `source` into the cell's row. The loss is not copied, because it can differ."""
    own = common_fields(settings, cell)
    key = " ".join([own["key"].split()[0], *source["key"].split()[1:]])
    row = {**source, "key": key, **{name: own[name] for name in ("allreduce", "kind")}, "loss": "", "consensus": "", "top1": ""}
    if source["status"] == "ok" and cell.workers == 1:
        row["reason"] = "1 worker exchanges nothing: times are copied from the baseline"
    elif source["status"] == "ok":
        row["reason"] = f"{source['allreduce']} sends the same messages on {cell.workers} workers: times are copied from it"
    return complete(row)


def list_catalogue(program):
    """Return {name: kind} for the whole catalogue."""
    output = check(run_query([program, "list", "--json"]))
    return {entry["name"]: entry["kind"] for entry in json.loads(output)["algorithms"]}


def spellings(program, text, how):
    """Return the lines of `chorale list --HOW=TEXT`. Exits if the specs are invalid."""
    done = run_query([program, "list", f"--{how}={text}"])
    if done.returncode != 0:
        print(done.stderr.strip() or f"sweep: chorale list --{how}={text}: exit code {done.returncode}", file=sys.stderr)
        sys.exit(done.returncode)
    return done.stdout.split("\n")[:-1]


def canonical(program, text):
    """Return the canonical spellings of a list of specs, without duplicates."""
    return list(dict.fromkeys(spellings(program, text, "canonical")))


def identities(program, specs):
    """Map each spec to its identity, which includes a hash of the files that it names."""
    return dict(zip(specs, spellings(program, " ".join(specs), "identity")))
