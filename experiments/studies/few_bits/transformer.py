"""What the wire formats and their rivals cost a small transformer that trains with AdamW.

Each worker is a node of its own, so every message is encoded. A row is one training.
"""

from __future__ import annotations

import pathlib
import shlex
from statistics import fmean
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab import stats, tables
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

SECTION = "transformer-bits"
SCRIPT = EXPERIMENTS / "bench/torch_transformer.py"
WORKERS = 16
STEPS = 1000
SEEDS = (1, 2, 3)
PLATFORM = "1Gbit/s"
PASS = "3ms"  # ResNet-50 takes as long per parameter, on a Tesla P100 at batch 32.
LOSS = "log_held_out_loss"  # a column of chorale.simulate
EXACT = "halving-doubling"
WIRES = ("quantized:bits=4", "quantized:bits=3", "quantized:bits=2.5", "mxfp4", "f16")
METHODS = (
    EXACT,
    *(f"{EXACT} --wire={wire}" for wire in WIRES),
    "gossip:order=overlapped",
    "powersgd:rank=4",
    "powersgd:rank=16",
)
TARGET_PERCENTS = (10, 2)  # above the final loss of the exact allreduce


def cases() -> Iterator[Row]:
    for method in METHODS:
        for seed in SEEDS:
            yield {"method": method, "seed": seed}


def _results(steps: Rows) -> Row:
    evaluations = [step for step in steps if step[LOSS] != ""]
    points = (f"{step['simulated_s']:.3f}:{step[LOSS]:.4f}" for step in evaluations)
    return {
        "steps": steps[-1]["step"],
        "seconds": round(steps[-1]["simulated_s"], 4),
        "bytes_per_worker": steps[-1]["bytes_per_worker"],
        "loss": round(evaluations[-1][LOSS], 5),
        "curve": " ".join(points),
    }


def measure(study: Experiment, method: str, seed: int) -> Row:
    cluster = [f"--workers={WORKERS}", f"--platform={PLATFORM}", f"--pass={PASS}"]
    options = [*shlex.split(f"--allreduce={method}"), *cluster, f"--seed={seed}"]
    arguments = [f"--steps={STEPS}", f"--seed={seed}"]

    def train(folder: pathlib.Path) -> None:
        simulate = [study.python("torch"), "-m", "chorale.simulate", f"--csv={folder}/steps.csv"]
        study.output(*simulate, *options, SCRIPT, *arguments)

    _, folder = study.cached((SCRIPT.read_bytes(), options, arguments), train)
    return _results(tables.from_csv((folder / "steps.csv").read_text(encoding="utf-8")))


def seconds_to(run: Row, target: float) -> float | None:
    """Return when the loss first reaches the target, interpolated between two evaluations."""
    curve = [tuple(map(float, point.split(":"))) for point in run["curve"].split()]
    for (start_s, start_loss), (end_s, end_loss) in zip(curve, curve[1:]):
        if end_loss <= target < start_loss:
            return start_s + (end_s - start_s) * (start_loss - target) / (start_loss - end_loss)
    return None


def _mean_and_range(values: list[float], form: str) -> str:
    return stats.with_range(fmean(values), min(values), max(values), form)


def _time_cell(runs: Rows, target: float) -> str:
    times = [seconds for run in runs if (seconds := seconds_to(run, target)) is not None]
    if len(times) < len(runs):
        return f"reached by {len(times)} of {len(runs)} seeds"
    return f"{fmean(times):.1f}"


def _difference_cell(runs: Rows, exact: Rows) -> str:
    if runs == exact:
        return ""
    pairs = [(run, other) for run in runs for other in where(exact, seed=run["seed"])]
    return _mean_and_range(
        [100 * (run["loss"] / other["loss"] - 1) for run, other in pairs], "+.2f"
    )


def table(rows: Rows) -> str:
    exact = where(rows, method=EXACT)
    targets = [fmean(column(exact, "loss")) * (1 + percent / 100) for percent in TARGET_PERCENTS]
    lines = []
    for method, runs in groups(rows, "method").items():
        step_ms = 1000 * runs[0]["seconds"] / runs[0]["steps"]
        loss = _mean_and_range(column(runs, "loss"), ".3f")
        times = [_time_cell(runs, target) for target in targets]
        name = method.split()[-1]
        lines.append([f"`{name}`", loss, _difference_cell(runs, exact), f"{step_ms:.1f}", *times])
    legend = (
        f"The loss is that on held-out text after {exact[0]['steps']} steps, in nats per byte, as "
        f"the mean and range of {len(exact)} seeds. The differences from the exact allreduce are "
        f"paired by seed. The wire formats use `{EXACT}`. The targets lie "
        f"{' and '.join(map(str, TARGET_PERCENTS))} % above the exact allreduce's final loss."
    )
    head = ["method", "loss", "difference, %", "step, ms", *(f"to {x:.2f}, s" for x in targets)]
    return f"{legend}\n\n{markdown(head, lines)}"
