"""Accuracy against bytes sent for each training method. methods.sh runs this."""

from statistics import median

from study import ALONE, TUNING_SEED, Study, averaged, by_outer_momentum, by_rate, canvas, markdown, spread

BATCH = 16
SHARDS = {"equal data": "global", "Dirichlet 0.1": "dirichlet:0.1"}
RATES = (0.02, 0.06, 0.18)
OUTER = ((0.9, 0.02), (0.6, 0.02), (0.6, 0.06))  # outer momentum, and rate

# The three tuning trials of each method, as (--allreduce, --lr). Where the authors' code differs from a default, the
# trial selects their form. CHOCO needs a bucket per tensor for that.
METHODS = {
    "synchronous": by_rate("ring", RATES),
    ALONE: by_outer_momentum("diloco:period=10", OUTER),
    "gossip-ring": by_rate("gossip:graph=ring", RATES),
    "tracking-ring": by_rate("gradient-tracking:graph=ring", RATES),
    "quasi-global-ring": by_rate("quasi-global:graph=ring", RATES),
    "d2-ring": by_rate("d2:gamma=1", RATES),
    "relay-sum": by_rate("relay-sum-trees", RATES),
    "push-sum-exponential": by_rate("sgp", RATES),
    "choco-ring": by_rate("choco:order=overlapped --bucket=tensor", RATES),
    "local": by_rate("local:period=10", RATES),
    "diloco": by_outer_momentum("diloco:period=10", OUTER),
    "noloco": by_rate("noloco:period=10", RATES),
}


def options(method, data):
    return f"--shard={'global' if method == ALONE else SHARDS[data]} --eval=end"


def run(study, method, data, trial, seed):
    summary = study.run(method, trial, seed, BATCH, options(method, data)) or {"top1": 0, "bytes_sent": 0}
    return {"method": method, "data": data, "allreduce": trial[0], "lr": trial[1], "seed": seed,
            "averaged": averaged(summary), "mean": 100 * summary["top1"],
            "worst": 100 * min(summary.get("top1_of_workers") or [summary["top1"]]), "megabytes": summary["bytes_sent"] / 1e6}


def measure(study):
    """Return the reported runs by (method, data). runs.csv also gets the tuning runs."""
    results, rows = {}, []
    for method, trials in study.methods.items():
        for data in SHARDS:
            best = study.tune(method, BATCH, options(method, data))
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
        head += [f"{data}: averaged model", "mean / worst worker", "rate"]
    for method in study.methods:
        specs = dict.fromkeys(f"`{results[method, data][0]['allreduce']}`" for data in SHARDS)
        rows.append([method, ", ".join(specs), f"{megabytes(results, method):.1f}"])
        for runs in (results[method, data] for data in SHARDS):
            workers = f"{median(column(runs, 'mean')):.1f} / {median(column(runs, 'worst')):.1f}"
            rows[-1] += [spread(column(runs, "averaged")), workers, str(runs[0]["lr"])]
    return (f"{setting(study)}.\nTest accuracy in %, median (range) of {study.seeds} seeds; a diverged run counts as 0.\n"
            f"Bytes are the mean over the workers.\n\n{markdown(head, rows)}")


def setting(study):
    return f"{study.workers} workers, lenet on Fashion-MNIST at 16 pixels, {study.steps} steps of {BATCH} images"


def draw(study, results):
    figure, panels = study.pyplot.subplots(1, len(SHARDS), figsize=(7, 3), sharex=True, layout="constrained")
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
