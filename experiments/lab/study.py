"""Shared parts of the training studies: options, cached training runs, and tuning."""

import json

from .experiment import Experiment, Failure
from .options import Option, whole
from .search import climb

FASHION_MNIST = "/usr/share/datasets/fashion-mnist"
TUNING_SEED = 1000  # Tuning uses a seed that no reported run uses.
ALONE = "diloco-1-worker"  # It computes the whole batch, and shows what the outer optimizer gains by itself.


def averaged(summary):
    """Return the accuracy of the averaged model in percent. A run that diverged scores 0."""
    return 100 * (summary.get("top1_average") or summary["top1"]) if summary else 0


def options_of(methods, workers, steps):
    """Return the options of a study with these methods and defaults."""

    def chosen(text):
        if text and not set(text.split(",")) <= set(methods):
            raise ValueError(f"unknown method: choose from {', '.join(methods)}")
        return list(dict.fromkeys(text.split(","))) if text else list(methods)

    return [Option("workers", str(workers), "workers of each training", whole(1)),
            Option("steps", str(steps), "steps of each training", whole(1)),
            Option("seeds", "3", "reported trainings of each case", whole(1)),
            Option("only", "", f"run only some of {', '.join(methods)}", chosen)]


class Study(Experiment):
    """Results of the same program and options are reused."""

    timed = False

    def prepare(self):
        self.workers, self.steps, self.seeds = self.args.workers, self.args.steps, self.args.seeds
        self.data = self.out / "fashion-mnist.pack"  # Packing saves each worker from decompressing the images.
        if not self.data.exists():
            self.output(self.program, "data", "pack", FASHION_MNIST, f"--out={self.data}")

    def query(self, command):
        """Return the JSON of a command that trains nothing."""
        return self.cached(command.split(), lambda folder: self.chorale(*command.split()))[0]

    def train(self, options):
        """Return the summary of a run, or None if it diverged."""

        def compute(folder):
            try:
                return self.chorale("train", *options, f"--data={self.data}", f"--out={folder}", "--checkpoint=never")
            except Failure:
                if not (folder / "failure.json").exists() or not json.loads((folder / "failure.json").read_text())["diverged"]:
                    raise

        summary, folder = self.cached(options, compute)
        return summary and {**summary, "folder": folder}

    def team(self, method, batch):
        """Return the options for the method's workers. All methods have the same global batch."""
        return f"-n 1 --batch={batch * self.workers}" if method == ALONE else f"-n {self.workers} --batch={batch}"

    def trained(self, trial, seed, options):
        return self.train(
            f"{trial.options()} --seed={seed} --steps={self.steps} --model=lenet --image-size=16 --lr-batch=0 "
            f"--lr-schedule=cosine --warmup-steps={self.steps // 20} {options}".split())

    def tune(self, first, options):
        """Return the trial with the best final accuracy, and all trials. The search starts at the trial `first`."""

        def score(point):
            trial = first.at(point)
            return trial and (averaged(self.trained(trial, TUNING_SEED, options)) or -trial.rate)  # Divergence lowers the rate.

        best, scores = climb(score, 2)
        return first.at(best), [first.at(point) for point in scores]
