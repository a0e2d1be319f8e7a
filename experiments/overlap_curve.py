#!/usr/bin/env python3
"""Simulates both kinds of overlap and double buffering on 128 GPUs, from 1 to 100 Gbit/s."""

from __future__ import annotations

from typing import Iterator

from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, column, groups, markdown

GBIT_PER_S = (1, 3, 5, 10, 15, 25, 50, 100)
ALGORITHMS = ("ring", "halving-doubling", "hierarchical")
SETTINGS = {
    "P100": "--profile=p100-fp32 --batch=32",
    "P100, even layers": "--profile=p100-fp32-even --batch=32",
    "A100": "--profile=a100-amp --batch=256",
    "A100, host overhead": "--profile=a100-amp --batch=256 --host-overhead=7us",
}
WAYS = {
    "--overlap=bucket": "--method={}",
    "--overlap=forward": "--method={} --overlap=forward",
    "double-buffered:predict=none": "--method=double-buffered:inner={},predict=none",
}


def cell(rows: Rows) -> str:
    (ring,) = column(rows, "efficiency", algorithm="ring")
    best = max(column(rows, "efficiency"))
    return f"{100 * best:.0f}" + (f" ({100 * ring:.0f})" if best - ring > 0.02 else "")


class OverlapCurve(Experiment):
    kind = "Simulated"
    timed = False

    def cases(self) -> Iterator[Row]:
        for setting in SETTINGS:
            for way in WAYS:
                for algorithm in ALGORITHMS:
                    yield {"setting": setting, "way": way, "algorithm": algorithm}

    def measure(self, setting: str, way: str, algorithm: str) -> Iterator[Row]:
        platforms = ",".join(f"{rate}Gbit/s" for rate in GBIT_PER_S)
        words = [*SETTINGS[setting].split(), *WAYS[way].format(algorithm).split()]
        result = self.chorale("sim", "train", "--nodes=32x4", f"--platform={platforms}", *words)
        for rate, row in zip(GBIT_PER_S, result["rows"]):
            yield {"gbit_per_s": rate, "efficiency": round(row["efficiency"], 4)}

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for (setting, way), curve in groups(rows, "setting", "way").items():
            lines.append([setting, f"`{way}`", *map(cell, groups(curve, "gbit_per_s").values())])
        rates = [f"{rate} Gbit/s" for rate in groups(rows, "gbit_per_s")]
        legend = (
            "Each cell is the parallel efficiency in percent on 32 nodes of 4 GPUs, with the "
            "fastest of `ring`, `halving-doubling` and `hierarchical`. Parentheses give that of "
            "`ring` where it is over 2 points lower. The batch is 32 on a P100 and 256 on an A100, "
            "and the host overhead is 7 µs.\n\n"
        )
        return legend + markdown(["setting", "exchange", *rates], lines, texts=2)


if __name__ == "__main__":
    OverlapCurve.main()
