#!/usr/bin/env python3
"""Trains ResNet-50 on two emulated hosts, whose link needs as long as one worker's step.

It compares both kinds of overlap, double buffering, and PyTorch's DDP over Gloo. Each worker has
one core. PyTorch has longer steps, so it also runs on a slower link that matches them."""

from __future__ import annotations

import json
import re
import tempfile
from typing import Iterator, NamedTuple

from harness import peers
from harness.recordable import Recordable

from chorale._common import emulated
from chorale._places import EXPERIMENTS
from chorale.lab.experiment import alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

GRADIENT_BITS = 32 * 23528522  # of ResNet-50 with 10 classes; each of two workers sends as many
UNTIMED_STEPS = 2
CHORALE = "--model=resnet50 --eval=never --checkpoint=never".split()


class Run(NamedTuple):
    trainer: str
    link_of: str = ""  # the trainer whose step sets the link's rate; "" for a single worker
    options: tuple[str, ...] = ()


RUNS = {
    "chorale, one worker": Run("chorale"),
    "`ring --overlap=bucket`": Run("chorale", "chorale", ("--method=ring", "--overlap=bucket")),
    "`ring --overlap=forward`": Run("chorale", "chorale", ("--method=ring", "--overlap=forward")),
    "`double-buffered:predict=none`": Run(
        "chorale", "chorale", ("--method=double-buffered:predict=none",)
    ),
    "`double-buffered:predict=local`": Run(
        "chorale", "chorale", ("--method=double-buffered:predict=local",)
    ),
    "PyTorch, one worker": Run("pytorch"),
    "DDP over Gloo": Run("pytorch", "chorale"),
    "DDP over Gloo, on its own link": Run("pytorch", "pytorch"),
}


def efficiency(row: Row, rows: Rows) -> float:
    (alone_ms,) = column(rows, "step_ms", round=row["round"], trainer=row["trainer"], workers=1)
    return float(alone_ms / row["step_ms"])


class TwoHosts(Recordable):
    options = (
        Option("rounds", "3", "repetitions; each starts with another run", whole(1)),
        Option("steps", "7", "steps per run; the first 2 are not timed", whole(UNTIMED_STEPS + 1)),
        Option("batch", "8", "images of 224 x 224 pixels per worker and step", whole(2)),
        peers.PYTHON,
    )
    kind = "Emulated"

    # prepare() sets these.
    torch: str  # the interpreter
    torch_version: str

    def prepare(self) -> None:
        self.torch = self.python("torch", "torchvision")
        version = self.output(self.torch, "-c", "import torch; print(torch.__version__)")
        self.torch_version = version.strip()

    def cases(self) -> Iterator[Row]:
        for number, run in alternate(self.args.rounds, list(RUNS)):
            yield {"round": number, "run": run}

    def shared_options(self) -> list[str]:
        sizes = [f"--batch={self.args.batch}", f"--steps={self.args.steps}"]
        return ["--image-size=224", "--threads=1", *sizes]

    def chorale_step_ms(self, run: Run, launcher: list[str]) -> float:
        words = [*CHORALE, *self.shared_options(), *run.options, f"--timing-skip={UNTIMED_STEPS}"]
        words.append("--interface=eth0" if launcher else "-n1")
        with tempfile.TemporaryDirectory() as folder:
            text = self.output(
                *launcher, self.program, "train", *words, f"--out={folder}", "--json"
            )
        return float(json.loads(text)["step_ms"])

    def pytorch_step_ms(self, launcher: list[str]) -> float:
        workers = 2 if launcher else 1
        text = self.output(
            *launcher,
            self.torch,
            EXPERIMENTS / "bench/torch_train.py",
            *("--speed", "--channels-last", f"--workers={workers}", f"--skip={UNTIMED_STEPS}"),
            *self.shared_options(),
            **peers.KEEP_FREED_MEMORY,
            GLIBC_TUNABLES="glibc.malloc.hugetlb=1",
            GLOO_SOCKET_IFNAME="eth0",
            OMP_NUM_THREADS=1,
        )
        (images_per_s,) = re.findall(r"images_per_s\n(\S+)", text)  # Gloo prints lines too.
        return float(1000 * workers * self.args.batch / float(images_per_s))

    def step_ms(self, run: Run, launcher: list[str]) -> float:
        if run.trainer == "chorale":
            return self.chorale_step_ms(run, launcher)
        return self.pytorch_step_ms(launcher)

    def link_mbit_per_s(self, trainer: str) -> int:
        """One measurement sets the rate for all rounds, also for those after an interruption."""
        key = (trainer, self.torch_version, self.shared_options())
        step_ms, _ = self.cached(key, lambda _folder: self.step_ms(Run(trainer), []))
        return round(float(GRADIENT_BITS / emulated.Namespaces.payload_share / step_ms / 1000))

    def measure(self, round: int, run: str) -> Row:
        chosen = RUNS[run]
        launcher, rate = [], None
        if chosen.link_of:
            rate = self.link_mbit_per_s(chosen.link_of)
            launcher = [emulated.HOSTS_SCRIPT, "once", "2", f"--rate={rate}mbit", "--"]
        return {
            "trainer": chosen.trainer,
            "workers": 2 if launcher else 1,
            "mbit_per_s": rate,
            "step_ms": self.step_ms(chosen, launcher),
            "batch": self.args.batch,
            "torch": self.torch_version,
        }

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for run, rounds in groups(rows, "run").items():
            efficiencies = [100 * efficiency(row, rows) for row in rounds]
            cells = [spread(column(rounds, "step_ms"), ".0f"), spread(efficiencies, ".0f")]
            lines.append([run, rounds[0]["mbit_per_s"] or "", *cells])
        repetitions = len(where(rows, run=rows[0]["run"]))
        legend = (
            f"Each worker computes {rows[0]['batch']} images of 224 x 224 pixels per step, and "
            f"PyTorch has version {rows[0]['torch']}. {spread_legend(repetitions)} Efficiency "
            "refers to one worker of the same trainer in the same repetition.\n\n"
        )
        return legend + markdown(["run", "link, Mbit/s", "step, ms", "efficiency, %"], lines)


if __name__ == "__main__":
    TwoHosts.main()
