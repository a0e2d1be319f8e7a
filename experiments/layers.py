#!/usr/bin/env python3
"""Compares the bundled per-layer times of ResNet-50's backward pass with those on this CPU.

All variants get the P100's step time, so only the times at which gradients become ready differ."""

from __future__ import annotations

import pathlib
import re
from typing import Iterator, NamedTuple

from chorale._common import outputs
from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, markdown, where
from chorale.results.networks import OF_THE_PAPER

PROFILES = {
    "arithmetic": EXPERIMENTS / "profiles/p100-fp32.txt",
    "even": EXPERIMENTS / "profiles/p100-fp32-even.txt",
}
# A layer's work, or its measured time in ms.
LAYER_LINE = re.compile(r"^layer (\S+) parameters=(\d+) .*(?:work|backward)=([\d.]+)", re.MULTILINE)
STAGES = ("layer4", "layer3", "layer2", "layer1")
NETWORK = ("--platform=ethernet-10g", "--nodes=32x4", "--whole-tensors")
BUCKETS = ("25M", "4M")


class Layer(NamedTuple):
    name: str
    parameters: int
    work: float


def layers_in(path: pathlib.Path) -> list[Layer]:
    found = LAYER_LINE.findall(path.read_text(encoding="utf-8"))
    return [Layer(name, int(parameters), float(work)) for name, parameters, work in found]


def ready_percents(layers: list[Layer]) -> dict[str, float]:
    """Return the share of the backward pass after which each layer's gradients are ready."""
    total = sum(layer.work for layer in layers)
    done = 0.0
    ready = {}
    for layer in reversed(layers):
        done += layer.work
        if layer.parameters > 0:
            ready[layer.name] = 100 * done / total
    return ready


def readiness_rows(measured: list[Layer]) -> Iterator[Row]:
    divisions = {
        "measured": measured,
        "arithmetic": layers_in(PROFILES["arithmetic"]),
        "even": [layer._replace(work=layer.parameters) for layer in measured],
    }
    ready = {name: ready_percents(layers) for name, layers in divisions.items()}
    for layer in ready["measured"]:
        percents = {name: round(by_layer[layer], 2) for name, by_layer in ready.items()}
        yield {"part": "ready", "name": layer, **percents}


def largest_gap(rows: Rows, division: str) -> float:
    return float(max(abs(row[division] - row["measured"]) for row in rows))


def step_cell(row: Row, division: str) -> str:
    return f"{row[division]:.1f} ({100 * (row[division] / row['measured'] - 1):+.1f} %)"


class Layers(Experiment):
    options = (
        Option("batch", "8", "images per step", whole(1)),
        Option("steps", "12", "measured steps; the profile has their medians", whole(3)),
    )

    def measure_layers(self) -> list[Layer]:
        profile = outputs.make_room(self.out / "cpu.txt")
        self.chorale(
            "train",
            "-n1",
            "--threads=1",
            "--model=resnet50",
            "--image-size=224",
            "--data=synthetic",
            "--eval=never",
            "--checkpoint=never",
            f"--batch={self.args.batch}",
            f"--steps={self.args.steps}",
            f"--profile-out={profile}",
        )
        return layers_in(profile)

    def with_work_of(self, measured: list[Layer]) -> pathlib.Path:
        """Write the bundled profile with the measured times as its layers' work.

        The parameters are the bundled ones, because the data set may have other classes.
        """
        parameters = {layer.name: layer.parameters for layer in layers_in(PROFILES["arithmetic"])}
        lines = [
            f"layer {layer.name} parameters={parameters.get(layer.name, 0)} work={layer.work}\n"
            for layer in measured
        ]
        path = self.out / "measured.txt"
        outputs.write(path, PROFILES["even"].read_text(encoding="utf-8") + "".join(lines))
        return path

    def steps_ms(self, profile: pathlib.Path, bucket: str) -> list[float]:
        words = [f"--method={' '.join(OF_THE_PAPER)}", f"--profile={profile}", f"--bucket={bucket}"]
        rows = self.chorale("sim", "train", *NETWORK, *words)["rows"]
        return [round(row["step_ms"], 2) for row in rows]

    def measure(self) -> Iterator[Row]:
        profiles = {"measured": self.with_work_of(self.measure_layers()), **PROFILES}
        yield from readiness_rows(layers_in(profiles["measured"]))
        for bucket in BUCKETS:
            steps = {name: self.steps_ms(path, bucket) for name, path in profiles.items()}
            for index, method in enumerate(OF_THE_PAPER):
                times = {name: its_steps[index] for name, its_steps in steps.items()}
                yield {"part": "step", "name": f"`{method}`, {bucket}", **times}

    @staticmethod
    def table(rows: Rows) -> str:
        ready = where(rows, part="ready")
        stages = []
        for stage in STAGES:
            last = [row for row in ready if row["name"].startswith(f"{stage}.")][-1]
            stages.append([stage, *(f"{last[name]:.0f}" for name in ("measured", *PROFILES))])
        gaps = [f"{largest_gap(ready, name):.0f}" for name in PROFILES]
        stages.append(["largest difference of any layer", "", *gaps])
        steps = [
            [row["name"], f"{row['measured']:.1f}", *(step_cell(row, name) for name in PROFILES)]
            for row in where(rows, part="step")
        ]
        head = ["measured on the CPU", "by operation count", "by parameter count"]
        return (
            "The first table shows the percentage of the backward pass that has elapsed when the "
            "gradients of each stage of ResNet-50 are ready.\n\n"
            + markdown(["stage", *head], stages)
            + "\nThe second table shows the simulated step time in milliseconds, on 32 nodes of 4 "
            "P100 GPUs with Ethernet at 10 Gbit/s. Each column divides the backward pass among "
            "the layers in a different way, and the percentages are differences from the column "
            '"measured on the CPU".\n\n' + markdown(["method, bucket size", *head], steps)
        )


if __name__ == "__main__":
    Layers.main()
