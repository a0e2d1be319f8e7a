"""The parts in which one GPU stands for 128. Each runs alone on the machine."""

import csv
import json
import time
from collections import defaultdict
from pathlib import Path
from statistics import mean

from chorale.plots import canvas

from .checks import THE_FIVE
from .machine import TINY_NET, summary_of, train, train_command
from .runner import Skipped

PLATFORM = "ethernet-25g"
THREE_BITS = "auto --wire=quantized:bits=3"  # It has the same overlap as its rivals.
ENTRIES = (
    *("ring", "recursive-halving-doubling", "hierarchical"),
    *("double-buffered:predict=none", "gossip", THREE_BITS),
)
SWEEP_SECONDS = 300
LEAST_THROUGHPUT = 0.7  # of one worker's images per second


def nodes_of(job):
    return "4x2" if job.machine.small else "16x8"


def default(job):
    """Run the sweep without options, which profiles the GPU and measures it among peers."""
    if job.machine.small:
        raise Skipped("the default sweep has no small form")
    began = time.monotonic()
    job.run(job.machine.program, "sweep", "--out=sweep")
    seconds = time.monotonic() - began
    with (job.folder / "sweep/runs.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if row["mode"] == "peers"]
    largest = [row for row in rows if row["workers"] == "128" and row["device"] == "cuda"]
    names = {row["allreduce"].split(":")[0] for row in largest if row["status"] == "ok"}
    job.require(names == THE_FIVE, f"on 128 workers, only {sorted(names)} were measured")
    job.require(seconds <= SWEEP_SECONDS, f"the sweep took {seconds:.0f} s")
    fields = "allreduce", "workers", "step_ms", "predicted_step_ms"
    return {"rows": [[row[field] for field in fields] for row in rows]}


def peers(job):
    """Measure ResNet-50's step at 224 pixels as one of 128 workers on 25 Gbit/s Ethernet."""
    steps = ["--steps=8", "--timing-skip=5"] if job.machine.small else ["--steps=50"]
    options = [*job.machine.net("resnet50", 224, 32), "--timing-skip=20", *steps]
    options += [f"--peers={PLATFORM}", f"--nodes={nodes_of(job)}", "--loaders=4"]
    return {
        entry: train(job, f"peers-{number}", *options, *f"--allreduce={entry}".split())["step_ms"]
        for number, entry in enumerate(ENTRIES)
    }


def images_and_seconds(job, steps, options):
    """Time a whole run of simulated workers, whose summary has no real times."""
    name = f"simulated-{len(list(job.folder.iterdir()))}"
    command = train_command(job, name, *options, f"--steps={steps}")
    command = [word for word in command if word not in ("--loaders=1", "--bind=none")]
    began = time.monotonic()
    summary = summary_of(job, command, name)
    return steps * summary["global_batch"], time.monotonic() - began


def simulated(job):
    """Compare the images per second of 128 simulated workers with those of one worker."""
    net = job.machine.net("resnet50", 224, 32)
    steps = ["--steps=6"] if job.machine.small else ["--steps=60", "--timing-skip=20"]
    figures = {"one": train(job, "one", *net, *steps, "--deterministic")["images_per_s"]}
    options = [*net, f"--nodes={nodes_of(job)}", f"--platform={PLATFORM}", "--profile=p100-fp32"]
    for wire in "f32", "quantized:bits=3":
        own = [*options, "--allreduce=auto", f"--wire={wire}"]
        (few, short_s), (many, long_s) = (images_and_seconds(job, count, own) for count in (2, 10))
        figures[wire] = (many - few) / (long_s - short_s)
    share = min(figures.values()) / figures["one"]
    job.require(job.machine.small or share >= LEAST_THROUGHPUT, f"images per second: {figures}")
    return figures


def accuracies(job, folder, seeds):
    """Return each entry's mean test accuracy by step. A repeated study reuses its runs."""
    machine = job.machine
    command = [machine.program, "study", *(f"--entry={entry}" for entry in ENTRIES)]
    command += [f"--platform={PLATFORM}", "--profile=p100-fp32", "--no-controls"]
    command += [f"--seeds={seeds}", f"--out={folder}"]
    if machine.small:
        command += ["-n", 8, "--steps=4", "--tune=none", "--", *TINY_NET, "--eval-images=16"]
    else:
        command += ["-n", 128, "--steps=500", "--", "--model=resnet50", "--image-size=32"]
        command += ["--batch=32", "--lr-schedule=cosine", "--warmup-steps={steps/5}"]
    command += ["--device=cuda", f"--nodes={nodes_of(job)}", "--augment=none"]
    job.run(*command, *([f"--data={machine.data}"] if machine.data else []))
    values = defaultdict(lambda: defaultdict(list))
    with (folder / "curves.csv").open() as file:
        for row in csv.DictReader(file):
            job.require(row["value"], f"{row['method']} has {row['status']}")
            values[row["method"]][int(row["step"])].append(float(row["value"]))
    job.require(len(values) == len(ENTRIES), f"the study has only {sorted(values)}")
    means = ({step: mean(seeds) for step, seeds in curve.items()} for curve in values.values())
    return dict(zip(ENTRIES, means))


def draw(path, step_ms, curves, seeds):
    drawing, axes = canvas.import_pyplot().subplots(layout="constrained")
    styles = canvas.curve_styles(curves)
    for entry, curve in curves.items():
        seconds = [step * step_ms[entry] / 1e3 for step in curve]
        axes.plot(seconds, [100 * top1 for top1 in curve.values()], label=entry, **styles[entry])
    axes.set_xlabel(f"seconds on {PLATFORM}, measured among emulated peers at 224 pixels")
    axes.set_ylabel(f"test accuracy of simulated workers in %, mean of {seeds} seeds")
    axes.legend()
    canvas.save(drawing, str(path))


def accuracy(job):
    """Only by name, for hours: draw accuracy.png, the accuracy on 128 workers against time."""
    out = Path(job.log.name).resolve().parent
    figures = {"step_ms": peers(job)}
    for seeds in 1, 3:
        figures.update(seeds=seeds, top1=accuracies(job, out / "study", seeds))
        draw(out / "accuracy.png", figures["step_ms"], figures["top1"], seeds)
        (out / "accuracy.json").write_text(json.dumps(figures))
    return figures
