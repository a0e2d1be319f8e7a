"""The batches and latencies at which forward overlap and 3 bits stop doing what they promise."""

from __future__ import annotations

import re
from typing import Iterator, NamedTuple

from chorale._common import outputs
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, column, markdown, where

from . import efficiency

SECTION = "limits"
KIND = "Simulated"
USUAL_BATCH = 32
USUAL_LATENCY_US = 25
BATCHES = (16, 24, USUAL_BATCH, 48, 64)
LATENCIES_US = (USUAL_LATENCY_US, 100, 250, 500, 1000)
TIE = 1.05  # Steps within this factor tie, as in a sweep.
WANTED = efficiency.WANTED_PERCENT / 100


class Setting(NamedTuple):
    title: str
    platform: str
    words: tuple[str, ...]


HIERARCHICAL = ("--allreduce=hierarchical", "--nodes=32x4")
SETTINGS = {
    "bucket": Setting("`hierarchical`", "ethernet-10g", HIERARCHICAL),
    "forward": Setting(
        "the same with `--overlap=forward`", "ethernet-10g", (*HIERARCHICAL, "--overlap=forward")
    ),
    "3 bits": Setting(
        "3 bits, as above", efficiency.PLATFORM, (*efficiency.SETTINGS, "--wire=quantized:bits=3")
    ),
}
PLACES = (
    *((batch, USUAL_LATENCY_US) for batch in BATCHES),
    *((USUAL_BATCH, latency_us) for latency_us in LATENCIES_US[1:]),
)


def cases() -> Iterator[Row]:
    for setting in SETTINGS:
        for batch, latency_us in PLACES:
            yield {"setting": setting, "batch": batch, "latency_us": latency_us}


def measure(study: Experiment, setting: str, batch: int, latency_us: int) -> Row:
    own = SETTINGS[setting]
    bundled = study.output(study.program, "parse", "network", own.platform)
    platform = study.out / "platform.txt"
    outputs.write(platform, re.sub(r"(?<=link inter latency=)\S+", f"{latency_us}us", bundled))
    words = ["--profile=p100-fp32", f"--batch={batch}", f"--platform={platform}"]
    return {"efficiency": study.chorale("sim", "train", *own.words, *words)["efficiency"]}


def _efficiency(rows: Rows, setting: str, batch: int, latency_us: int) -> float:
    (found,) = column(
        where(rows, batch=batch, latency_us=latency_us), "efficiency", setting=setting
    )
    return float(found)


def _leads(rows: Rows, batch: int, latency_us: int) -> bool:
    forward, plain = (_efficiency(rows, name, batch, latency_us) for name in ("forward", "bucket"))
    return forward > TIE * plain


def _first(values: list[int], unit: str) -> str:
    return unit.format(values[0]) if values else "none of the table's"


def ends(rows: Rows) -> str:
    """Name the first batch and the first latency of the table at which each claim fails."""
    larger = [batch for batch in BATCHES if batch > USUAL_BATCH]
    smaller = [batch for batch in reversed(BATCHES) if batch < USUAL_BATCH]
    tied_batches = [batch for batch in larger if not _leads(rows, batch, USUAL_LATENCY_US)]
    tied_latencies = [each for each in LATENCIES_US if not _leads(rows, USUAL_BATCH, each)]
    slow_batches = [
        batch for batch in smaller if _efficiency(rows, "3 bits", batch, USUAL_LATENCY_US) < WANTED
    ]
    slow_latencies = [
        each for each in LATENCIES_US if _efficiency(rows, "3 bits", USUAL_BATCH, each) < WANTED
    ]
    return (
        f"The lead of forward overlap ends at batch {_first(tied_batches, '{}')}, and at a latency "
        f"of {_first(tied_latencies, '{} µs')}. 3 bits miss {efficiency.WANTED_PERCENT} % at batch "
        f"{_first(slow_batches, '{}')}, and at {_first(slow_latencies, '{} µs')}."
    )


def table(rows: Rows) -> str:
    lines = [
        [
            f"{own.title}, on `{own.platform}`",
            *(f"{100 * _efficiency(rows, name, *place):.0f}" for place in PLACES),
        ]
        for name, own in SETTINGS.items()
    ]
    head = [f"batch {batch}" for batch in BATCHES] + [f"{each} µs" for each in LATENCIES_US[1:]]
    legend = (
        f"Each cell is the efficiency in percent of 128 P100s, after one change from batch "
        f"{USUAL_BATCH} and a latency of {USUAL_LATENCY_US} µs between nodes. {ends(rows)}"
    )
    return f"{legend}\n\n{markdown(['setting', *head], lines)}"
