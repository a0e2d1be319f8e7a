"""The bandwidth that training methods need for a given compute utilisation. bandwidth.sh runs this."""

import json
import os
import statistics
import subprocess
import sys
from typing import Any, List, Tuple

folder, program, models, workers = sys.argv[1:]
PERCENTS = (50, 80, 90, 95, 99)
GRID = 10 ** (4 / 49)  # All published bandwidths lie on a geometric grid of 50 points from 0.1 to 1000 Gbit/s.

# name: parameters, layers, seconds per step
MODELS = {"1B": (10**9, 24, 0.1), "10B": (10**10, 48, 0.8), "100B": (10**11, 108, 4.9)}
# name, spec, bits per element
PAPER = (("data-parallel", "ring", 16),
         ("DiLoCo", "diloco:period=100", 16),
         ("streaming", "diloco:period=100,fragments={}", 16),
         ("streaming, overlapped", "diloco:period=100,fragments={},late=1", 16),
         ("streaming, overlapped, 4 bits", "diloco:period=100,fragments={},late=1", 4))
BESIDE = (PAPER[0], ("gossip", "gossip", 16), ("gossip, overlapped", "gossip:order=overlapped", 16),
          PAPER[1], ("NoLoCo", "noloco:period=100", 16), PAPER[3])
# Gbit/s for each row of PAPER. Source: A. Douillard et al., arXiv:2501.18512, table 4.
PUBLISHED = {
    "1B": ((86.8, 152.6, 184.2, 222.3, 569.0), (1.4, 6.2, 13.3, 23.3, 86.8), (1.4, 5.2, 9.1, 16.0, 28.1),
           (1.4, 4.3, 6.2, 9.1, 11.0), (0.4, 0.9, 1.7, 2.0, 3.0)),
    "10B": ((104.8, 222.3, 222.3, 268.3, 471.5), (1.7, 7.5, 16.0, 33.9, 104.8), (1.7, 5.2, 9.1, 13.3, 19.3),
            (1.7, 3.6, 5.2, 6.2, 7.5), (0.4, 0.9, 1.4, 1.4, 1.7)),
    "100B": ((184.2, 323.8, 390.7, 390.7, 471.5), (3.0, 11.0, 23.3, 49.4, 184.2), (2.4, 6.2, 9.1, 11.0, 19.3),
             (1.7, 3.6, 4.3, 5.2, 5.2), (0.5, 0.9, 1.1, 1.1, 1.4)),
}
# period: ms of computing, ms per step at each of MBITS. Source: github.com/Adnan082/diloco-measured, August 2026.
# Its runs with longer periods are left out, because they cover at most 4 exchanges and end within a round.
MBITS = (50, 200, 1000, 5000)
MEASURED = {1: (26.6, (38146, 8303, 1533, 344)), 8: (25.2, (4735, 1033, 208.8, 64.2))}


def write(name: str, lines: List[str]) -> str:
    path = os.path.join(folder, name)
    with open(path, "w", encoding="utf-8") as file:
        file.write("\n".join(lines) + "\n")
    return path


def profile(name: str, parameters: int, layers: int, step_s: float) -> str:
    each, third_ms = parameters // layers, 1e3 * step_s / layers / 3
    lines = [f"layer l{i} parameters={each} forward={third_ms}ms backward={2 * third_ms}ms" for i in range(layers)]
    return write(f"{name}.txt", [f"model {name} parameters={each * layers} batch=1", "device as published", *lines])


def simulate(spec: str, count: int, model: str, *words: str, mbits: int = 1000) -> Any:
    platform = write(f"link-{mbits}.txt", ["platform link", "node workers=1", "link intra latency=0us bandwidth=infGB/s",
                                          f"link inter latency=0us bandwidth={mbits / 8}MB/s", "reduce cost=0ns/B"])
    done = subprocess.run([program, "sim", "train", f"--allreduce={spec}", "-n", str(count), f"--platform={platform}",
                           f"--profile={model}", "--batch=1", "--segment=0", "--json", *words],
                          stdout=subprocess.PIPE, check=False)
    return json.loads(done.stdout) if done.returncode == 0 else sys.exit(done.returncode)


def needed(model: str, spec: str, bits: int, count: int) -> List[float]:
    """Return Gbit/s for each of PERCENTS. The result for f32 scales with the bits, because only bytes take time."""
    result = simulate(spec.format(MODELS[model][1] // 3), count, profile(model, *MODELS[model]),
                      "--efficiency=" + ",".join(map(str, PERCENTS)))
    return [point["gbit_per_s"] * bits / 32 for point in result["bandwidth"]]


def closed_form(model: str, spec: str, bits: int, percent: int, strided: bool = False, by_layer: bool = False) -> float:
    """Return Gbit/s on 2 workers without the simulator. docs/results.md explains the formula."""
    parameters, layers, step_s = MODELS[model]
    count, forward_s = layers // 3 if "fragments" in spec else 1, step_s / layers / 3
    fragments = [range(p, layers, count) if strided else range(p * layers // count, (p + 1) * layers // count)
                 for p in range(count)]

    def wait_s(fragment: range, send_s: float) -> float:
        end_s = max(k * send_s - 2 * forward_s * layer for k, layer in enumerate(fragment, 1))
        return max(0, end_s - ("late" in spec) * step_s - by_layer * fragment[0] * forward_s)

    allowed_s = (100 if "period" in spec else 1) * step_s * (100 / percent - 1)
    low, high = 0.0, allowed_s + 2 * step_s
    while high - low > 1e-6 * high:
        middle = (low + high) / 2
        low, high = (middle, high) if sum(wait_s(f, middle) for f in fragments) < allowed_s else (low, middle)
    return parameters / layers * bits / high / 1e9


def deviations(ratios: List[float]) -> Tuple[str, str, str]:
    errors = [abs(ratio - 1) for ratio in ratios]
    return (f"{statistics.median(errors):.0%}", f"{max(errors):.0%}",
            f"{sum(1 / GRID <= ratio <= GRID for ratio in ratios)} of {len(ratios)}")


def row(*cells: object) -> str:
    return "| " + " | ".join(map(str, cells)) + " |"


def figure(value: float) -> str:
    return f"{value:.3g}" if value < 100 else f"{value:.0f}"


def beside(ours: float, theirs: float) -> str:
    return f"{figure(ours)} ({theirs:g}, {round(100 * (ours / theirs - 1)):+d}%)"


head = ["", row("model", "method", *(f"{percent} %" for percent in PERCENTS)), "|---|---|" + "---:|" * len(PERCENTS)]
table, errors = ["Gbit/s on 2 workers: simulated here (published simulation, deviation).", *head], []
for model in models.split(","):
    for (name, spec, bits), theirs in zip(PAPER, PUBLISHED[model]):
        ours = needed(model, spec, bits, 2)
        errors += [abs(gbits / closed_form(model, spec, bits, percent) - 1) for gbits, percent in zip(ours, PERCENTS)]
        table.append(row(model, name, *map(beside, ours, theirs)))

table += ["", f"These values are within {max(errors):.2%} of the closed form. The next table compares that form with the "
          f"paper, for all three models. One step of the paper's grid is a factor of {GRID:.2f}.", "",
          row("closed form", "median deviation", "largest", "within one step"), "|---|---:|---:|---:|"]
for name, *variant in (("as chorale trains", False, False), ("strided fragments", True, False),
                       ("forward waits layer by layer", False, True), ("both", True, True)):
    table.append(row(name, *deviations([closed_form(model, spec, bits, percent, *variant) / gbits for model in MODELS
                                        for (_, spec, bits), theirs in zip(PAPER, PUBLISHED[model])
                                        for percent, gbits in zip(PERCENTS, theirs)])))

table += ["", f"Gbit/s on {workers} workers, simulated here. The paper has no such figures.", *head]
for model in models.split(","):
    table += [row(model, name, *map(figure, needed(model, spec, bits, int(workers)))) for name, spec, bits in BESIDE]

table += ["", "DiLoCo on 4 L40S GPUs over rate-limited TCP, ms per step: simulated here (published measurement, "
          "deviation). The simulation assumes an f32 ring at the nominal rate, without overlap.", "",
          row("period", *(f"{mbits} Mbit/s" for mbits in MBITS)), "|---:|" + "---:|" * len(MBITS)]
for period, (compute_ms, step_ms) in MEASURED.items():
    model = profile(f"l40s-{period}", 30846720, 1, compute_ms / 1e3)
    ours = [simulate(f"diloco:period={period}", 4, model, "--overlap=none", mbits=mbits)["step_ms"] for mbits in MBITS]
    table.append(row(period, *map(beside, ours, step_ms)))
write("table.md", table)
