#!/usr/bin/env python3
"""Reproduces results of five papers on decentralized training, for docs/published.md.

That page names the source of each number. The training runs need NumPy."""

from __future__ import annotations

import json
import math
from statistics import mean

from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.recorded import PUBLISHED
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown, where, write

# For each k: the length of the graph that the code of Takezawa et al. builds for 2, 3, ... 40 workers.
BASE_K = {
    1: "1 3 2 5 4 5 3 7 6 7 5 7 6 7 4 9 8 9 7 9 8 9 6 9 8 9 7 9 8 9 5 11 10 11 9 11 10 11 8",
    2: "1 1 2 3 2 4 3 2 4 5 3 5 5 4 4 5 3 6 5 5 6 6 4 6 6 3 6 7 5 7 5 6 6 7 4 7 7 6 6",
    3: "1 1 1 3 2 3 2 2 4 4 2 4 4 4 2 5 3 5 4 4 5 5 3 5 5 3 4 5 5 5 3 5 6 6 3 6 6 5 5",
    4: "1 1 1 1 2 3 2 2 2 4 2 4 4 2 2 4 3 4 2 4 4 4 3 2 5 3 4 5 3 5 3 5 5 4 3 5 5 5 3",
}
TRACKING = "gradient-tracking:graph=ring"


def equal(rows: Rows) -> str:
    return f"{sum(row['ours'] == row['theirs'] for row in rows)} of {len(rows)} equal"


def apart(rows: Rows) -> float:
    return float(max(abs(row["ours"] - row["theirs"]) for row in rows))


def percent_apart(rows: Rows, *keys: str) -> str:
    """Return the largest relative difference of the mean of a case's seeds."""
    largest = max(
        abs(mean(column(own, "ours")) / own[0]["theirs"] - 1)
        for own in groups(rows, *keys).values()
    )
    return f"at most {100 * largest:.1f} % apart"


def beside(row: Row) -> str:
    return (
        str(row["ours"]) if row["ours"] == row["theirs"] else f"**{row['ours']}** ({row['theirs']})"
    )


class Published(Experiment):
    kind, timed, page = "Simulated", False, PUBLISHED
    options = [
        Option("most-workers", "96", "the largest case of RelaySum's figure", whole(6)),
        Option("seeds", "3", "runs of each noisy case", whole(1)),
    ]

    def cases(self) -> Rows:
        return [
            {"part": part} for part in ("relay-sum", "base-k", "exponential", "beyond-gap", "choco")
        ]

    def graph_figure(self, graph: str, workers: str, key: str) -> dict[int, float]:
        rows = self.chorale(
            "explain", f"--allreduce=gossip:graph=[{graph}]", f"--workers={workers}"
        )["rows"]
        return {row["workers"]: row["exchanges"][0][key] for row in rows}

    def measure(self, part: str) -> Rows:
        if part == "base-k":
            return [
                {
                    "spec": f"base-k:k={k}",
                    "workers": workers,
                    "theirs": int(text.split()[workers - 2]),
                    "ours": steps,
                }
                for k, text in BASE_K.items()
                for workers, steps in self.graph_figure(
                    f"base-k:k={k}", "2..40", "exact_after"
                ).items()
            ]
        if part == "exponential":
            gaps = self.graph_figure("exponential", "4..40,64,128,255,256,290,1024", "gap")
            return [
                {
                    "spec": "exponential",
                    "workers": workers,
                    "theirs": round(2 / (1 + math.ceil(math.log2(workers))), 9),
                    "ours": round(gap, 9),
                }
                for workers, gap in gaps.items()
            ]
        size = {"relay-sum": [self.args.most_workers], "beyond-gap": [self.args.seeds]}.get(
            part, []
        )
        return list(
            json.loads(self.output(self.python("numpy"), "-m", "chorale.lab.papers", part, *size))
        )

    @staticmethod
    def table(rows: Rows) -> str:
        of = groups(rows, "part")
        tracking = where(of["relay-sum"], spec=TRACKING)
        even, odd = (
            [row for row in of["exponential"] if row["workers"] % 2 == rest] for rest in (0, 1)
        )
        return markdown(
            ["paper", "quantity", "their side", "outcome"],
            [
                [
                    "RelaySum",
                    "steps of allreduce, RelaySum and D²",
                    "published numbers",
                    equal([row for row in of["relay-sum"] if row not in tracking]),
                ],
                [
                    "RelaySum",
                    "steps of gradient tracking, in another form",
                    "published numbers",
                    f"{equal(tracking)}; {percent_apart(tracking, 'workers', 'setting')}",
                ],
                ["Base-(k+1)", "steps to the exact mean", "their code", equal(of["base-k"])],
                [
                    "Exponential graph",
                    "spectral gap",
                    "a published formula",
                    f"even n: {equal(even)} to 9 decimals; "
                    f"odd n: {sum(row['ours'] > row['theirs'] for row in odd)} of {len(odd)} above it",
                ],
                [
                    "Beyond spectral gap",
                    "rate of convergence",
                    "a published formula",
                    percent_apart(of["beyond-gap"], "spec", "setting"),
                ],
                [
                    "CHOCO-SGD",
                    "loss, on our data",
                    "their code",
                    f"at most {apart([row for row in of['choco'] if 'overlapped' in row['spec']]):.0e} apart",
                ],
            ],
            texts=4,
        )

    @staticmethod
    def details(rows: Rows) -> dict[str, str]:
        of = groups(rows, "part")
        counts, shown = (
            sorted(set(column(of["relay-sum"], "workers"))),
            (5, 6, 7, 16, 21, 25, 33, 40),
        )
        gaps = [
            row
            for row in of["exponential"]
            if row["workers"] in (6, 7, 16, 33, 255, 256, 290, 1024)
        ]
        return {
            "relay-sum": markdown(
                ["method", "ζ²", *(f"n = {count}" for count in counts)],
                (
                    [f"`{spec}`", setting, *map(beside, own), *["-"] * (len(counts) - len(own))]
                    for (spec, setting), own in groups(of["relay-sum"], "spec", "setting").items()
                ),
            ),
            "base-k": markdown(
                ["graph", *(f"n = {count}" for count in shown)],
                (
                    [f"`{spec}`", *(beside(row) for row in own if row["workers"] in shown)]
                    for spec, own in groups(of["base-k"], "spec").items()
                ),
            ),
            "exponential": markdown(
                ["n", *column(gaps, "workers")],
                (
                    [name, *(f"{row[key]:.6f}" for row in gaps)]
                    for name, key in (("formula", "theirs"), ("chorale", "ours"))
                ),
            ),
            "beyond-gap": markdown(
                ["graph", "η", "formula", "chorale"],
                (
                    [
                        f"`{spec}`",
                        rate,
                        f"{own[0]['theirs']:.4f}",
                        spread(column(own, "ours"), ".4f"),
                    ]
                    for (spec, rate), own in groups(of["beyond-gap"], "spec", "setting").items()
                ),
            ),
            "choco": markdown(
                ["coordinates sent", "their code", "`order=overlapped`", "default order"],
                (
                    [kept, *(f"{loss:.7f}" for loss in (own[0]["theirs"], *column(own, "ours")))]
                    for kept, own in groups(of["choco"], "setting").items()
                ),
                texts=0,
            ),
        }

    def finish(self, rows: Rows) -> None:
        write(
            self.out / "details.md",
            "\n".join(f"## {part}\n\n{text}" for part, text in self.details(rows).items()),
        )


if __name__ == "__main__":
    Published.main()
