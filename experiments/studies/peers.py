#!/usr/bin/env python3
"""Compares the step of one worker among emulated peers with that of real workers.

The real workers run on emulated hosts, and talk through TCP. The peers get the limits of these
hosts' links, and no calibration. All workers sleep instead of computing."""

from __future__ import annotations

import itertools
import json
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import fmean, median
from typing import Callable, Iterator

from harness.recordable import Recordable

from chorale._common import emulated
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, groups, markdown

ALGORITHMS = ("ring", "halving-doubling", "hierarchical", "double-buffered", "gossip")
LAYOUTS = ((2, 2), (4, 2), (8, 1))  # nodes, and workers on each
MBIT_PER_S = (50, 100)  # These are low, so that two cores can emulate all hosts.
ROUND_TRIPS_MS = (0, 20)
# Each vector on the wire is far longer than the burst that a host's link lets through at once.
PARAMETERS = {"f32": 1_000_000, "quantized:bits=4": 4_000_000}
BUCKETS = 4
UNTIMED, TIMED = 3, 4
LINKING_STEPS = 3  # Gossip in 4 bits begins each of its links in f32.
LAYERS = 20

Command = Callable[[list[str]], list[str]]


def profile_of(parameters: int) -> str:
    lines = [f"model probe parameters={parameters}", "device cpu"]
    lines.append("step fixed=200ms per_image=0ms backward=0.667")
    lines += [f"layer l{k} parameters={parameters // LAYERS} work=1" for k in range(LAYERS)]
    return "\n".join(lines) + "\n"


def error_percent(row: Row) -> float:
    return float(100 * (row["peers_ms"] / row["real_ms"] - 1))


def spread_percent(row: Row) -> float:
    return float(100 * abs(row["first_half_ms"] - row["second_half_ms"]) / row["real_ms"])


class Peers(Recordable):
    options = (Option("jobs", "1", "real trainings that run side by side", whole(1)),)
    kind = "Emulated"

    def cases(self) -> Rows:
        settings = itertools.product(LAYOUTS, MBIT_PER_S, ROUND_TRIPS_MS)
        return [
            {"nodes": nodes, "per_node": per_node, "mbit_per_s": rate, "round_trip_ms": round_trip}
            for (nodes, per_node), rate, round_trip in settings
        ]

    def steps_ms(self, algorithm: str, wire: str, command: Command) -> list[float]:
        untimed = UNTIMED + (LINKING_STEPS if algorithm == "gossip" and wire != "f32" else 0)
        with tempfile.TemporaryDirectory() as folder:
            profile = Path(folder, "profile.txt")
            profile.write_text(profile_of(PARAMETERS[wire]), encoding="ascii")
            words = ["train", f"--allreduce={algorithm}", f"--wire={wire}", "--threads=1"]
            words += [f"--device=replay:{profile}", f"--bucket={4 * PARAMETERS[wire] // BUCKETS}"]
            words += [f"--steps={untimed + TIMED}", f"--timing-skip={untimed}"]
            self.output(*command([*words, f"--out={folder}/run", "--json"]))
            lines = Path(folder, "run/metrics.jsonl").read_text(encoding="utf-8").splitlines()
        return [json.loads(line)["step_ms"] for line in lines[untimed:]]

    def measure(
        self, nodes: int, per_node: int, mbit_per_s: int, round_trip_ms: int
    ) -> Iterator[Row]:
        hosts = emulated.Namespaces(1e6 * mbit_per_s, per_node, round_trip_s=round_trip_ms / 1e3)
        program = str(self.program)
        peers = [f"--peers={hosts.write_platform(str(self.out))}", f"--nodes={nodes}x{per_node}"]

        def on_hosts(words: list[str]) -> list[str]:
            return hosts.command(program, [*words, "--connections=1"], nodes * per_node)

        def among_peers(words: list[str]) -> list[str]:
            return [program, *words, *peers]

        entries = list(itertools.product(ALGORITHMS, PARAMETERS))
        with ThreadPoolExecutor(self.args.jobs) as real, ThreadPoolExecutor(self.args.jobs) as one:
            real_runs = [real.submit(self.steps_ms, *entry, on_hosts) for entry in entries]
            own_runs = [one.submit(self.steps_ms, *entry, among_peers) for entry in entries]
        for (algorithm, wire), real_run, own_run in zip(entries, real_runs, own_runs):
            steps = real_run.result()
            yield {
                "algorithm": algorithm,
                "wire": wire,
                "real_ms": fmean(steps),
                "first_half_ms": fmean(steps[: TIMED // 2]),
                "second_half_ms": fmean(steps[TIMED // 2 :]),
                "peers_ms": fmean(own_run.result()),
            }

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for algorithm, runs in groups(rows, "algorithm").items():
            errors = [error_percent(run) for run in runs]
            spreads = [spread_percent(run) for run in runs]
            own = [f"{median(map(abs, errors)):.1f} %", f"{max(errors, key=abs):+.1f} %"]
            real = f"{median(spreads):.1f} %, at most {max(spreads):.1f} %"
            lines.append([f"`{algorithm}`", len(runs), *own, real])
        heads = ["algorithm", "settings", "median error", "largest error", "real workers' spread"]
        return markdown(heads, lines)


if __name__ == "__main__":
    Peers.main()
