"""ChainerMN's experiment on 16 nodes of 8 H200s, over Ethernet."""

from __future__ import annotations

from typing import Iterator

from chorale._common import outputs
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, groups, markdown

from .efficiency import WANTED_PERCENT

SECTION = "h200"
KIND = "Simulated"
# A step takes 7.06 ms at batch 32, as interpolated from NVIDIA's logs of MLPerf Training v4.0.
PROFILE = """model resnet50 parameters=25557032
device H200
kind gpu
step fixed=3.3ms per_image=0.1175ms backward=0.667
"""
PLATFORM = """platform h200
node workers=8
link intra latency=1.9us bandwidth=366GB/s
link inter latency=25us bandwidth={}GB/s
reduce cost=0.01ns/B
"""
PAYLOADS = {10: 1.18, 25: 2.94, 100: 11.8}  # GB/s, by the line rate in Gbit/s
BATCHES = (32, 128, 256)
WIRES = ("f16", "quantized:bits=3")
BUCKETS = ("2M", "4M", "6M", "8M", "12M", "16M", "25M")
SETTINGS = ("--allreduce=hierarchical:intra=rhd,inter=rhd", "--nodes=16x8", "--overlap=forward")


def cases() -> Iterator[Row]:
    for batch in BATCHES:
        for wire in WIRES:
            for rate in PAYLOADS:
                yield {"batch": batch, "wire": wire, "rate": rate}


def measure(study: Experiment, batch: int, wire: str, rate: int) -> Row:
    profile, platform = study.out / "profile.txt", study.out / "platform.txt"
    outputs.write(profile, PROFILE)
    outputs.write(platform, PLATFORM.format(PAYLOADS[rate]))
    words = ["sim", "train", *SETTINGS, f"--profile={profile}", f"--platform={platform}"]
    words += [f"--batch={batch}", f"--wire={wire}"]
    found = {each: study.chorale(*words, f"--bucket={each}")["efficiency"] for each in BUCKETS}
    best = max(found, key=found.__getitem__)
    result = study.chorale(*words, f"--bucket={best}", f"--efficiency={WANTED_PERCENT}")
    (needed,) = result["bandwidth"]
    return {"bucket": best, "efficiency": found[best], "gbit_per_s": needed["gbit_per_s"]}


def table(rows: Rows) -> str:
    lines = []
    for (batch, wire), own in groups(rows, "batch", "wire").items():
        needed = min((row["gbit_per_s"] for row in own if row.get("gbit_per_s")), default=None)
        cells = [f"{100 * row['efficiency']:.0f}" for row in own]
        lines.append([batch, f"`{wire}`", *cells, f"{needed:.3g}" if needed else "none"])
    legend = (
        f"The table shows the efficiency in percent, with the best bucket from {BUCKETS[0]} to "
        f"{BUCKETS[-1]}. The last column has the least payload bandwidth per node at which one of "
        f"the row's buckets gives {WANTED_PERCENT} %. The options are `{' '.join(SETTINGS)}`."
    )
    rates = [f"{rate} Gbit/s" for rate in PAYLOADS]
    head = ["batch", "format", *rates, f"Gbit/s for {WANTED_PERCENT} %"]
    return f"{legend}\n\n{markdown(head, lines, texts=2)}"
