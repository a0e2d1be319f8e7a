#!/usr/bin/env python3
"""Simulates the Ethernet of the README's figure on 128 GPUs, with one setting changed per row."""

from __future__ import annotations

from typing import Iterator

from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, column, groups, markdown, where
from chorale.results.networks import PICTURED

PICTURE = {
    "platform": "ethernet-10g",
    "nodes": "32x4",
    "profile": "p100-fp32",
    "batch": "32",
    "bucket": "25M",
    "wire": "f32",
}
CHANGES = {
    "the picture": {},
    "forward overlap": {"overlap": "forward", "bucket": "8M"},
    "small buckets": {"bucket": "4M"},
    "16 bits": {"wire": "f16"},
    "NVLink": {"intra-rate": "230GB/s"},
    "an A100": {"profile": "a100-amp", "batch": "256"},
}
HEADINGS = {"recursive-halving-doubling": "halving-doubling"}
# The keys of CHANGES are values in the rows. The table shows some of them in other words.
SETTING_TITLES = {"the picture": "as in the figure", "16 bits": "16-bit gradients"}


def words_of(options: dict[str, str]) -> list[str]:
    return [f"--{key}={value}" for key, value in options.items()]


def ranked_percents(rows: Rows) -> list[str]:
    """Format each efficiency with its rank. Equal whole percents share a rank."""
    percents = [round(100 * row["efficiency"]) for row in rows]
    ranks = [1 + sum(other > percent for other in percents) for percent in percents]
    cells = [f"{percent} ({rank})" for percent, rank in zip(percents, ranks)]
    return [f"**{cell}**" if rank == 1 else cell for cell, rank in zip(cells, ranks)]


def efficiencies(rows: Rows) -> str:
    parts = []
    for row in where(rows, setting="the picture"):
        name = HEADINGS.get(row["method"], row["method"])
        inner = " over a ring" if name == "double-buffered" else ""
        parts.append(f"{100 * row['efficiency']:.0f} % with `{name}`{inner}")
    return f"{', '.join(parts[:-1])} and {parts[-1]}"


def rival(rows: Rows) -> str:
    least = min(column(rows, "efficiency", setting="16 bits"))
    (ring,) = column(rows, "efficiency", setting="forward overlap", method="ring")
    return (
        f"With `--overlap=forward`, `ring` reaches {100 * ring:.0f} % and stays exact. "
        f"With 16-bit messages, all five reach at least {100 * least:.0f} %"
    )


class Ranking(Experiment):
    kind = "Simulated"
    timed = False

    def cases(self) -> Iterator[Row]:
        for setting in CHANGES:
            yield {"setting": setting}

    def measure(self, setting: str) -> Iterator[Row]:
        words = words_of({**PICTURE, **CHANGES[setting]})
        result = self.chorale("sim", "train", f"--method={' '.join(PICTURED)}", *words)
        for method, row in zip(PICTURED, result["rows"]):
            yield {
                "options": " ".join(words_of(CHANGES[setting])),
                "method": method,
                "step_ms": round(row["step_ms"], 2),
                "efficiency": round(row["efficiency"], 4),
            }

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for setting, its_rows in groups(rows, "setting").items():
            options = its_rows[0]["options"]
            title = SETTING_TITLES.get(setting, setting)
            lines.append([title, f"`{options}`" if options else "", *ranked_percents(its_rows)])
        methods = [HEADINGS.get(method, method) for method in groups(rows, "method")]
        legend = (
            "Each cell is the parallel efficiency in percent, followed by the method's rank in its "
            "row. The first row is the result of "
            f"`chorale sim train {' '.join(words_of(PICTURE))}`.\n\n"
        )
        return legend + markdown(["setting", "changed options", *methods], lines, texts=2)

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        comparison = "ResNet-50 on 128 P100 GPUs with 10 Gbit/s Ethernet (simulated)"
        result = f"The parallel efficiency is {efficiencies(rows)}."
        return [(comparison, result, f"{rival(rows)}. Efficiency does not show accuracy.")]

    @staticmethod
    def highlight(rows: Rows) -> str:
        def percent(method: str, setting: str = "the picture") -> str:
            (efficiency,) = column(rows, "efficiency", setting=setting, method=method)
            return f"{100 * efficiency:.0f} %"

        return (
            "On 128 P100 GPUs with 10 Gbit/s Ethernet, `ring` has an efficiency of "
            f"{percent('ring')}, or {percent('ring', 'forward overlap')} with `--overlap=forward`, "
            f"which stays exact. `double-buffered` reaches {percent('double-buffered')} and "
            f"`gossip` {percent('gossip')}, but both change what the model learns"
        )


if __name__ == "__main__":
    Ranking.main()
