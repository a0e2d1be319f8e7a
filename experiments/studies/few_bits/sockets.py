"""What 4 bits gain over 16 on real sockets, for chorale train and for an unchanged DDP script.

Each emulated host has one worker, which really trains ResNet-50. The links are so slow that they
limit the steps, even if four workers share two cores.
"""

from __future__ import annotations

import json
import pathlib
import re
import tempfile
from statistics import median
from typing import Iterator

from harness import peers

from chorale._common import emulated
from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

SECTION = "bits-sockets"
KIND = "Emulated"
MBIT_PER_S = 100
NETWORK = emulated.Namespaces(MBIT_PER_S * 1e6, per_host=1)
# A prefix for each worker's command. The hosts would otherwise inherit this machine's congestion
# control, and BBR leaves part of a link idle. CUBIC is the default of Linux.
WITH_CUBIC = ("sh", "-c", 'ip route change 10.77.0.0/24 dev eth0 congctl cubic && exec "$@"', "sh")
HOSTS = (2, 4)
ROUNDS = 3
BITS = {"f16": 16, "quantized": 4}  # by wire format
TITLES = {"chorale": "`chorale train`", "ddp": "DDP script"}  # by trainer
PARAMETERS = 23528522  # of ResNet-50 with 10 classes
BATCH = 4
UNTIMED_STEPS = 3  # TCP still widens its windows during these.
SIZES = ("--image-size=32", f"--batch={BATCH}", "--threads=1", "--steps=8")
TRAIN = ("train", "--model=resnet50", *SIZES, "--eval=never", "--checkpoint=never", "--json")
EXCHANGE = ("--allreduce=auto", "--bucket=4M")


def cases() -> Iterator[Row]:
    runs = [
        [{"trainer": trainer, "hosts": hosts, "wire": wire} for wire in BITS]
        for trainer in TITLES
        for hosts in HOSTS
    ]
    for number, run in alternate(ROUNDS, *runs):
        yield {"round": number, **run}


def _predicted_ms(study: Experiment, hosts: int, exchange: list[str]) -> float:
    """The simulator gets the links' nominal rate, and the layer times of a single worker."""

    def describe(folder: pathlib.Path) -> str:
        outputs = [f"--out={folder}/run", f"--profile-out={folder}/profile.txt"]
        study.output(study.program, *TRAIN, "-n1", *outputs)
        return NETWORK.write_platform(str(folder))

    platform, folder = study.cached((TRAIN, NETWORK), describe)
    cluster = [f"--platform={platform}", f"--profile={folder}/profile.txt", f"-n{hosts}"]
    return float(study.chorale("sim", "train", *exchange, *cluster, f"--batch={BATCH}")["step_ms"])


def _measure_chorale(study: Experiment, hosts: int, wire: str) -> Row:
    exchange = [*EXCHANGE, f"--wire={wire}"]
    with tempfile.TemporaryDirectory() as folder:
        words = [*TRAIN, *exchange, f"--timing-skip={UNTIMED_STEPS}", f"--out={folder}"]
        shell, *arguments = *WITH_CUBIC, str(study.program), *words
        summary = json.loads(study.output(*NETWORK.command(shell, arguments, hosts)))
    nominal_bytes = 2 * (hosts - 1) / hosts * PARAMETERS * BITS[wire] / 8
    return {
        "step_ms": round(summary["step_ms"], 1),
        "predicted_ms": round(_predicted_ms(study, hosts, exchange), 1),
        "share_of_nominal_bytes": round(summary["bytes_sent_per_step"] / nominal_bytes, 5),
    }


def _measure_ddp(study: Experiment, hosts: int, wire: str) -> Row:
    """With f16, the script runs without chorale, on Gloo with PyTorch's own hook."""
    script = [EXPERIMENTS / "bench/torch_train.py", "--speed", "--channels-last", *SIZES]
    script += [f"--workers={hosts}", f"--skip={UNTIMED_STEPS}"]
    if wire == "f16":
        words = [*script, "--fp16-hook"]
    else:
        words = ["-m", "chorale.launch", "--allreduce=auto", f"--wire={wire}", *script]
    text = study.output(
        *(emulated.HOSTS_SCRIPT, "once", hosts, f"--rate={MBIT_PER_S}mbit", "--", *WITH_CUBIC),
        study.python("torch", "torchvision"),
        *words,
        **peers.KEEP_FREED_MEMORY,
        GLOO_SOCKET_IFNAME="eth0",
        OMP_NUM_THREADS=1,
    )
    (images_per_s,) = re.findall(r"images_per_s\n(\S+)", text)  # Gloo prints lines too.
    return {"step_ms": round(1000 * hosts * BATCH / float(images_per_s), 1)}


def measure(study: Experiment, round: int, trainer: str, hosts: int, wire: str) -> Row:
    measure_trainer = _measure_chorale if trainer == "chorale" else _measure_ddp
    return {"mbit_per_s": MBIT_PER_S, **measure_trainer(study, hosts, wire)}


def speedups(rows: Rows) -> list[float]:
    """Return each round's ratio of the steps, for the rows of one trainer and host count."""
    half, few = (column(rows, "step_ms", wire=wire) for wire in BITS)
    return [slow / fast for slow, fast in zip(half, few)]


def prediction_errors(rows: Rows) -> list[float]:
    """Return the simulator's error in percent, for each host count and wire format."""
    errors = []
    for runs in groups(where(rows, trainer="chorale"), "hosts").values():
        for own in groups(runs, "wire").values():
            errors.append(100 * (own[0]["predicted_ms"] / median(column(own, "step_ms")) - 1))
    return errors


def table(rows: Rows) -> str:
    lines = []
    for trainer, runs in groups(rows, "trainer").items():
        for hosts, own in groups(runs, "hosts").items():
            steps = [spread(column(own, "step_ms", wire=wire), ".0f") for wire in BITS]
            lines.append([TITLES[trainer], hosts, *steps, spread(speedups(own), ".2f")])
    errors = prediction_errors(rows)
    legend = (
        f"The links have {rows[0]['mbit_per_s']} Mbit/s. "
        f"{spread_legend(max(column(rows, 'round')))} For `chorale train`, the simulator's error "
        f"is at most {max(map(abs, errors)):.1f} %."
    )
    head = ["trainer", "hosts", "f16 step, ms", "4-bit step, ms", "speedup"]
    return f"{legend}\n\n{markdown(head, lines)}"
