"""What 3 and 4 bits per value gain over f16, for ResNet-50 on 128 GPUs."""

from __future__ import annotations

from typing import Iterator

from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, groups, markdown

SECTION = "few-bits"
KIND = "Simulated"
BATCHES = {"p100-fp32": 32, "a100-amp": 256}  # by profile
WIRES = ("f16", "quantized:bits=4", "quantized:bits=3")
PLATFORM = "ethernet-1g"
WANTED_PERCENT = 90
SETTINGS = (
    "--allreduce=hierarchical:inter=halving-doubling",
    "--nodes=32x4",
    "--overlap=forward",
    "--bucket=4M",
)


def cases() -> Iterator[Row]:
    for profile in BATCHES:
        for wire in WIRES:
            yield {"profile": profile, "wire": wire}


def measure(study: Experiment, profile: str, wire: str) -> Row:
    words = [f"--profile={profile}", f"--batch={BATCHES[profile]}", f"--wire={wire}"]
    words += [f"--platform={PLATFORM}", f"--efficiency={WANTED_PERCENT}"]
    result = study.chorale("sim", "train", *SETTINGS, *words)
    (needed,) = result["bandwidth"]
    return {"efficiency": result["efficiency"], "gbit_per_s": needed["gbit_per_s"]}


def table(rows: Rows) -> str:
    lines = []
    for profile, own in groups(rows, "profile").items():
        cells = [f"{row['efficiency']:.0%}, {row['gbit_per_s']:.2g} Gbit/s" for row in own]
        lines.append([f"`{profile}`, batch {BATCHES[profile]}", *cells])
    legend = (
        f"The table shows the efficiency on `{PLATFORM}`, and the bandwidth per node that "
        f"gives {WANTED_PERCENT}%. The options are `{' '.join(SETTINGS)}`."
    )
    return f"{legend}\n\n{markdown(['GPU', *(f'`{wire}`' for wire in WIRES)], lines)}"
