"""Shared parts of the studies: options, cached training runs, tuning, and tables."""

import argparse
import csv
import hashlib
import json
import pathlib
import shutil
import statistics
import subprocess
import sys

# plots/ is beside studies/ in an installation, and one level higher in a checkout.
sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[up] / "plots") for up in (1, 2)]
import canvas  # noqa: E402

FASHION_MNIST = "/usr/share/datasets/fashion-mnist"
TUNING_SEED = 1000  # Tuning uses a seed that no reported run uses.
ALONE = "diloco-1-worker"  # It computes the whole batch, and shows what the outer optimizer gains by itself.


def by_rate(spec, rates):
    return [(spec, rate) for rate in rates]


def by_outer_momentum(spec, pairs):
    return [(f"{spec},momentum={momentum}", rate) for momentum, rate in pairs]


def averaged(summary):
    """Return the accuracy of the averaged model in percent. A run that diverged scores 0."""
    return 100 * (summary.get("top1_average") or summary["top1"]) if summary else 0


def positive(text):
    if int(text) < 1:
        raise ValueError
    return int(text)


class Study:
    """The options of a study, and its folder of runs."""

    def __init__(self, name, methods):
        parser = argparse.ArgumentParser(prog=name, usage=argparse.SUPPRESS)
        for option in ("--program", "--out"):
            parser.add_argument(option, type=pathlib.Path, required=True)
        for option in ("--workers", "--steps", "--seeds"):
            parser.add_argument(option, type=positive, required=True)
        parser.add_argument("--only", default="")
        parser.parse_args(namespace=self)
        self.name = name
        chosen = self.only.split(",") if self.only else list(methods)
        for method in chosen:
            if method not in methods:
                parser.error(f"--only={method}: unknown method: choose from {', '.join(methods)}")
        self.methods = {method: methods[method] for method in chosen}
        self.build = hashlib.sha256(self.program.read_bytes()).hexdigest()
        try:
            self.pyplot = canvas.import_pyplot()
            (self.out / "runs").mkdir(parents=True, exist_ok=True)
        except (OSError, canvas.runs.Unreadable) as error:
            sys.exit(f"{name}: {error}")
        self.data = self.out / "fashion-mnist.pack"  # Packing saves each worker from decompressing the images.
        if not self.data.exists():
            command = [self.program, "data", "pack", FASHION_MNIST, f"--out={self.data}"]
            if subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode != 0:
                sys.exit(1)

    def note(self, line):
        print(f"{self.name}: {line}", file=sys.stderr, flush=True)

    def call(self, options, failure=None):
        """Run chorale and return its JSON text, or None if the file `failure` reports divergence. Errors end the study."""
        run = subprocess.run([self.program, *options, "--json"], capture_output=True, text=True, check=False)
        if run.returncode != 0 and not (failure and failure.exists() and json.loads(failure.read_text())["diverged"]):
            sys.exit(f"{self.name}: chorale {' '.join(options)} failed: {run.stderr.strip()}")
        return run.stdout if run.returncode == 0 else None

    def train(self, options):
        """Return the summary of a run, or None if it diverged. Runs of the same program and options are reused."""
        folder = self.out / "runs" / hashlib.sha256(" ".join([self.build, *options]).encode()).hexdigest()[:16]
        result = folder / "result.json"
        if not result.exists():
            shutil.rmtree(folder, ignore_errors=True)
            output = self.call(["train", *options, f"--data={self.data}", f"--out={folder}", "--checkpoint=never"],
                               folder / "failure.json")
            result.with_suffix(".new").write_text(output or "null")
            result.with_suffix(".new").rename(result)
        summary = json.loads(result.read_text())
        return summary and {**summary, "folder": folder}

    def run(self, method, trial, seed, batch, options):
        """Train a trial, which is (--allreduce, --lr), with `batch` images per worker."""
        workers = 1 if method == ALONE else self.workers
        return self.train(
            f"-n {workers} --allreduce={trial[0]} --lr={trial[1]} --seed={seed} --steps={self.steps} --model=lenet "
            f"--image-size=16 --batch={batch * self.workers // workers} --lr-batch=0 --lr-schedule=cosine "
            f"--warmup-steps={self.steps // 20} {options}".split())

    def tune(self, method, batch, options):
        """Return the method's trial with the best final accuracy."""
        return max(self.methods[method], key=lambda trial: averaged(self.run(method, trial, TUNING_SEED, batch, options)))

    def write_csv(self, name, rows):
        with open(self.out / name, "w", newline="") as file:
            writer = csv.DictWriter(file, list(rows[0]))
            writer.writeheader()
            writer.writerows(rows)


def spread(values, form=".1f"):
    """Format the median and the range."""
    return f"{statistics.median(values):{form}} ({min(values):{form}}..{max(values):{form}})"


def markdown(head, rows):
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---"] + ["---:"] * (len(head) - 1), *rows])
