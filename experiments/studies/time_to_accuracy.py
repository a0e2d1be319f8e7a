"""Accuracy against simulated time for each training method. time.sh runs this."""

import math
from statistics import median

from study import ALONE, Study, by_outer_momentum, by_rate, canvas, markdown, spread

import accuracy  # study.py has added plots/ to the path

BATCH, EVALUATIONS, TEST_IMAGES, TARGET = 8, 30, 2000, 0.78
NETWORKS = {"ethernet-1g": "1 Gbit/s", "ethernet-10g": "10 Gbit/s", "ethernet-100g": "100 Gbit/s"}
STRAGGLER = "straggler=0:4"
# The keys of simulated_s, and their titles.
CASES = {**NETWORKS, **{f"{key}+{STRAGGLER}": f"{name}, one 4x slower" for key, name in NETWORKS.items()}}
ASYNCHRONOUS = ("ad-psgd", "quorum-diloco")
OUTER = ((0.8, 0.02), (0.8, 0.05), (0.6, 0.05))  # outer momentum, and rate

# The three tuning trials of each method, as (--allreduce, --lr).
METHODS = {
    "synchronous": by_rate("ring", (0.04, 0.1, 0.25)),
    "double-buffered": by_rate("double-buffered", (0.006, 0.015, 0.04)),
    "gossip": by_rate("gossip", (0.04, 0.1, 0.25)),
    "ad-psgd": by_rate("ad-psgd", (0.02, 0.04, 0.1)),
    "diloco": by_outer_momentum("diloco:period=10", OUTER),
    "quorum-diloco": by_outer_momentum("diloco:period=10,inner=[quorum:count={quorum},grace=100ms]", OUTER),
    "noloco": by_rate("noloco:period=10", (0.01, 0.02, 0.05)),
    ALONE: by_outer_momentum("diloco:period=10", OUTER),
}


def options(study, case, evaluations=EVALUATIONS):
    platforms, _, inject = case.partition("+")
    return (f"--eval={max(1, study.steps // evaluations)} --eval-images={TEST_IMAGES} --profile=p100-fp32 "
            f"--platform={platforms} {inject and '--inject=' + inject}")


def measure(study, method, trial, seed):
    """Return the run for each case, or None where it diverged. With fixed partners, one run serves all cases."""
    if method in ASYNCHRONOUS:
        summaries = {case: study.run(method, trial, seed, BATCH, options(study, case)) for case in CASES}
    else:
        summary = study.run(method, trial, seed, BATCH, options(study, ",".join(NETWORKS)))
        if summary and len(accuracy.load(summary["folder"]).curves) < len(CASES):
            study.call(["train", f"--add-times={summary['folder']}", f"--platform={','.join(NETWORKS)}", f"--inject={STRAGGLER}"])
        summaries = dict.fromkeys(CASES, summary)
    return {case: summary and accuracy.load(summary["folder"]) for case, summary in summaries.items()}


def outcome(run, case):
    """Summarise a run. Time and bytes are those of the first evaluation that reaches the target."""
    if run is None:
        return {"seconds": math.inf, "gigabytes": math.inf, "averaged": 0, "mean": 0, "worst": 0}
    points, summary = run.curves[case], run.summary
    reached = next((point for point in points if point.top1 >= TARGET), accuracy.Point(0, math.inf, math.inf, 0))
    return {"seconds": reached.seconds, "gigabytes": reached.bytes / 1e9, "averaged": 100 * points[-1].top1,
            "mean": 100 * summary["top1"], "worst": 100 * (summary.get("top1_worst") or summary["top1"])}


def table(study, rows, summaries):
    def column(method, key, case="ethernet-10g"):
        return [row[key] for row in rows if (row["method"], row["case"]) == (method, case)]

    lines = [[method, *(spread(column(method, "seconds", case), ".0f") for case in CASES),
              f"{median(column(method, 'gigabytes')):.1f}",
              " / ".join(f"{median(column(method, key)):.1f}" for key in ("averaged", "mean", "worst")),
              str(column(method, "lr")[0])] for method in study.methods]
    body = markdown(["method", *CASES.values(), "GB sent", "final top-1: averaged / mean / worst", "rate"], lines)
    return (f"{accuracy.models(summaries)}.\n{setting(study)}.\n"
            f"Simulated seconds until the averaged model reaches {100 * TARGET:.0f} % on {TEST_IMAGES} test images, as "
            "median (range).\nGB per worker until then, and the final accuracies, are for 10 Gbit/s without a straggler.\n\n"
            + body.replace("inf (inf..inf)", "never").replace("inf", "never"))


def setting(study):
    return f"{study.workers} workers, {study.steps} steps of {BATCH} images, median of {study.seeds} seeds"


def draw(study, results, summaries):
    panels = {title: {} for title in CASES.values()}
    for method, seeds in results.items():
        for case, title in CASES.items():
            curves = [runs[case].curves[case] for runs in seeds if runs[case]]
            panels[title][method] = [accuracy.Point(*map(median, zip(*points))) for points in zip(*curves)]
    figure = accuracy.figure(study.pyplot, panels, summaries)
    for axes, curves in zip(figure.axes, panels.values()):
        ends = [points[-1].seconds for method, points in curves.items() if points and method != ALONE]
        axes.set(xlim=(0, 1.03 * max(ends) if ends else None), ylim=(68, 85))
        if curves.get(ALONE):  # One worker is too slow for most panels, so also mark its final accuracy.
            axes.plot(1, 100 * curves[ALONE][-1].top1, transform=axes.get_yaxis_transform(), clip_on=False,
                      **{**canvas.curve_style(list(curves).index(ALONE)), "markersize": 6})
        axes.axhline(100 * TARGET, color=canvas.QUIET, linewidth=0.5)
    figure.text(0.98, 0.983, setting(study), ha="right", va="top")
    figure.text(0.98, 0.01, "Line: the target.\nAt the right edge: one\nworker's final accuracy.", ha="right",
                color=canvas.QUIET)
    figure.savefig(study.out / "time.png", dpi=150)


def main():
    study = Study("time.sh", METHODS)
    results, rows = {}, []
    for method in study.methods:
        study.methods[method] = [(spec.format(quorum=math.ceil(0.75 * study.workers)), rate) for spec, rate in METHODS[method]]
        trial = study.tune(method, BATCH, options(study, "ethernet-10g", evaluations=1))
        results[method] = [measure(study, method, trial, seed + 1) for seed in range(study.seeds)]
        rows += [{"method": method, "allreduce": run and run.summary["allreduce"], "lr": trial[1], "seed": seed + 1,
                  "case": case, **outcome(run, case)}
                 for seed, runs in enumerate(results[method]) for case, run in runs.items()]
        study.note(f"{len(results)} of {len(study.methods)}: {method}, rate {trial[1]}")
    summaries = [run.summary for seeds in results.values() for runs in seeds for run in runs.values() if run]
    study.write_csv("runs.csv", rows)
    (study.out / "table.md").write_text(table(study, rows, summaries))
    draw(study, results, summaries)


if __name__ == "__main__":
    main()
