"""Compares the advice of chorale plan with training runs on emulated hosts. advice.sh runs this."""

from __future__ import annotations

import argparse
import csv
import hashlib
import itertools
import json
import pathlib
import subprocess
import sys
import tempfile
from statistics import median
from typing import Any, Callable, NamedTuple

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "sweep"))
from chorale.lab import emulated  # noqa: E402

# Each layer's parameters, and its milliseconds for forward. Backward takes twice as long.
MODELS = {
    "even": [(1 << 16, 1.25)] * 16,  # like a transformer
    "top-heavy": [(1 << 14, 4.0)] * 4 + [(1 << 16, 2.0)] * 4 + [(1 << 20, 1.0), (1 << 18, 0.5)],  # like VGG
}
USUAL = ("ring", "recursive-halving-doubling", "double-binary-tree", "hierarchical")
LARGEST = "2M"  # calibrate's largest vector; its default would take minutes on these links
LEADERS = 4  # algorithms from the top of plan's ranking
SKIPPED = 1  # The first step opens connections and touches memory.
PATIENCE_S = 600


class Choice(NamedTuple):
    allreduce: str
    bucket: str  # bytes, or "all", which runs without overlap

    def words(self) -> list[str]:
        overlap = "none" if self.bucket == "all" else "bucket"
        return [f"--allreduce={self.allreduce}", f"--bucket={self.bucket}", f"--overlap={overlap}"]

    def __str__(self) -> str:
        size = int(self.bucket) if self.bucket.isdigit() else 0
        bucket = self.bucket if size == 0 or size % 1024 else f"{size >> 10}K" if size % (1 << 20) else f"{size >> 20}M"
        return f"`{self.allreduce}` {bucket}"


class Run(NamedTuple):
    choice: Choice
    predicted_ms: float
    measured_ms: float

    def error(self) -> float:
        return 100 * abs(self.predicted_ms / self.measured_ms - 1)


def call(command: list[str]) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    if done.returncode != 0:
        sys.exit(f"advice.sh: {' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def write_profile(folder: pathlib.Path, model: str) -> pathlib.Path:
    layers = MODELS[model]
    lines = [f"model {model} parameters={sum(size for size, _ in layers)} batch=1", "device emulated"]
    lines += [f"layer l{k} parameters={size} forward={ms}ms backward={2 * ms}ms" for k, (size, ms) in enumerate(layers)]
    path = folder / f"{model}.txt"
    path.write_text("\n".join(lines) + "\n", encoding="ascii")
    return path


class Cluster:
    """Emulated hosts of one rate and layout, and the platform that calibrate fits on them."""

    def __init__(self, options: argparse.Namespace, way: Any, rate: str, layout: str) -> None:
        nodes, per_host = map(int, layout.split("x"))
        self.options, self.layout, self.workers = options, layout, nodes * per_host
        self.hosts = way(float(call([options.program, "parse", "rate", rate])), per_host)
        self.name = f"{emulated.link_name(self.hosts.bits_per_s)}, {layout}"
        self.platform = options.out / f"{self.hosts.bits_per_s:.0f}-{layout}.txt"
        words = ["calibrate", f"--largest={LARGEST}"]
        self.platform.write_text(self.cached(words, lambda: self.launch(words)), encoding="utf-8")

    def launch(self, words: list[str]) -> str:
        return call(self.hosts.command(self.options.program, words, self.workers))

    def cached(self, words: list[str], measure: Callable[[], str]) -> str:
        """Return measure(), or its earlier result for the same program, hosts and words."""
        key = repr([self.options.build, self.hosts, self.layout, words])
        path: pathlib.Path = self.options.out / "runs" / hashlib.sha256(key.encode()).hexdigest()[:16]
        if not path.exists():
            path.with_suffix(".new").write_text(measure(), encoding="utf-8")
            path.with_suffix(".new").rename(path)
        return path.read_text(encoding="utf-8")

    def ask(self, words: list[str], profile: pathlib.Path) -> Any:
        return json.loads(call([self.options.program, *words, f"--platform={self.platform}", f"--profile={profile}",
                                f"--nodes={self.layout}", f"-n{self.workers}", "--batch=1", "--json"]))  # fmt: skip

    def run(self, choice: Choice, profile: pathlib.Path) -> Run:
        words = ["train", *choice.words(), f"--device=replay:{profile}", "--batch=1", "--threads=1", "--eval=never",
                 f"--steps={SKIPPED + self.options.steps}", "--checkpoint=never"]  # fmt: skip

        def steps() -> str:
            with tempfile.TemporaryDirectory() as folder:
                self.launch([*words, f"--out={folder}"])
                return pathlib.Path(folder, "metrics.jsonl").read_text(encoding="utf-8")

        lines = self.cached([*words, profile.read_text(encoding="ascii")], steps).splitlines()
        measured_ms = median(json.loads(line)["step_ms"] for line in lines[SKIPPED:])
        return Run(choice, self.ask(["sim", "train", *choice.words()], profile)["step_ms"], measured_ms)

    def check(self, profile: pathlib.Path) -> list[Run]:
        """Run the candidates. The first is plan's winner. The usual ones do not depend on plan's ranking."""
        best: dict[str, Choice] = {}
        for row in self.ask(["plan"], profile)["exact"]:
            bucket = str(row["bucket_bytes"]) if row["overlap"] == "bucket" else "all"
            best.setdefault(row["allreduce"], Choice(row["allreduce"], bucket))
        usual = [name for name in USUAL if name != "hierarchical" or self.hosts.per_host > 1]
        choices = list(best.values())[:LEADERS]
        choices.append(choices[0]._replace(bucket="all"))
        choices += itertools.starmap(Choice, itertools.product(usual, self.options.buckets))
        return [self.run(choice, profile) for choice in dict.fromkeys(choices)]


def table(cases: dict[str, list[Run]], way: str, steps: int) -> str:
    head = "case | runs | plan's winner | predicted ms | measured ms | fastest measured | ms | winner loses | median error"
    lines = [f"| {head} |", "| --- | ---: | --- | ---: | ---: | --- | ---: | ---: | ---: |"]
    losses = []
    for name, runs in cases.items():
        winner, fastest = runs[0], min(runs, key=lambda run: run.measured_ms)
        losses.append(100 * (winner.measured_ms / fastest.measured_ms - 1))
        lines.append(f"| {name} | {len(runs)} | {winner.choice} | {winner.predicted_ms:.1f} | {winner.measured_ms:.1f} "
                     f"| {fastest.choice} | {fastest.measured_ms:.1f} | {losses[-1]:.1f} % "
                     f"| {median(run.error() for run in runs):.1f} % |")  # fmt: skip
    errors = sorted(run.error() for runs in cases.values() for run in runs)
    return (
        f"Hosts: {way}. A measured time is the median of {steps} steps. An error is the size of predicted / measured - 1.\n\n"
        + "\n".join(lines)
        + f"\n\nPlan's winner loses at most {max(losses):.1f} %. The {len(errors)} step times have a median error of "
        f"{median(errors):.1f} %, and a 95th percentile of {errors[int(0.95 * (len(errors) - 1))]:.0f} %.\n"
    )


def write_runs(path: pathlib.Path, cases: dict[str, list[Run]]) -> None:
    with open(path, "w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["rate", "layout", "model", "allreduce", "bucket", "predicted_ms", "measured_ms"])
        writer.writerows([*name.split(", "), *run.choice, *run[1:]] for name, runs in cases.items() for run in runs)


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="advice.sh", usage=argparse.SUPPRESS)
    parser.add_argument("--program", required=True)
    parser.add_argument("--out", type=lambda text: pathlib.Path(text).resolve(), required=True)
    parser.add_argument("--steps", type=int, required=True)
    for name in ("--rates", "--layouts", "--models", "--buckets"):
        parser.add_argument(name, type=lambda text: text.split(","), required=True)
    options = parser.parse_args()
    if not set(options.models) <= set(MODELS):
        parser.error(f"--models: unknown model: choose from {', '.join(MODELS)}")
    options.buckets = [call([options.program, "parse", "sizes", size]).strip() for size in options.buckets]
    options.build = hashlib.sha256(pathlib.Path(options.program).read_bytes()).hexdigest()
    return options


def main() -> None:
    options = read_options()
    (options.out / "runs").mkdir(parents=True, exist_ok=True)
    way, _ = emulated.choose("auto")
    cases: dict[str, list[Run]] = {}
    for rate, layout in itertools.product(options.rates, options.layouts):
        cluster = Cluster(options, way, rate, layout)
        for model in options.models:
            runs = cases[f"{cluster.name}, {model}"] = cluster.check(write_profile(options.out, model))
            print(f"advice.sh: {cluster.name}, {model}: {len(runs)} runs", file=sys.stderr, flush=True)
    write_runs(options.out / "runs.csv", cases)
    (options.out / "table.md").write_text(table(cases, way.name, options.steps), encoding="utf-8")


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"advice.sh: {error}")
