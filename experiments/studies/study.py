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

from search import climb

# plots/ is beside studies/ in an installation, and one level higher in a checkout.
sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[up] / "plots") for up in (1, 2)]
import canvas  # noqa: E402

FASHION_MNIST = "/usr/share/datasets/fashion-mnist"
TUNING_SEED = 1000  # Tuning uses a seed that no reported run uses.
ALONE = "diloco-1-worker"  # It computes the whole batch, and shows what the outer optimizer gains by itself.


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

    def cached(self, options, compute):
        """Return the JSON text of compute(folder), parsed, and the folder. Results of the same program and options are reused."""
        folder = self.out / "runs" / hashlib.sha256(" ".join([self.build, *options]).encode()).hexdigest()[:16]
        result = folder / "result.json"
        if not result.exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            result.with_suffix(".new").write_text(compute(folder) or "null")
            result.with_suffix(".new").rename(result)
        return json.loads(result.read_text()), folder

    def query(self, command):
        """Return the JSON of a command that trains nothing."""
        return self.cached(command.split(), lambda folder: self.call(command.split()))[0]

    def train(self, options):
        """Return the summary of a run, or None if it diverged."""
        summary, folder = self.cached(options, lambda folder: self.call(
            ["train", *options, f"--data={self.data}", f"--out={folder}", "--checkpoint=never"], folder / "failure.json"))
        return summary and {**summary, "folder": folder}

    def team(self, method, batch):
        """Return the options for the method's workers. All methods have the same global batch."""
        return f"-n 1 --batch={batch * self.workers}" if method == ALONE else f"-n {self.workers} --batch={batch}"

    def run(self, trial, seed, options):
        return self.train(
            f"{trial.options()} --seed={seed} --steps={self.steps} --model=lenet --image-size=16 --lr-batch=0 "
            f"--lr-schedule=cosine --warmup-steps={self.steps // 20} {options}".split())

    def tune(self, first, options):
        """Return the trial with the best final accuracy, and all trials. The search starts at the trial `first`."""

        def score(point):
            trial = first.at(point)
            return trial and (averaged(self.run(trial, TUNING_SEED, options)) or -trial.rate)  # Divergence lowers the rate.

        best, scores = climb(score, 2)
        return first.at(best), [first.at(point) for point in scores]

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
