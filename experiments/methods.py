#!/usr/bin/env python3
"""Compares training methods by accuracy against bytes sent, with equal and with skewed data.

The workers train the tiny lenet on Fashion-MNIST in one process, which gives the bits of real ones.
Each method's rate and momentum are tuned on a seed of their own. runs.csv also has the tuning runs,
and the figure is methods.png."""

from statistics import median

from chorale.lab.search import Trial
from chorale.lab.stats import spread
from chorale.lab.study import ALONE, TUNING_SEED, Study, averaged, options_of
from chorale.lab.tables import column, groups, markdown
from chorale.plots import canvas

BATCH = 16
SHARDS = {"equal data": "global", "Dirichlet 0.1": "dirichlet:0.1"}
RATE = 0.06
ONE_PROCESS = "--platform=ideal --profile=p100-fp32"  # The simulated times are not used.

# The trial at which each method's tuning starts. Where the authors' code differs from a default, the trial selects
# their form. CHOCO needs a bucket per tensor for that.
METHODS = {
    "synchronous": Trial("ring", RATE),
    ALONE: Trial("diloco:period=10,momentum={momentum}", RATE, 0.6),
    "gossip-ring": Trial("gossip:graph=ring", RATE),
    "tracking-ring": Trial("gradient-tracking:graph=ring", RATE),
    "quasi-global-ring": Trial("quasi-global:graph=ring", RATE),
    "d2-ring": Trial("d2:gamma=1", RATE),
    "relay-sum": Trial("relay-sum-trees", RATE),
    "push-sum-exponential": Trial("sgp", RATE),
    "choco-ring": Trial("choco:order=overlapped --bucket=tensor", RATE),
    "local": Trial("local:period=10", RATE),
    "diloco": Trial("diloco:period=10,momentum={momentum}", RATE, 0.6),
    "noloco": Trial("noloco:period=10,momentum={momentum}", RATE, 0.5),
}


def options(study, method, data):
    return f"{study.team(method, BATCH)} --shard={'global' if method == ALONE else SHARDS[data]} --eval=end {ONE_PROCESS}"


def run(study, method, data, trial, seed):
    summary = study.trained(trial, seed, options(study, method, data)) or {"top1": 0, "bytes_sent": 0}
    return {"method": method, "data": data, "allreduce": trial.allreduce(), "lr": trial.rate, "seed": seed,
            "averaged": averaged(summary), "mean": 100 * summary["top1"],
            "worst": 100 * min(summary.get("top1_of_workers") or [summary["top1"]]), "megabytes": summary["bytes_sent"] / 1e6,
            "momentum": trial.momentum, "workers": study.workers, "steps": study.steps}


def reported(rows):
    """Return the runs by (method, data), without those of the tuning."""
    return groups([row for row in rows if row["seed"] != TUNING_SEED], "method", "data")


def megabytes(results, method):
    return max(row["megabytes"] for data in SHARDS for row in results[method, data])


def table(all_rows):
    results = reported(all_rows)
    head, rows = ["method", "--allreduce", "MB sent"], []
    for data in SHARDS:
        head += [f"{data}: averaged model", "mean / worst worker", "rate, momentum"]
    for method in groups(all_rows, "method"):
        specs = dict.fromkeys(f"`{results[method, data][0]['allreduce']}`" for data in SHARDS)
        rows.append([method, ", ".join(specs), f"{megabytes(results, method):.1f}"])
        for runs in (results[method, data] for data in SHARDS):
            workers = f"{median(column(runs, 'mean')):.1f} / {median(column(runs, 'worst')):.1f}"
            rows[-1] += [spread(column(runs, "averaged"), ".1f"), workers, f"{runs[0]['lr']:g}, {runs[0]['momentum']:g}"]
    return (f"{setting(all_rows)}.\nTest accuracy in %, median (range) of {all_rows[-1]['seed']} seeds; a diverged run counts as 0.\n"
            f"Bytes are the mean over the workers.\n\n{markdown(head, rows)}")


def setting(rows):
    return f"{rows[0]['workers']} workers, lenet on Fashion-MNIST at 16 pixels, {rows[0]['steps']} steps of {BATCH} images"


def draw(study, rows):
    results = reported(rows)
    figure, panels = study.pyplot.subplots(1, len(SHARDS), figsize=(7, 3), sharex=True, sharey=True, layout="constrained")
    for axes, data in zip(panels, SHARDS):
        for index, method in enumerate(study.args.only):
            scores = column(results[method, data], "averaged")
            middle = median(scores)
            if method == ALONE:
                axes.axhline(middle, color=canvas.QUIET, linestyle=":", linewidth=1, label=method)
                continue
            aside = 1.05 ** (index % 4 - 1.5)  # keeps methods with equal bytes apart
            axes.errorbar(megabytes(results, method) * aside, middle, [[middle - min(scores)], [max(scores) - middle]],
                          **{**canvas.curve_style(index), "linestyle": "none"}, elinewidth=0.7, label=method)
        axes.set(title=data, xscale="log", xlabel="MB sent per worker")
        axes.grid(color=canvas.GRID)
    # A diverged run scores 0, and would flatten the figure. Its bar leaves the panel instead.
    finished = [row["averaged"] for runs in results.values() for row in runs if row["averaged"] > 0]
    if finished:
        panels[0].set_ylim(min(finished) - 0.5, max(finished) + 0.5)
    panels[0].set_ylabel("test accuracy of the averaged model, %")
    panels[-1].legend(loc="center left", bbox_to_anchor=(1, 0.5), frameon=False)
    figure.suptitle(f"Measured: {setting(rows)}; range of {study.seeds} seeds")
    figure.savefig(study.out / "methods.png", dpi=170)


class Methods(Study):
    options, table, finish = options_of(METHODS, workers=8, steps=600), staticmethod(table), draw
    pictures = {"methods.png": "plots/methods.png"}

    def cases(self):
        self.pyplot = canvas.import_pyplot()
        return ({"method": method, "data": data} for method in self.args.only for data in SHARDS)

    def measure(self, method, data):
        best, trials = self.tune(METHODS[method], options(self, method, data))
        return [*(run(self, method, data, trial, TUNING_SEED) for trial in trials),
                *(run(self, method, data, best, seed + 1) for seed in range(self.seeds))]


if __name__ == "__main__":
    Methods.main()
