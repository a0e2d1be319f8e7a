"""ChainerMN's experiment on 16 nodes of 8 H200s, over Ethernet."""

from __future__ import annotations

import itertools
from typing import Iterator, Mapping, NamedTuple

from chorale._common import outputs
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, groups, markdown, where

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
WIRES = ("f16", "quantized:bits=3")
SHORT_BUCKETS = ("3M", "3.25M", "3.5M", "3.75M", "4M")
NODES = "--nodes=16x8"
GOSSIP = "gossip:order=overlapped"
HIERARCHY = "hierarchical:intra=rhd,inter=rhd"  # With f16, `auto` does not know a GPU's costs.
ALLREDUCES = {WIRES[0]: ("auto", HIERARCHY), WIRES[1]: ("auto",)}


class Workload(NamedTuple):
    options: tuple[str, ...]
    buckets: tuple[str, ...]
    methods: Mapping[str, tuple[str, ...]] = ALLREDUCES  # the candidates of each wire format


FORWARD = "--overlap=forward"
GPT_2 = "--profile=gpt2-a100"
HEADLINE: Row = {"workload": "ResNet-50, batch 32", "wire": WIRES[1], "rate": 25}
WORKLOADS = {
    HEADLINE["workload"]: Workload((FORWARD, "--batch=32"), (*SHORT_BUCKETS, "6M", "8M", "16M")),
    "ResNet-50, batch 32, gossip": Workload(
        ("--batch=32",), ("16M", "25M"), dict.fromkeys(("f16", "quantized:bits=2"), (GOSSIP,))
    ),
    "ResNet-50, batch 128": Workload((FORWARD, "--batch=128"), ("2M", "4M", "8M")),
    "ResNet-50, batch 256": Workload((FORWARD, "--batch=256"), ("2M", "4M", "8M")),
    "GPT-2 on A100s, batch 12": Workload(
        (GPT_2, "--batch=12"), ("8M", "25M"), {WIRES[1]: ("auto",)}
    ),
}


def cases() -> Iterator[Row]:
    for workload, settings in WORKLOADS.items():
        for wire in settings.methods:
            for rate in PAYLOADS:
                yield {"workload": workload, "wire": wire, "rate": rate}


def measure(study: Experiment, workload: str, wire: str, rate: int) -> Row:
    profile, platform = study.out / "profile.txt", study.out / "platform.txt"
    outputs.write(profile, PROFILE)
    outputs.write(platform, PLATFORM.format(PAYLOADS[rate]))
    options, buckets, methods = WORKLOADS[workload]
    words = ["sim", "train", NODES, *options, f"--platform={platform}", f"--wire={wire}"]
    if GPT_2 not in options:
        words.append(f"--profile={profile}")

    def simulate(method: str, bucket: str, *more: str) -> Row:
        return study.chorale(*words, f"--allreduce={method}", f"--bucket={bucket}", *more)

    choices = itertools.product(methods[wire], buckets)
    found = {choice: simulate(*choice)["efficiency"] for choice in choices}
    method, bucket = best = max(found, key=found.__getitem__)
    row = {"bucket": bucket, "efficiency": found[best]}
    row["least_of_short"] = min(found.get((method, each), found[best]) for each in SHORT_BUCKETS)
    if rate == HEADLINE["rate"]:
        result = simulate(method, bucket, f"--efficiency={WANTED_PERCENT}")
        row["gbit_per_s"] = result["bandwidth"][0]["gbit_per_s"]
    return row


def table(rows: Rows) -> str:
    lines = []
    for (workload, wire), own in groups(rows, "workload", "wire").items():
        needed = where(own, rate=HEADLINE["rate"])[0].get("gbit_per_s")
        cells = [f"{100 * row['efficiency']:.0f}" for row in own]
        lines.append([workload, f"`{wire}`", *cells, f"{needed:.3g}" if needed else "none"])
    (headline,) = where(rows, **HEADLINE)
    legend = (
        "The table shows the efficiency in percent, with the best of several bucket sizes. The "
        f"last column has the payload bandwidth per node for {WANTED_PERCENT} %, with the bucket "
        f"of {HEADLINE['rate']} Gbit/s. ResNet-50 has the options `{NODES} --allreduce=auto "
        f"{FORWARD}`, or `--allreduce={GOSSIP}`. GPT-2 is a PyTorch script with `auto`. "
        f"An allreduce in f16 takes `{HIERARCHY}` where that is faster. "
        f"At batch 32, 3 bits and {HEADLINE['rate']} "
        f"Gbit/s, the best bucket is {headline['bucket']}, and others from {SHORT_BUCKETS[0]} to "
        f"{SHORT_BUCKETS[-1]} give as little as {100 * headline['least_of_short']:.0f} %."
    )
    rates = [f"{rate} Gbit/s" for rate in PAYLOADS]
    head = ["model", "format", *rates, f"Gbit/s for {WANTED_PERCENT} %"]
    return f"{legend}\n\n{markdown(head, lines, texts=2)}"
