"""What the wire formats and their rivals cost a small transformer that trains with AdamW.

Each worker is a node of its own, so every message is encoded. A row is one training. Its `purpose`
is final, or tuning if another learning rate did better.
"""

from __future__ import annotations

import math
import pathlib
import shlex
from statistics import fmean
from typing import Callable, Iterator

from harness import peers
from harness.wires import insisting

from chorale._places import EXPERIMENTS
from chorale.lab import stats, tables
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

SECTION = "transformer-bits"
KIND = "Simulated"
SCRIPT = EXPERIMENTS / "bench/torch_transformer.py"
WORKERS = 16
STEPS = 500
SEEDS = (1, 2, 3)
FIRST_RATE = 0.008
LOSS = "log_held_out_loss"  # a column of chorale.simulate
TARGET_PERCENTS = (15, 5)  # above the final loss of the exact allreduce

# The model is so small that a real network's latency would dominate its steps. So the clock runs
# a hundred times slower: per parameter, this pass takes a hundred times as long as that of
# ResNet-50 on a Tesla P100 at batch 32.
PASS = "300ms"
PLATFORMS = ("1Mbit/s", "10Mbit/s", "100Mbit/s")

EXACT = "halving-doubling"
WIRES = ("f16", "mxfp4", "quantized:bits=4", "quantized:bits=3", "quantized:bits=2.5")
GOSSIP = "gossip:order=overlapped --wire=f16"
POWER_SGD = "powersgd:rank=4 --wire=f16"
# Each method takes the best learning rate of this one.
TUNED_AS = {
    EXACT: EXACT,
    **{f"{EXACT} --wire={wire}": EXACT for wire in WIRES},
    GOSSIP: GOSSIP,
    POWER_SGD: POWER_SGD,
    "powersgd:rank=16 --wire=f16": POWER_SGD,
}


def cases() -> Iterator[Row]:
    for method in TUNED_AS:
        yield {"method": method}


def _step_column(platform: str) -> str:
    return f"step_s_at_{platform}"


def _results(steps: Rows) -> Row:
    """The platforms share one training, and differ only in their times."""
    on_platform = groups(steps, "platform")
    evaluations = [step for step in on_platform[PLATFORMS[0]] if step[LOSS] != ""]
    last = evaluations[-1]
    results = {
        "steps": last["step"],
        "bytes_per_worker": last["bytes_per_worker"],
        "loss": round(last[LOSS], 5),
        "curve": " ".join(f"{step['step']}:{step[LOSS]:.4f}" for step in evaluations),
    }
    for platform, own in on_platform.items():
        results[_step_column(platform)] = round(own[-1]["simulated_s"] / own[-1]["step"], 5)
    return results


def _training(study: Experiment, method: str, rate: float, seed: int) -> Row:
    cluster = [f"--workers={WORKERS}", f"--platform={','.join(PLATFORMS)}", f"--pass={PASS}"]
    options = [*shlex.split(f"--allreduce={method}"), *cluster, f"--seed={seed}"]
    arguments = [f"--steps={STEPS}", f"--lr={rate}", f"--seed={seed}"]

    def train(folder: pathlib.Path) -> None:
        study.note(f"{method} with lr={rate} and seed={seed}")
        simulate = [study.python("torch"), "-m", "chorale.simulate", f"--csv={folder}/steps.csv"]
        study.output(*simulate, *insisting(options), SCRIPT, *arguments, **peers.KEEP_FREED_MEMORY)

    _, folder = study.cached((SCRIPT.read_bytes(), options, arguments), train)
    steps = tables.from_csv((folder / "steps.csv").read_text(encoding="utf-8"))
    return {"lr": rate, "seed": seed, **_results(steps)}


def search_rates(loss_at: Callable[[float], float]) -> list[float]:
    """Halve and double the rate until the best one has two worse neighbours.

    Return the rates that were tried, with the best one first."""
    losses = {FIRST_RATE: loss_at(FIRST_RATE)}
    while True:
        rates = sorted(losses, key=losses.__getitem__)
        untried = [rate for rate in (rates[0] / 2, rates[0] * 2) if rate not in losses]
        if not untried:
            return rates
        losses[untried[0]] = loss_at(untried[0])


def measure(study: Experiment, method: str) -> Iterator[Row]:
    def trial(rate: float) -> Row:
        return _training(study, TUNED_AS[method], rate, SEEDS[0])

    best, *worse = search_rates(lambda rate: trial(rate)["loss"])
    if TUNED_AS[method] == method:
        yield from ({"purpose": "tuning", **trial(rate)} for rate in worse)
    for seed in SEEDS:
        yield {"purpose": "final", **_training(study, method, best, seed)}


def steps_to(run: Row, target: float) -> float:
    """Return when the loss first reaches the target, interpolated between two evaluations."""
    curve = [tuple(map(float, point.split(":"))) for point in run["curve"].split()]
    for (start, start_loss), (end, end_loss) in zip(curve, curve[1:]):
        if end_loss <= target < start_loss:
            return start + (end - start) * (start_loss - target) / (start_loss - end_loss)
    return math.inf


def _mean_and_range(values: list[float], form: str) -> str:
    return stats.with_range(fmean(values), min(values), max(values), form)


def targets_of(exact: Rows) -> list[float]:
    return [fmean(column(exact, "loss")) * (1 + percent / 100) for percent in TARGET_PERCENTS]


def seconds_to(runs: Rows, target: float, platform: str) -> float:
    """Return the mean over the seeds, which is infinite unless all of them reach the target."""
    return fmean(steps_to(run, target) * run[_step_column(platform)] for run in runs)


def _time_cell(runs: Rows, targets: list[float], platform: str) -> str:
    times = [seconds_to(runs, target, platform) for target in targets]
    return ", ".join(f"{seconds:.0f}" if math.isfinite(seconds) else "unmet" for seconds in times)


def _difference_cell(runs: Rows, exact: Rows) -> str:
    if runs == exact:
        return ""
    pairs = [(run, other) for run in runs for other in where(exact, seed=run["seed"])]
    return _mean_and_range(
        [100 * (run["loss"] / other["loss"] - 1) for run, other in pairs], "+.2f"
    )


def table(rows: Rows) -> str:
    finals = where(rows, purpose="final")
    exact = where(finals, method=EXACT)
    lines = []
    for method, runs in groups(finals, "method").items():
        name = method.replace(f"{EXACT} ", "")
        loss = _mean_and_range(column(runs, "loss"), ".3f")
        times = [_time_cell(runs, targets_of(exact), platform) for platform in PLATFORMS]
        lines.append([f"`{name}`", loss, _difference_cell(runs, exact), *times])
    legend = (
        f"The table shows the held-out loss after {exact[0]['steps']} steps, as the mean and range "
        f"of {len(exact)} seeds, and its paired difference from the exact allreduce. The last "
        f"columns have the seconds until the loss is within {TARGET_PERCENTS[0]} % and within "
        f"{TARGET_PERCENTS[1]} % of the exact allreduce's final loss."
    )
    head = ["method", "loss", "difference, %", *PLATFORMS]
    return f"{legend}\n\n{markdown(head, lines)}"
