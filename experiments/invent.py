#!/usr/bin/env python3
"""Compares an invented allreduce with the catalogue's best, on 8 emulated hosts.

One host has half the rate, and only chorale calibrate's platform tells chorale invent which. It is
drawn at random from the inner ranks: at either end, dbt:chunks=64 already comes near the bound.
The catalogue's best is chosen by running the same task, among several algorithms and segment sizes."""

from __future__ import annotations

import json
import random
import re
import shutil
from statistics import median
from typing import Any, Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.emulated import Namespaces, link_name
from chorale.lab.experiment import Experiment, Failure, alternate
from chorale.lab.options import Option, plain, whole
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown

HOSTS = 8
TASKS = {
    "allreduce of 8 MiB": (1e8, "8M"),
    "ResNet-50 step": (1e9, "25M"),
}  # bit/s, and the vector or bucket
USUAL = ["ring", "rhd", "dual-root:chunks=256", "binary-tree:chunks=64"]
SEGMENTS = ["32K", "1M"]


def gain(rows: Rows) -> float:
    return float(
        median(column(rows, "ms", side="catalogue")) / median(column(rows, "ms", side="invented"))
    )


class Invent(Experiment):
    options = (Option("rounds", "5", "repetitions", whole(1)),)
    kind, patience_s = "Emulated", 300

    def cases(self) -> Iterator[Row]:
        return ({"task": task} for task in TASKS)

    def measure(self, task: str) -> Rows:
        (rate, size), slow = TASKS[task], random.randrange(1, HOSTS - 1)
        rates = ",".join(f"{rate / (1 + (host == slow)):.0f}bit" for host in range(HOSTS))
        platform, run = self.out / f"{size}.txt", self.out / "run"

        def launch(*words: str) -> str:
            hosts = EXPERIMENTS / "hosts.sh", "once", HOSTS, f"--rate={rates}", "--"
            return self.output(*hosts, self.program, *words, "--interface=eth0")

        def bench(*words: str) -> Any:
            return json.loads(
                launch("bench", f"--sizes={size}", "-w1", "--in-place=only", "--json", *words)
            )["rows"]

        def time_ms(words: list[str]) -> float:
            if task.startswith("allreduce"):
                return float(bench("--iters=2", *words)[0]["time_us"] / 1e3)
            shutil.rmtree(run, ignore_errors=True)
            launch(
                "train",
                *words,
                f"--device=replay:{EXPERIMENTS / 'profiles/a100-amp.txt'}",
                f"--bucket={size}",
                "--steps=3",
                "--threads=1",
                "--eval=never",
                "--checkpoint=never",
                f"--out={run}",
            )
            steps = (
                (run / "metrics.jsonl").read_text(encoding="utf-8").splitlines()[1:]
            )  # The first opens connections.
            return float(median(json.loads(step)["step_ms"] for step in steps))

        forced = False
        try:
            launch("calibrate", f"--out={platform}")
        except (
            Failure
        ) as refusal:  # Follow the advice of a refused fit, as a user would. The table says so.
            if "--force" not in str(refusal):
                raise
            forced = True
            launch("calibrate", "--force", f"--out={platform}")
        found = re.findall(
            r"^link inter node=(\S+) .*?bandwidth=(\S+)", platform.read_text(encoding="utf-8"), re.M
        )
        if [node for node, _ in found] != [str(slow)]:
            raise Failure(
                f"calibrate did not name node {slow} alone: see {platform}, and use an idle machine"
            )
        invention = json.loads(
            launch(
                "invent",
                f"--platform={platform}",
                f"--bytes={size}",
                f"--out={self.out / size}.trees",
                "--json",
            )
        )
        if invention["shape"] is None:
            raise Failure(
                f"nothing was invented, because {invention['reason']}: use an idle machine"
            )
        ours = [f"--allreduce={invention['allreduce']}"]
        wrong = bench("--iters=1", "--check", *ours)[0]["wrong"]
        specs = dict.fromkeys(
            [one["allreduce"] for one in invention["candidates"] if one["shape"] is None] + USUAL
        )
        best = min((time_ms(form), form) for form in ([f"--allreduce={spec}"] for spec in specs))
        best = min(
            best,
            *(
                (time_ms(form), form)
                for form in ([*best[1], f"--segment={size}"] for size in SEGMENTS)
            ),
        )
        sides = {"catalogue": best[1], "invented": ours}
        shared = {
            "rate": link_name(rate),
            "slow": slow,
            "wrong": wrong,
            "best": " ".join(sides["catalogue"]).partition("=")[2],
            "shape": invention["shape"],
            "fit": "forced" if forced else "accepted",
            "found": round(
                float(plain("rate", found[0][1])[0]) / (rate / 2 * Namespaces.payload_share), 3
            ),
        }
        return [
            {**shared, "round": number, "side": side, "ms": round(time_ms(sides[side]), 1)}
            for number, side in alternate(self.args.rounds, list(sides))
        ]

    @staticmethod
    def table(rows: Rows) -> str:
        return (
            f"Times are ms: medians of {rows[-1]['round']} alternating runs (smallest..largest).\n\n"
            + markdown(
                [
                    "task",
                    "catalogue's best",
                    "slow host",
                    "calibrated ÷ true rate",
                    "fit",
                    "wrong sums",
                    "catalogue",
                    "invented",
                    "gain",
                ],
                (
                    [
                        f"{task}, {own[0]['rate']}",
                        f"`{own[0]['best']}`",
                        own[0]["slow"],
                        f"{own[0]['found']:.2f}",
                        own[0]["fit"],
                        own[0]["wrong"],
                        *(
                            spread(column(own, "ms", side=side))
                            for side in ("catalogue", "invented")
                        ),
                        f"{gain(own):.2f}",
                    ]
                    for task, own in groups(rows, "task").items()
                ),
                texts=2,
            )
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        gains = ", ".join(
            f"**{gain(own):.2f}** times ({task})" for task, own in groups(rows, "task").items()
        )
        return [
            (
                "invented allreduce, 8 hosts, one at half rate, emulated",
                f"faster than the catalogue's best by {gains}",
                "little or none on equal links, or if the slow host is the first or the last",
            )
        ]


if __name__ == "__main__":
    Invent.main()
