#!/usr/bin/env python3
"""Checks the calibrated simulator on random emulated networks that limit each TCP connection.

Each network is calibrated once, with one connection. Five ways of exchanging are then predicted
and run, with one connection and with several. The workers sleep instead of computing."""

from __future__ import annotations

import json
import pathlib
import random
import tempfile
from statistics import median
from typing import Iterator, NamedTuple

from chorale._common import emulated, outputs
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, groups, markdown

METHODS = ("ring", "halving-doubling", "hierarchical", "double-buffered:predict=none", "gossip")
LAYERS = [f"layer part{number} parameters=125000 work=1\n" for number in range(12)]
PROFILE = """model probe parameters=1500000
device cpu
step fixed=120ms per_image=0ms backward=0.667
""" + "".join(LAYERS)
EXCHANGE = ["--bucket=4M", "--segment=128K", "--batch=1"]
RUN = "--steps=7 --timing-skip=3 --threads=1 --eval=never --checkpoint=never --json".split()


class Network(NamedTuple):
    hosts: int
    per_host: int
    link_mbit: int
    connection_mbit: int
    round_trip_ms: int
    several: int  # connections

    def command(self, program: pathlib.Path, words: list[str]) -> list[str]:
        hosts = emulated.Namespaces(
            self.link_mbit * 1e6,
            self.per_host,
            self.connection_mbit * 1e6,
            self.round_trip_ms / 1e3,
        )
        return hosts.command(str(program), words, self.hosts * self.per_host)


def draw(seed: int) -> Network:
    """The rates are low, so that two cores can emulate them."""
    generator = random.Random(seed)
    hosts, per_host = generator.choice([(3, 1), (4, 1), (5, 1), (2, 2), (3, 2), (2, 3), (4, 2)])
    link_mbit = generator.randint(150, 400)
    return Network(
        hosts,
        per_host,
        link_mbit,
        connection_mbit=round(link_mbit / generator.uniform(2, 6)),
        round_trip_ms=generator.choice([0, 0, 2, 5]),
        several=generator.randint(2, 8),
    )


def errors_of(rows: Rows) -> list[str]:
    percents = [100 * (row["predicted_ms"] / row["step_ms"] - 1) for row in rows]
    return [f"{median(map(abs, percents)):.1f} %", f"{max(percents, key=abs):+.0f} %"]


def winners_loss(rows: Rows) -> float:
    """Return the percentage by which the predicted winner is slower than the real one."""
    chosen = min(rows, key=lambda row: row["predicted_ms"])
    return float(100 * (chosen["step_ms"] / min(row["step_ms"] for row in rows) - 1))


class LimitedPredictions(Experiment):
    options = (
        Option("networks", "6", "number of networks", whole(1)),
        Option("seed", "8", "seed of the first network; 1 to 7 are development data", whole(0)),
    )
    kind = "Emulated"

    def cases(self) -> Rows:
        return [{"seed": self.args.seed + offset} for offset in range(self.args.networks)]

    def step_ms(self, network: Network, words: list[str]) -> float:
        with tempfile.TemporaryDirectory() as folder:
            command = network.command(self.program, ["train", *words, *RUN, f"--out={folder}/run"])
            return float(json.loads(self.output(*command))["step_ms"])

    def measure(self, seed: int) -> Iterator[Row]:
        network = draw(seed)
        profile = self.out / "profile.txt"
        platform = outputs.make_room(self.out / f"platform-{seed}.txt")
        outputs.write(profile, PROFILE)
        self.output(*network.command(self.program, ["calibrate", f"--out={platform}"]))
        simulation = [f"--platform={platform}", f"--profile={profile}"]
        simulation.append(f"--nodes={network.hosts}x{network.per_host}")
        for connections in 1, network.several:
            for method in METHODS:
                words = [f"--allreduce={method}", f"--connections={connections}", *EXCHANGE]
                yield {
                    **network._asdict(),
                    "connections": connections,
                    "method": method,
                    "predicted_ms": self.chorale("sim", "train", *words, *simulation)["step_ms"],
                    "step_ms": self.step_ms(network, [*words, f"--device=replay:{profile}"]),
                }

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        losses = []
        for runs in groups(rows, "seed", "connections").values():
            row = runs[0]
            losses.append(winners_loss(runs))
            network = [
                f"{row['hosts']}x{row['per_host']}",
                f"{row['connection_mbit']} of {row['link_mbit']}",
                row["round_trip_ms"],
                row["connections"],
            ]
            lines.append([*network, *errors_of(runs), f"{losses[-1]:.1f} %"])
        lines.append(["all", "", "", "", *errors_of(rows), f"{max(losses):.1f} %"])
        head = ["hosts x workers", "Mbit/s per connection", "round trip, ms", "connections"]
        return markdown([*head, "median error", "worst", "predicted winner loses"], lines)


if __name__ == "__main__":
    LimitedPredictions.main()
