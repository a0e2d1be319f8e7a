"""The simulator against real steps on two emulated hosts, for every wire format.

Each format runs once where its link is the limit, and once where the processors are.
"""

from __future__ import annotations

import json
import pathlib
import tempfile
from typing import Iterator

from chorale._common import emulated, outputs
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

from .sockets import WITH_CUBIC

SECTION = "format-predictions"
KIND = "Emulated"
HOSTS = 2
WIRES = ("f32", "f16", "bf16", "int8", "top-k", "random-k", "sign", "mxfp4", "quantized")
ROUNDS = {"link": 2, "CPU": 6}  # by the limit
LINK_S = 1.0  # A step's bytes take this long on a link that is the limit.
UNLIMITED = emulated.Namespaces(100e9, per_host=1)
BATCH = 2
TRAIN = (
    *("train", "--model=resnet18", "--image-size=64", f"--batch={BATCH}", "--threads=1"),
    *("--timing-skip=2", "--eval=never", "--checkpoint=never", "--json"),
)
PROFILE = """model {model} parameters={parameters}
device one core
kind cpu
step fixed={step_ms}ms per_image=0ms backward=0.5
"""
STEPS = {"link": 4, "CPU": 12}
EXCHANGE = ("--allreduce=all-pairs", "--overlap=none")


def cases() -> Iterator[Row]:
    for limit, rounds in ROUNDS.items():
        for number, wire in alternate(rounds, WIRES):
            yield {"round": number, "limit": limit, "wire": wire}


def _on_hosts(study: Experiment, hosts: emulated.Namespaces, words: list[str]) -> str:
    shell, *arguments = *WITH_CUBIC, str(study.program), *words
    return study.output(*hosts.command(shell, arguments, HOSTS))


def _profile(study: Experiment, round: int) -> str:
    """The profile has the whole step of two workers that exchange nothing, with its update."""

    def measure_profile(folder: pathlib.Path) -> str:
        words = [*TRAIN, "--allreduce=none", f"-n{HOSTS}", "--steps=30", f"--out={folder}/run"]
        summary = json.loads(study.output(study.program, *words))
        outputs.write(folder / "profile.txt", PROFILE.format(**summary))
        return f"{folder}/profile.txt"

    return str(study.cached((TRAIN, round), measure_profile)[0])


def _calibrated(study: Experiment, round: int) -> str:
    def calibrate(folder: pathlib.Path) -> str:
        _on_hosts(study, UNLIMITED, ["calibrate", "--force", f"--out={folder}/hosts.txt"])
        return f"{folder}/hosts.txt"

    return str(study.cached((UNLIMITED, round), calibrate)[0])


def measure(study: Experiment, round: int, limit: str, wire: str) -> Row:
    exchange = [*EXCHANGE, f"--wire={wire}"]
    workload = [f"--profile={_profile(study, round)}", f"--nodes={HOSTS}x1", f"--batch={BATCH}"]

    def simulate(platform: str) -> Row:
        return dict(study.chorale("sim", "train", *exchange, *workload, f"--platform={platform}"))

    with tempfile.TemporaryDirectory() as folder:
        if limit == "link":
            bits_per_s = 8 * simulate("ideal")["bytes_sent_per_step"] / LINK_S
            hosts = emulated.Namespaces(float(int(bits_per_s)), per_host=1)
            predicted = simulate(hosts.write_platform(folder))
        else:
            hosts = UNLIMITED
            predicted = simulate(_calibrated(study, round))
        words = [*TRAIN, *exchange, f"--steps={STEPS[limit]}", f"--out={folder}/run"]
        summary = json.loads(_on_hosts(study, hosts, words))
    return {
        "step_ms": float(f"{summary['step_ms']:.1f}"),
        "compute_ms": float(f"{predicted['compute_ms']:.1f}"),
        "predicted_ms": float(f"{predicted['step_ms']:.1f}"),
    }


def error_percent(rows: Rows) -> float:
    """Compare the fastest repetitions, because other users of a host only add time."""
    return float(100 * (min(column(rows, "predicted_ms")) / min(column(rows, "step_ms")) - 1))


def table(rows: Rows) -> str:
    lines = []
    for wire, own in groups(rows, "wire").items():
        cells = []
        for limit in ROUNDS:
            runs = where(own, limit=limit)
            cells += [f"{min(column(runs, 'step_ms')):.0f}", f"{error_percent(runs):+.0f} %"]
        lines.append([f"`{wire}`", *cells])
    legend = (
        f"Each cell compares the fastest of {ROUNDS['link']} steps and predictions on the slow "
        f"link, or of {ROUNDS['CPU']} on the fast one. The computation takes "
        f"{min(column(rows, 'compute_ms')):.0f} ms of a step."
    )
    head = ["format", "slow link: step, ms", "error", "fast link: step, ms", "error"]
    return f"{legend}\n\n{markdown(head, lines)}"
