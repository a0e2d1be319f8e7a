"""Accuracy against bytes sent for each training method. methods.sh runs this."""

from statistics import median

from search import Trial
from study import ALONE, TUNING_SEED, Study, averaged, canvas, markdown, spread

BATCH = 16
SHARDS = {"equal data": "global", "Dirichlet 0.1": "dirichlet:0.1"}
RATE = 0.06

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
    return f"{study.team(method, BATCH)} --shard={'global' if method == ALONE else SHARDS[data]} --eval=end"


def run(study, method, data, trial, seed):
    summary = study.run(trial, seed, options(study, method, data)) or {"top1": 0, "bytes_sent": 0}
    return {"method": method, "data": data, "allreduce": trial.allreduce(), "lr": trial.rate, "seed": seed,
            "averaged": averaged(summary), "mean": 100 * summary["top1"],
            "worst": 100 * min(summary.get("top1_of_workers") or [summary["top1"]]), "megabytes": summary["bytes_sent"] / 1e6,
            "momentum": trial.momentum}


def measure(study):
    """Return the reported runs by (method, data). runs.csv also gets the tuning runs."""
    results, rows = {}, []
    for method, first in study.methods.items():
        for data in SHARDS:
            best, trials = study.tune(first, options(study, method, data))
            runs = results[method, data] = [run(study, method, data, best, seed + 1) for seed in range(study.seeds)]
            rows += [*(run(study, method, data, trial, TUNING_SEED) for trial in trials), *runs]
            study.note(f"{len(results)} of {len(study.methods) * len(SHARDS)}: {method}, {data}: "
                       f"{spread(column(runs, 'averaged'))} %")
    study.write_csv("runs.csv", rows)
    return results


def column(runs, key):
    return [row[key] for row in runs]


def megabytes(results, method):
    return max(row["megabytes"] for data in SHARDS for row in results[method, data])


def table(study, results):
    head, rows = ["method", "--allreduce", "MB sent"], []
    for data in SHARDS:
        head += [f"{data}: averaged model", "mean / worst worker", "rate, momentum"]
    for method in study.methods:
        specs = dict.fromkeys(f"`{results[method, data][0]['allreduce']}`" for data in SHARDS)
        rows.append([method, ", ".join(specs), f"{megabytes(results, method):.1f}"])
        for runs in (results[method, data] for data in SHARDS):
            workers = f"{median(column(runs, 'mean')):.1f} / {median(column(runs, 'worst')):.1f}"
            rows[-1] += [spread(column(runs, "averaged")), workers, f"{runs[0]['lr']:g}, {runs[0]['momentum']:g}"]
    return (f"{setting(study)}.\nTest accuracy in %, median (range) of {study.seeds} seeds; a diverged run counts as 0.\n"
            f"Bytes are the mean over the workers.\n\n{markdown(head, rows)}")


def setting(study):
    return f"{study.workers} workers, lenet on Fashion-MNIST at 16 pixels, {study.steps} steps of {BATCH} images"


def draw(study, results):
    figure, panels = study.pyplot.subplots(1, len(SHARDS), figsize=(7, 3), sharex=True, sharey=True, layout="constrained")
    for axes, data in zip(panels, SHARDS):
        for index, method in enumerate(study.methods):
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
    figure.suptitle(f"Measured: {setting(study)}; range of {study.seeds} seeds")
    figure.savefig(study.out / "methods.png", dpi=170)


def main():
    study = Study("methods.sh", METHODS)
    results = measure(study)
    (study.out / "table.md").write_text(table(study, results))
    draw(study, results)


if __name__ == "__main__":
    main()
