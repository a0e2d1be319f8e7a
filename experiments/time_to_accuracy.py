#!/usr/bin/env python3
"""Compares training methods by accuracy against simulated time, with and without a straggler.

The tiny lenet learns Fashion-MNIST, while the simulator times ResNet-50 on P100 GPUs. On each of
three networks, every method gets the exact schedule and bucket that the simulator finds fastest.
Its rate and momentum are tuned on a seed of their own. Synchronous training always runs, because it
sets the second target. The figures are time.png, and time-short.png with one row."""

import math
from statistics import median

from chorale.lab import schedules
from chorale.lab.search import Trial
from chorale.lab.stats import spread
from chorale.lab.study import ALONE, Study, options_of
from chorale.lab.tables import column, groups, markdown
from chorale.plots import accuracy, canvas

BATCH, EVALUATIONS, TEST_IMAGES = 8, 30, 2000
TARGET, CLOSE = 0.78, 0.01  # The second target is this far below the final accuracy of synchronous training.
NETWORKS = {"ethernet-1g": "1 Gbit/s", "ethernet-10g": "10 Gbit/s", "ethernet-100g": "100 Gbit/s"}
USUAL = "ethernet-10g"  # for tuning, bytes and final accuracies
STRAGGLER = "straggler=0:4"
# The keys of simulated_s, and their titles.
CASES = {**NETWORKS, **{f"{key}+{STRAGGLER}": f"{name}, one 4x slower" for key, name in NETWORKS.items()}}
BASELINE = "synchronous"
ASYNCHRONOUS = ("ad-psgd", "quorum-diloco")
SHORT = (BASELINE, "double-buffered", "gossip", "ad-psgd", "diloco")  # the curves of the short figure

# The trial at which each method's tuning starts. A quorum always averages by a ring.
METHODS = {
    BASELINE: Trial("{schedule}", 0.1),
    "double-buffered": Trial("double-buffered:inner={schedule}", 0.06, 0.6),
    "gossip": Trial("gossip", 0.1),
    "ad-psgd": Trial("ad-psgd", 0.1),
    "diloco": Trial("diloco:period=10,momentum={momentum},inner={schedule}", 0.05, 0.8),
    "quorum-diloco": Trial("diloco:period=10,momentum={momentum},inner=[quorum:count={quorum},grace=100ms]", 0.05, 0.8),
    "noloco": Trial("noloco:period=10,momentum={momentum}", 0.05, 0.5),
    ALONE: Trial("diloco:period=10,momentum={momentum}", 0.05, 0.8),
}


class Method:
    """A method with its choice for each network, its best trial, and for each seed its runs by case."""

    def __init__(self, study, name):
        self.study, self.name = study, name
        self.options = f"{study.team(name, BATCH)} --profile=p100-fp32 --wire=f32"
        first = METHODS[name]._replace(spec=METHODS[name].spec.replace("{quorum}", str(math.ceil(0.75 * study.workers))))
        # The fastest network chooses first, because the schedule matters most there.
        self.choices = schedules.choose(study, first.allreduce(), self.options, list(NETWORKS)[::-1])
        best, self.trials = study.tune(first._replace(spec=self.choices[USUAL].applied(first.spec)),
                                       f"{self.options} --platform={USUAL} --eval=end --eval-workers=0")
        self.trial = best._replace(spec=first.spec)
        self.seeds = [{case: self.measure(seed + 1, case) for case in CASES} for seed in range(study.seeds)]
        study.note(f"{name}: rate {best.rate:g} and momentum {best.momentum:g}, of {len(self.trials)} trials")

    def choice(self, case):
        return self.choices[case.partition("+")[0]]

    def measure(self, seed, case):
        """Return the run, or None if it diverged. With fixed partners, all cases with the same choice share one run."""
        study, (network, _, inject) = self.study, case.partition("+")
        if self.name in ASYNCHRONOUS:
            where = f"--platform={network} {inject and '--inject=' + inject}"
        else:
            where = f"--platform={','.join(key for key in NETWORKS if self.choices[key] == self.choice(case))}"
        summary = study.trained(self.trial._replace(spec=self.choice(case).applied(self.trial.spec)), seed,
                            f"{self.options} --eval={max(1, study.steps // EVALUATIONS)} --eval-images={TEST_IMAGES} {where}")
        if summary and case not in accuracy.load(summary["folder"]).curves:
            study.chorale("train", f"--add-times={summary['folder']}", where, f"--inject={inject}")
        return summary and accuracy.load(summary["folder"])


def reached(points, target):
    """Return the first evaluation that reaches the target."""
    return next((point for point in points if point.top1 >= target), accuracy.Point(0, math.inf, math.inf, 0))


def final(run, case):
    return run.curves[case][-1].top1 if run else 0


def row(method, seed, case, close):
    run, trial = method.seeds[seed][case], method.trial
    points, summary = (run.curves[case], run.summary) if run else ([], {"allreduce": None, "top1": 0})
    return {"method": method.name, "allreduce": summary["allreduce"], "lr": trial.rate, "seed": seed + 1, "case": case,
            "seconds": reached(points, TARGET).seconds, "gigabytes": reached(points, TARGET).bytes / 1e9,
            "averaged": 100 * final(run, case), "mean": 100 * summary["top1"],
            "worst": 100 * (summary.get("top1_worst") or summary["top1"]), "momentum": trial.momentum,
            "bucket": method.choice(case).bucket, "close_target": round(100 * close, 1),
            "close_seconds": reached(points, close).seconds, "schedule": method.choice(case).schedule,
            "trials": len(method.trials), "setting": setting(method.study)}


def table(rows):
    methods = groups(rows, "method")

    def times(name, key):
        return [name, *(spread(column(methods[name], key, case=case), ".1f") for case in CASES)]

    def usual(name, key):
        return f"{median(column(methods[name], key, case=USUAL)):.1f}"

    first = markdown([f"to {100 * TARGET:.0f} %", *CASES.values(), "GB sent"],
                     [[*times(name, "seconds"), usual(name, "gigabytes")] for name in methods])
    second = markdown([f"to {rows[0]['close_target']:.1f} %", *CASES.values(), "final top-1: averaged / mean / worst"],
                      [[*times(name, "close_seconds"), " / ".join(usual(name, key) for key in ("averaged", "mean", "worst"))]
                       for name in methods])
    settings = markdown(["schedule and bucket", *NETWORKS.values(), "rate", "momentum", "trials"],
                        [[name, *("{schedule} {bucket}".format(**groups(own, "case")[key][0]).strip() for key in NETWORKS),
                          f"{own[0]['lr']:g}", f"{own[0]['momentum']:g}", own[0]["trials"]] for name, own in methods.items()])
    return (f"{rows[0]['models']}.\n{rows[0]['setting']}. All methods send f32.\n"
            f"Simulated seconds until the averaged model reaches a target on {TEST_IMAGES} test images, as median (range).\n"
            f"The second target is {100 * CLOSE:g} point below the final accuracy of synchronous training.\n"
            "GB per worker until the target, and the final accuracies, are for 10 Gbit/s without a straggler.\n\n"
            + f"{first}\n{second}\n".replace("inf (inf..inf)", "never").replace("inf", "never") + settings)


def setting(study):
    return f"{study.workers} workers, {study.steps} steps of {BATCH} images, median of {study.seeds} seeds"


def draw(study, methods, cases, summaries, close, name):
    panels = {title: {} for title in cases.values()}
    for method in methods:
        for case, title in cases.items():
            curves = [runs[case].curves[case] for runs in method.seeds if runs[case]]
            panels[title][method.name] = [accuracy.Point(*map(median, zip(*points))) for points in zip(*curves)]
    edge = " The mark at the right edge is one worker's final accuracy." * any(method.name == ALONE for method in methods)
    figure = accuracy.figure(study.pyplot, panels, summaries, notes=[f"{setting(study)}. The grey lines are the targets.{edge}"])
    for axes, curves in zip(figure.axes, panels.values()):
        ends = [points[-1].seconds for method, points in curves.items() if points and method != ALONE]
        axes.set(xlim=(0, 1.03 * max(ends) if ends else None), ylim=(100 * min(TARGET, close) - 10, 100 * max(TARGET, close) + 3))
        if curves.get(ALONE):  # One worker is too slow for most panels, so also mark its final accuracy.
            axes.plot(1, 100 * curves[ALONE][-1].top1, transform=axes.get_yaxis_transform(), clip_on=False,
                      **{**canvas.curve_style(list(curves).index(ALONE)), "markersize": 6})
        for target in TARGET, close:
            axes.axhline(100 * target, color=canvas.QUIET, linewidth=0.5)
    canvas.save(figure, str(study.out / name))


class TimeToAccuracy(Study):
    options, table = options_of(METHODS, workers=64, steps=300), staticmethod(table)
    kind, folder, pictures = "Simulated", "time", {name: f"plots/{name}" for name in ("time.png", "time-short.png")}

    def measure(self):
        self.pyplot = canvas.import_pyplot()
        measured = {name: Method(self, name) for name in dict.fromkeys([BASELINE, *self.args.only])}
        methods = [measured[name] for name in self.args.only]
        close = round(median(final(runs[USUAL], USUAL) for runs in measured[BASELINE].seeds) - CLOSE, 3)
        summaries = [run.summary for method in measured.values() for runs in method.seeds for run in runs.values() if run]
        draw(self, methods, CASES, summaries, close, "time.png")
        short = [method for method in methods if method.name in SHORT] or methods
        draw(self, short, NETWORKS, summaries, close, "time-short.png")
        return [{**row(method, seed, case, close), "models": accuracy.models(summaries)}
                for method in methods for seed in range(self.seeds) for case in CASES]


if __name__ == "__main__":
    TimeToAccuracy.main()
