#!/usr/bin/env python3
"""Trains ResNet-50 with ring, halving-doubling, hierarchical, double-buffered and gossip.

It also trains four variants: weight prediction, delayed averaging, overlapped gossip and f16.
The stage `tuning` tunes each method on held-out images.
The stage `final` also trains each method with several seeds, and PyTorch as the reference.
The stage `bits` also trains with 2.5 to 4 bits per value, on 16 nodes of one worker.
This takes many hours. After an interruption, the same command continues each training from its
checkpoint. A rebuilt chorale starts anew, so pass a copy as --program."""

from __future__ import annotations

import functools
import itertools
import json
import math
import pathlib
import subprocess
import time
from multiprocessing.pool import ThreadPool
from typing import Any, Callable, Dict, Iterator, NamedTuple, Sequence

from harness import peers, recorded
from harness.recordable import Recordable
from harness.wires import insisting

from chorale._common import machine, program
from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS, ROOT
from chorale.lab import tables
from chorale.lab.experiment import digest
from chorale.lab.options import FLAG, REAL, Option, choice, whole
from chorale.lab.tables import Row, Rows, where
from chorale.plots import canvas
from reports import five_ways as report
from reports import five_ways_bits as bits

Settings = Dict[str, Any]  # options of chorale train

RECIPE = EXPERIMENTS / "recipes/fashion-resnet50.txt"
TORCH_WORKERS = EXPERIMENTS / "bench/torch_workers.py"
TORCH_SCRIPTS = (TORCH_WORKERS, EXPERIMENTS / "bench/torch_train.py")
TORCH_KEYS = (
    *("model", "image-size", "batch", "epochs", "warmup-epochs"),
    *("lr", "momentum", "weight-decay", "eval", "seed"),
)
TORCH_FIXED = {"allreduce": "ring", "augment": "none", "lr-schedule": "cosine"}
CLOCK_KEYS = ("nodes", "profile", "batch", "bucket", "tiny-buckets")
REPORT_KEYS = ("platform", "eval-workers")  # These change no weight.
# The clock's changes to the recipe for each overlap. Other buckets change only the rounding.
OVERLAPS: dict[str, Settings] = {"bucket": {}, "forward": {"bucket": report.FORWARD_BUCKET}}
# The clock runs these with the fastest allreduce on slow links, which also changes only rounding.
CLOCKED_AS = {
    "double-buffered:predict=none": "double-buffered:inner=hierarchical,predict=none",
    "double-buffered:predict=local": "double-buffered:predict=local,inner=hierarchical",
    "local:period=1,late=1": "local:period=1,late=1,inner=hierarchical",
}
FIGURE = "five-ways.png"
BITS_FIGURE = "five-ways-bits.png"
DIVERGED = {"top1": None, "loss": None}

HOLDOUT = 5000  # images
TUNING_SEED = 100  # No reported run uses it.
TUNING_WARMUP = 0.25  # as a share of a tuning run
MOMENTA = (0.2, 0.6, 0.8, 0.9, 0.95)


class Choice(NamedTuple):
    lr: float
    momentum: float


# Stale gradients act like additional momentum, and they lower the largest stable learning rate.
# Double buffering therefore starts with less of both.
FIRST_CHOICES = {
    "ring": Choice(0.05, 0.9),
    "double-buffered:predict=none": Choice(0.025, 0.6),
    "gossip": Choice(0.05, 0.9),
    "double-buffered:predict=local": Choice(0.05, 0.9),
    "local:period=1,late=1": Choice(0.05, 0.9),
    "gossip:order=overlapped": Choice(0.05, 0.9),
}
# Each reported method takes its values from the tuning runs of this one.
TUNED_AS = {**{method: method for method in FIRST_CHOICES}, report.HALF_RING: "ring"}


def next_choice(losses: dict[Choice, float]) -> Choice:
    """Return an untried neighbour of the best choice that has one.

    Two runs that vary the learning rate alternate with one that varies the momentum."""
    if all(map(math.isinf, losses.values())):
        lowest = min(losses)
        return lowest._replace(lr=lowest.lr / 2)
    varies_momentum = len(losses) % 3 == 0
    candidates = []
    for known in sorted(losses, key=losses.__getitem__):
        index = MOMENTA.index(known.momentum)
        rates = [known._replace(lr=known.lr * factor) for factor in (2, 0.5)]
        momenta = [known._replace(momentum=each) for each in MOMENTA[max(index - 1, 0) : index + 2]]
        candidates += momenta + rates if varies_momentum else rates + momenta
    return next(candidate for candidate in candidates if candidate not in losses)


def read_recipe(path: pathlib.Path) -> Settings:
    lines = path.read_text(encoding="utf-8").splitlines()
    return dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))


def words_of(settings: Settings) -> list[str]:
    return [f"--{key}={value}" for key, value in settings.items()]


def check_torch_follows(settings: Settings) -> None:
    """Raise Failure if the reference would train with another recipe than chorale."""
    for key, value in settings.items():
        is_followed = key in (*TORCH_KEYS, *CLOCK_KEYS, *REPORT_KEYS)
        if not is_followed and TORCH_FIXED.get(key) != value:
            raise Failure(f"{TORCH_WORKERS.name} has no {key}={value}: pass --torch-seeds=0")
    for key in ("augment", "lr-schedule"):
        if key not in settings:
            raise Failure(f"PyTorch trains with {key}={TORCH_FIXED[key]}: add it to the recipe")


def results_of(curve: dict[int, float], loss: float | None) -> Row:
    """`curve` has the accuracy after each number of steps. JSON may have null for a NaN."""
    if loss is None or not math.isfinite(loss):
        return dict(DIVERGED)
    steps = max(curve)
    points = " ".join(f"{step}:{top1:.4f}" for step, top1 in curve.items())
    return {"steps": steps, "top1": curve[steps], "loss": round(loss, 5), "curve": points}


def read_results(folder: pathlib.Path) -> Row:
    """Return the results of the workers' average model in a finished run of chorale train."""
    summary = json.loads((folder / "summary.json").read_text(encoding="utf-8"))
    suffix = "" if summary["top1_average"] is None else "_average"
    curve = {}
    for line in (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines():
        metrics = json.loads(line)
        if f"top1{suffix}" in metrics:
            curve[metrics["step"] + 1] = metrics[f"top1{suffix}"]
    results = results_of(curve, summary[f"test_loss{suffix}"])
    return {**results, "top1_worst": summary["top1_worst"]}


class FiveWays(Recordable):
    kind = "Simulated"
    timed = False
    options = (
        Option("stage", "final", "the last stage to run", choice("tuning", "final", "bits")),
        Option("trials", "6", "tuning runs of each method", whole(1)),
        Option("tuning-epochs", "2", "length of a tuning run", REAL),
        Option("seeds", "3", "reported trainings of each method", whole(1, TUNING_SEED - 1)),
        Option("torch-seeds", "2", "trainings with PyTorch", whole(0, TUNING_SEED - 1)),
        Option("jobs", "2", "trainings at a time, each on one core", whole(1)),
        Option("reuse", None, "take finished trainings from experiments/recorded too", FLAG),
        Option("report", None, "report the finished trainings, and start none", FLAG),
        peers.PYTHON,
    )

    # prepare() sets these.
    recipe: Settings
    earlier: Rows
    torch: str  # the interpreter
    versions: dict[str, str]  # what identifies each trainer
    commits: dict[str, str]  # of each trainer's code

    def prepare(self) -> None:
        self.recipe = read_recipe(RECIPE)
        self.earlier = recorded.rows_of(self.section) if self.args.reuse else []
        for row in self.earlier:  # A new recording sets these for all its rows.
            row.pop("experiment", None)
            row.pop("command", None)
        self.commits = {"chorale": self.commit, "pytorch": self.commit_of_scripts()}
        self.versions = {"chorale": self.build[:16]}
        if self.args.stage != "tuning" and self.args.torch_seeds > 0:
            check_torch_follows(self.recipe)
            self.torch = self.python("torch", "torchvision")
            version = self.output(self.torch, "-c", "import torch; print(torch.__version__)")
            self.versions["pytorch"] = version.strip()

    def commit_of_scripts(self) -> str:
        """The PyTorch reference runs from the checkout, which can be newer than --program."""
        if not (ROOT / ".git").exists():
            return self.commit
        commit = self.attempt("git", "-C", ROOT, "rev-parse", "--short=7", "HEAD").stdout.strip()
        suffix = "-dirty" if self._has_uncommitted_code() else ""
        return commit + suffix if commit else "unknown"

    # ---- one training ----

    def attempt_training(
        self, words: list[Any], folder: pathlib.Path, **variables: Any
    ) -> subprocess.CompletedProcess[str]:
        """However this script ends, the trainer gets only SIGTERM, on which chorale saves."""
        run = functools.partial(program.run, log=folder / "errors.log", own_session=True)
        return self._attempt_by(run, words, variables)

    def train_chorale(self, settings: Settings, folder: pathlib.Path) -> Row:
        words = [self.program, "train", *insisting(words_of(settings)), "--threads=1", "--json"]
        done = self.attempt_training([*words, f"--out={folder}", "--resume"], folder)
        has_diverged = (folder / "failure.json").exists()
        if has_diverged:
            return dict(DIVERGED)
        program.check(done)
        return read_results(folder)

    def train_pytorch(self, settings: Settings, folder: pathlib.Path) -> Row:
        nodes, per_node = map(int, settings["nodes"].split("x"))
        own = {key: settings[key] for key in TORCH_KEYS}
        own.update(workers=nodes * per_node, checkpoint=folder / "checkpoint-torch")
        words = [self.torch, TORCH_WORKERS, *words_of(own)]
        evaluations = program.json_of(
            self.attempt_training(words, folder, **peers.KEEP_FREED_MEMORY)
        )
        curve = {each["step"]: each["top1"] for each in evaluations}
        return results_of(curve, evaluations[-1]["loss"])

    def training(self, purpose: str, changes: Settings, trainer: str = "chorale") -> Rows:
        """Return the row of the recipe with these changes. With --report, there may be none."""
        settings = {**self.recipe, **changes}
        case = {"purpose": purpose, "trainer": trainer, "options": " ".join(words_of(settings))}
        reused = where(self.earlier, **case)
        if reused:
            return reused
        scripts = TORCH_SCRIPTS if trainer == "pytorch" else ()
        sources = [script.read_bytes() for script in scripts]
        folder = self.out / "runs" / digest(self.versions[trainer], sources, case)
        result = folder / "result.json"
        if result.exists():
            return [json.loads(result.read_text(encoding="utf-8"))]
        if self.args.report:
            return []

        self.note(f"{purpose} run of {trainer} in {folder}: {' '.join(words_of(changes))}")
        folder.mkdir(parents=True, exist_ok=True)
        train = self.train_chorale if trainer == "chorale" else self.train_pytorch
        row = {
            **case,
            "allreduce": report.method_of(settings),
            **{key: settings[key] for key in ("epochs", "lr", "momentum", "seed")},
            **train(settings, folder),
            "commit": self.commits[trainer],
            "machine": machine.describe(),
            "date": time.strftime("%Y-%m-%d"),
            "version": self.versions[trainer],
        }
        tables.write(result, json.dumps(row))
        for checkpoint in folder.glob("checkpoint-*"):  # That of gossip has every worker's model.
            checkpoint.unlink()
        return [row]

    # ---- the stages ----

    def on_held_out_images(self, method: str, chosen: Choice) -> Settings:
        return {
            "allreduce": method,
            **chosen._asdict(),
            "seed": TUNING_SEED,
            "holdout": HOLDOUT,
            "warmup-epochs": TUNING_WARMUP * self.args.tuning_epochs,
        }

    def tune(self, method: str) -> Rows:
        losses: dict[Choice, float] = {}
        rows: Rows = []
        while len(rows) < self.args.trials:
            chosen = next_choice(losses) if losses else FIRST_CHOICES[method]
            changes = self.on_held_out_images(method, chosen)
            changes.update({"epochs": self.args.tuning_epochs, "eval": "end", "eval-workers": 1})
            finished = self.training("tuning", changes)
            if not finished:
                break
            rows += finished
            losses[chosen] = report.loss_of(finished[0])
        return rows

    def final_trainings(self, rows: Rows) -> Iterator[Callable[[], Rows]]:
        systems = [("pytorch", "ring", self.args.torch_seeds)]
        systems += [("chorale", method, self.args.seeds) for method in TUNED_AS]
        for trainer, method, seeds in systems:
            trials = where(rows, purpose="tuning", allreduce=TUNED_AS[method])
            if len(trials) < self.args.trials:
                continue
            best = min(trials, key=report.loss_of)
            if best["loss"] is None:
                raise Failure(f"every tuning run of {method} has diverged: allow more --trials")
            changes = {**report.options_of(method), "lr": best["lr"], "momentum": best["momentum"]}
            for seed in range(1, seeds + 1):
                yield functools.partial(self.training, "final", {**changes, "seed": seed}, trainer)

    def bits_trainings(self, rows: Rows) -> Iterator[Callable[[], Rows]]:
        """Each is a final training of ring with other messages, so their seeds are paired."""
        exact = report.finals(rows, allreduce="ring")
        # The pair with large images comes first, because it takes longest. It reports no times.
        large = {"image-size": bits.LARGE_PIXELS, "eval": "end"}
        cases: list[tuple[str, str, Row, Settings]] = [
            ("bits-64", method, run, large) for method in bits.LARGE_METHODS for run in exact[:1]
        ]
        cases += [("bits", method, run, {}) for method in bits.METHODS for run in exact]
        for purpose, method, run, images in cases:
            tuned = {key: run[key] for key in ("lr", "momentum", "seed")}
            network = {"nodes": bits.NODES, "platform": bits.PLATFORM}
            changes = {**report.options_of(method), **tuned, **network, **images}
            yield functools.partial(self.training, purpose, changes)

    def clock(self, method: str, platform: str, overlap: str, **changes: Any) -> Row:
        """Return a simulated step time. It needs no run's folder, unlike --add-times."""
        shared = {key: self.recipe[key] for key in CLOCK_KEYS}
        case = {"platform": platform, "overlap": overlap}
        selection = report.options_of(CLOCKED_AS.get(method, method))
        options = {**shared, **changes, **OVERLAPS[overlap], **selection, **case}
        words = insisting(words_of(options))
        step_ms = self.chorale("sim", "train", *words)["step_ms"]
        return {"allreduce": method, **case, "step_ms": round(step_ms, 3)}

    def clocks(self) -> Iterator[Row]:
        for platform, method, overlap in itertools.product(
            report.NETWORKS, report.TRAINED_AS, OVERLAPS
        ):
            yield {"purpose": "clock", **self.clock(method, platform, overlap)}

    def bits_clocks(self) -> Iterator[Row]:
        for method, overlap in itertools.product([*bits.SHARING, *bits.METHODS], OVERLAPS):
            clock = self.clock(method, bits.PLATFORM, overlap, nodes=bits.NODES)
            yield {"purpose": "bits-clock", **clock}

    def side_by_side(self, tasks: Sequence[Callable[[], Rows]]) -> Rows:
        # Unlike ThreadPoolExecutor, this pool does not wait for its tasks after Ctrl-C.
        with ThreadPool(self.args.jobs) as pool:
            return [row for rows in pool.imap(lambda task: task(), tasks) for row in rows]

    def measure_all(self) -> Rows:
        tunings = [functools.partial(self.tune, method) for method in FIRST_CHOICES]
        rows = self.side_by_side(tunings)
        if self.args.stage != "tuning":
            rows = self.side_by_side(list(self.final_trainings(rows))) + rows
        if where(rows, purpose="final"):
            rows += self.clocks()
        if self.args.stage == "bits":
            rows += self.side_by_side(list(self.bits_trainings(rows)))
        if where(rows, purpose="bits"):
            rows += self.bits_clocks()
        return rows

    @staticmethod
    def table(rows: Rows) -> str:
        if not where(rows, purpose="bits"):
            return report.table(rows)
        return f"{report.table(rows)}\n{bits.table(rows)}"

    @staticmethod
    def highlight(rows: Rows) -> str:
        return ". ".join(filter(None, [report.highlight(rows), bits.highlight(rows)]))

    def finish(self, rows: Rows) -> None:
        if report.finals(rows):
            canvas.save(report.figure(rows), str(self.out / FIGURE))
            self.pictures = {FIGURE: f"plots/{FIGURE}"}
        if where(rows, purpose="bits"):
            canvas.save(bits.figure(rows), str(self.out / BITS_FIGURE))
            self.pictures[BITS_FIGURE] = f"plots/{BITS_FIGURE}"


if __name__ == "__main__":
    FiveWays.main()
