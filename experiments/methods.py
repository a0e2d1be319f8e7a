#!/usr/bin/env python3
"""Compares training methods by accuracy against bytes sent, with equal and with skewed data.

The workers train the tiny lenet on Fashion-MNIST. All methods take equal steps, and `chorale study`
tunes their rate and momentum. runs.csv also has the tuning runs, and the figure is methods.png."""

from __future__ import annotations

from statistics import mean
from typing import Iterator

from chorale.lab import verdicts
from chorale.lab.grid import Cell
from chorale.lab.study import Described, accuracies, options_of
from chorale.lab.subjects import Outcome
from chorale.lab.tables import Row, Rows, column, groups, markdown, where
from chorale.lab.tuning import Setting
from chorale.plots import canvas

BATCH = 16
DATA = {"global": "equal data", "dirichlet:0.1": "Dirichlet 0.1"}
ALONE = "diloco-1-worker"  # It computes the whole batch, and shows what the outer optimizer gains by itself.

# Each method's spec, and the momentum at which its tuning starts. DiLoCo and NoLoCo tune their outer momentum. Where the
# authors' code differs from a default, the spec selects their form.
METHODS = {
    "synchronous": ("ring", 0.9),
    ALONE: ("diloco:period=10", 0.6),
    "gossip-ring": ("gossip:graph=ring", 0.9),
    "tracking-ring": ("gradient-tracking:graph=ring", 0.9),
    "quasi-global-ring": ("quasi-global:graph=ring,momentum=0.9", 0.8),
    "d2-ring": ("d2:gamma=1", 0.9),
    "relay-sum": ("relay-sum-trees", 0.8),
    "push-sum-exponential": ("sgp", 0.9),
    "choco-ring": ("choco:order=overlapped", 0.9),
    "local": ("local:period=10,inner=ring", 0.9),
    "diloco": ("diloco:period=10,inner=ring", 0.6),
    "noloco": ("noloco:period=10", 0.5),
}


def setting(rows: Rows) -> str:
    workers = max(column(rows, "workers"))
    return f"{workers} workers, lenet on Fashion-MNIST at 16 pixels, {rows[0]['steps']} steps of {BATCH} images"


def megabytes(rows: Rows, method: str) -> float:
    return float(max(column(rows, "megabytes", method=method)))


class Methods(Described):
    options, kind = options_of(METHODS, workers=8, steps=600), "Measured"
    pictures = {"methods.png": "plots/methods.png"}

    def described(self) -> Iterator[tuple[str, str]]:
        for name in self.args.only or METHODS:
            (spec, momentum), steps = METHODS[name], self.args.steps
            workers, rate = (
                1 if name == ALONE else self.args.workers,
                0.06 if "loco" in spec else 1.2 * (1 - momentum),
            )
            yield (
                name,
                (
                    f"--allreduce={spec} -n {workers} --platform=ideal --steps={steps} --vary=shard={','.join(DATA)} "
                    f"--tune=lr={rate:.3g},momentum={momentum} -- --batch={BATCH * self.args.workers // workers} "
                    f"--bucket={'tensor' if 'choco' in spec else '4M'} --warmup-steps={steps // 20} --eval=end "
                    "--eval-workers=8"
                ),
            )

    def columns(self, cell: Cell, setting: Setting, outcome: Outcome) -> Row:
        return {
            "data": DATA[cell.varied["shard"]],
            "allreduce": outcome.summary.get("allreduce", cell.spec),
            **dict(setting),
            **accuracies(outcome),
            "megabytes": outcome.summary.get("bytes_sent", 0) / 1e6,
        }

    @staticmethod
    def table(rows: Rows) -> str:
        rows = where(rows, purpose="result")
        head, lines = (
            ["method", "MB sent"],
            {name: [name, f"{megabytes(rows, name):.1f}"] for name in groups(rows, "method")},
        )
        for title, panel in verdicts.panels(rows).items():
            data = where(rows, panel=title)[0]["data"]
            head += [f"{data}: averaged model", "mean / worst worker", "rate, momentum"]
            for row in panel:
                runs = where(rows, panel=title, method=row["allreduce"])
                workers = f"{mean(column(runs, 'mean')):.1f} / {mean(column(runs, 'worst')):.1f}"
                tuned = "{lr:g}, {momentum:g}".format(**runs[0])
                lines[row["allreduce"]] += [verdicts.spread(row), workers, tuned]
        trials = " or ".join(map(str, sorted(set(column(rows, "trials")))))
        return (
            f"{setting(rows)}. All methods take **equal steps**, and get {trials} tuning runs.\n"
            f"Test accuracy in %, mean (range) of {rows[-1]['seed']} seeds. Bytes are the mean over the workers.\n\n"
            + markdown(head, lines.values())
        )

    def finish(self, rows: Rows) -> None:
        rows = where(rows, purpose="result")
        pyplot = canvas.import_pyplot()
        figure, panels = pyplot.subplots(
            1, len(DATA), figsize=(7, 3), sharex=True, sharey=True, layout="constrained"
        )
        for axes, data in zip(panels, DATA.values()):
            for index, method in enumerate(groups(rows, "method")):
                if not (scores := column(rows, "averaged", method=method, data=data, status="ok")):
                    continue
                middle = mean(scores)
                if method == ALONE:
                    axes.axhline(
                        middle, color=canvas.QUIET, linestyle=":", linewidth=1, label=method
                    )
                    continue
                aside = 1.05 ** (index % 4 - 1.5)  # keeps methods with equal bytes apart
                errors = [[max(0, middle - min(scores))], [max(0, max(scores) - middle)]]
                axes.errorbar(
                    megabytes(rows, method) * aside,
                    middle,
                    errors,
                    **{**canvas.curve_style(index), "linestyle": "none"},
                    elinewidth=0.7,
                    label=method,
                )
            axes.set(title=data, xscale="log", xlabel="MB sent per worker")
            axes.grid(color=canvas.GRID)
        panels[0].set_ylabel("test accuracy of the averaged model, %")
        panels[-1].legend(loc="center left", bbox_to_anchor=(1, 0.5), frameon=False)
        figure.suptitle(f"Measured: {setting(rows)}; range of {self.seeds} seeds")
        figure.savefig(self.out / "methods.png", dpi=170)


if __name__ == "__main__":
    Methods.main()
