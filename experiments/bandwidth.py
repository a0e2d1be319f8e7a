#!/usr/bin/env python3
"""Simulates the bandwidth that training methods need for 50, 80, 90, 95 and 99 % utilisation.

The first table repeats table 4 of the Streaming DiLoCo paper. The second explains the deviations by
a closed form. The third adds gossip and NoLoCo. The last compares DiLoCo with measurements."""

from __future__ import annotations

import statistics
from typing import Any, Iterator

from chorale.lab import recorded
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, column, groups, markdown, where, write

PERCENTS = (50, 80, 90, 95, 99)
GRID = 10 ** (
    4 / 49
)  # All published bandwidths lie on a geometric grid of 50 points from 0.1 to 1000 Gbit/s.

# name: parameters, layers, seconds per step
MODELS = {"1B": (10**9, 24, 0.1), "10B": (10**10, 48, 0.8), "100B": (10**11, 108, 4.9)}
# name, spec, bits per element
PAPER = (
    ("data-parallel", "ring", 16),
    ("DiLoCo", "diloco:period=100", 16),
    ("streaming", "diloco:period=100,fragments={}", 16),
    ("streaming, overlapped", "diloco:period=100,fragments={},late=1", 16),
    ("streaming, overlapped, 4 bits", "diloco:period=100,fragments={},late=1", 4),
)
BESIDE = (
    PAPER[0],
    ("gossip", "gossip", 16),
    ("gossip, overlapped", "gossip:order=overlapped", 16),
    PAPER[1],
    ("NoLoCo", "noloco:period=100", 16),
    PAPER[3],
)
# Each closed form has strided fragments or not, and a forward pass that waits layer by layer or not.
FORMS = {
    "as chorale trains": (False, False),
    "strided fragments": (True, False),
    "forward waits layer by layer": (False, True),
    "both": (True, True),
}
# Gbit/s for each row of PAPER. Source: A. Douillard et al., arXiv:2501.18512, table 4.
PUBLISHED = {
    "1B": (
        (86.8, 152.6, 184.2, 222.3, 569.0),
        (1.4, 6.2, 13.3, 23.3, 86.8),
        (1.4, 5.2, 9.1, 16.0, 28.1),
        (1.4, 4.3, 6.2, 9.1, 11.0),
        (0.4, 0.9, 1.7, 2.0, 3.0),
    ),
    "10B": (
        (104.8, 222.3, 222.3, 268.3, 471.5),
        (1.7, 7.5, 16.0, 33.9, 104.8),
        (1.7, 5.2, 9.1, 13.3, 19.3),
        (1.7, 3.6, 5.2, 6.2, 7.5),
        (0.4, 0.9, 1.4, 1.4, 1.7),
    ),
    "100B": (
        (184.2, 323.8, 390.7, 390.7, 471.5),
        (3.0, 11.0, 23.3, 49.4, 184.2),
        (2.4, 6.2, 9.1, 11.0, 19.3),
        (1.7, 3.6, 4.3, 5.2, 5.2),
        (0.5, 0.9, 1.1, 1.1, 1.4),
    ),
}
# period: ms of computing, ms per step at each of MBITS. Source: github.com/Adnan082/diloco-measured, August 2026.
# Its runs with longer periods are left out, because they cover at most 4 exchanges and end within a round.
MBITS = (50, 200, 1000, 5000)
MEASURED = {1: (26.6, (38146, 8303, 1533, 344)), 8: (25.2, (4735, 1033, 208.8, 64.2))}


def models(text: str) -> list[str]:
    if not set(text.split(",")) <= set(MODELS):
        raise ValueError(f"unknown model: use some of {','.join(MODELS)}")
    return text.split(",")


def closed_form(
    model: str, spec: str, bits: int, percent: int, strided: bool = False, by_layer: bool = False
) -> float:
    """Return Gbit/s on 2 workers without the simulator. docs/published.md explains the formula."""
    parameters, layers, step_s = MODELS[model]
    count, forward_s = layers // 3 if "fragments" in spec else 1, step_s / layers / 3
    fragments = [
        range(p, layers, count)
        if strided
        else range(p * layers // count, (p + 1) * layers // count)
        for p in range(count)
    ]

    def wait_s(fragment: range, send_s: float) -> float:
        end_s = max(k * send_s - 2 * forward_s * layer for k, layer in enumerate(fragment, 1))
        return max(0, end_s - ("late" in spec) * step_s - by_layer * fragment[0] * forward_s)

    allowed_s = (100 if "period" in spec else 1) * step_s * (100 / percent - 1)
    low, high = 0.0, allowed_s + 2 * step_s
    while high - low > 1e-6 * high:
        middle = (low + high) / 2
        low, high = (
            (middle, high)
            if sum(wait_s(f, middle) for f in fragments) < allowed_s
            else (low, middle)
        )
    return parameters / layers * bits / high / 1e9


def deviations(ratios: list[float]) -> tuple[str, str, str]:
    errors = [abs(ratio - 1) for ratio in ratios]
    return (
        f"{statistics.median(errors):.0%}",
        f"{max(errors):.0%}",
        f"{sum(1 / GRID <= ratio <= GRID for ratio in ratios)} of {len(ratios)}",
    )


def figure(value: float) -> str:
    return f"{value:.3g}" if value < 100 else f"{value:.0f}"


def beside(ours: float, theirs: float) -> str:
    return f"{figure(ours)} ({theirs:g}, {round(100 * (ours / theirs - 1)):+d}%)"


class Bandwidth(Experiment):
    page = recorded.PUBLISHED
    options = (
        Option("models", "1B,10B,100B", "sizes of the model", models),
        Option("workers", "8", "workers in the third table", whole(2, 9999)),
    )
    kind, timed = "Simulated", False

    def profile(self, name: str, parameters: int, layers: int, step_s: float) -> str:
        each, third_ms = parameters // layers, 1e3 * step_s / layers / 3
        lines = "".join(
            f"layer l{i} parameters={each} forward={third_ms}ms backward={2 * third_ms}ms\n"
            for i in range(layers)
        )
        write(
            self.out / f"{name}.txt",
            f"model {name} parameters={each * layers} batch=1\ndevice as published\n{lines}",
        )
        return f"--profile={self.out}/{name}.txt"

    def simulate(self, spec: str, workers: int, *words: str, mbits: int = 1000) -> Any:
        platform = self.out / f"link-{mbits}.txt"
        write(
            platform,
            "platform link\nnode workers=1\nlink intra latency=0us bandwidth=infGB/s\n"
            f"link inter latency=0us bandwidth={mbits / 8}MB/s\nreduce cost=0ns/B\n",
        )
        return self.chorale(
            "sim",
            "train",
            f"--allreduce={spec}",
            f"-n{workers}",
            f"--platform={platform}",
            "--batch=1",
            "--segment=0",
            *words,
        )

    def cases(self) -> Iterator[Row]:
        for part, workers in ("paper", 2), ("beside", self.args.workers):
            yield from (
                {"part": part, "model": model, "workers": workers} for model in self.args.models
            )
        yield {"part": "measured", "model": "l40s", "workers": 4}

    def measure(self, part: str, model: str, workers: int) -> Iterator[Row]:
        for period, (compute_ms, _) in MEASURED.items() if part == "measured" else ():
            profile = self.profile(f"{model}-{period}", 30846720, 1, compute_ms / 1e3)
            for mbits in MBITS:
                result = self.simulate(
                    f"diloco:period={period}", workers, profile, "--overlap=none", mbits=mbits
                )
                yield {"period": period, "gbit_per_s": mbits / 1000, "step_ms": result["step_ms"]}
        for name, spec, bits in {"paper": PAPER, "beside": BESIDE}.get(part, ()):
            result = self.simulate(
                spec.format(MODELS[model][1] // 3),
                workers,
                self.profile(model, *MODELS[model]),
                "--efficiency=" + ",".join(map(str, PERCENTS)),
            )
            for percent, point in zip(
                PERCENTS, result["bandwidth"]
            ):  # Only bytes take time, so f32's result scales.
                yield {
                    "method": name,
                    "percent": percent,
                    "gbit_per_s": point["gbit_per_s"] * bits / 32,
                }

    @staticmethod
    def table(rows: Rows) -> str:
        head, paper, errors = ["model", "method", *(f"{percent} %" for percent in PERCENTS)], [], []
        for model, own in groups(where(rows, part="paper"), "model").items():
            for (name, spec, bits), theirs in zip(PAPER, PUBLISHED[model]):
                ours = column(own, "gbit_per_s", method=name)
                errors += [
                    abs(gbits / closed_form(model, spec, bits, percent) - 1)
                    for gbits, percent in zip(ours, PERCENTS)
                ]
                paper.append([model, name, *map(beside, ours, theirs)])
        forms = (
            [
                name,
                *deviations(
                    [
                        closed_form(model, spec, bits, percent, strided, by_layer) / gbits
                        for model in MODELS
                        for (_, spec, bits), theirs in zip(PAPER, PUBLISHED[model])
                        for percent, gbits in zip(PERCENTS, theirs)
                    ]
                ),
            ]
            for name, (strided, by_layer) in FORMS.items()
        )
        others = (
            [*key, *map(figure, column(own, "gbit_per_s"))]
            for key, own in groups(where(rows, part="beside"), "model", "method").items()
        )
        steps = (
            [key, *map(beside, column(rows, "step_ms", period=key), theirs)]
            for key, (_, theirs) in MEASURED.items()
        )
        return "\n".join(
            [
                "Gbit/s on 2 workers: simulated here (published simulation, deviation).\n",
                markdown(head, paper, texts=2),
                f"These values are within {max(errors):.2%} of the closed form. The next table compares that form with the paper, "
                f"for all three models. One step of the paper's grid is a factor of {GRID:.2f}.\n",
                markdown(["closed form", "median deviation", "largest", "within one step"], forms),
                f"Gbit/s on {column(rows, 'workers', part='beside')[0]} workers, simulated here. The paper has no such figures.\n",
                markdown(head, others, texts=2),
                "DiLoCo on 4 L40S GPUs over rate-limited TCP, ms per step: simulated here (published measurement, deviation). "
                "The simulation assumes an f32 ring at the nominal rate, without overlap.\n",
                markdown(["period", *(f"{mbits} Mbit/s" for mbits in MBITS)], steps, texts=0),
            ]
        )


if __name__ == "__main__":
    Bandwidth.main()
