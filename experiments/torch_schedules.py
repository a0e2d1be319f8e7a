#!/usr/bin/env python3
"""Times a DDP step whose buckets run chorale's schedules on Gloo, versus Gloo's own allreduce."""

from __future__ import annotations

import json
from statistics import median
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.peers import PYTHON
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown

GLOO = "synchronous"  # With --carrier=torch, this method leaves the buckets to DDP.
METHODS = [GLOO, "ring", "rhd"]
WORKER_COUNTS = (2, 4)
STEPS = 8


class TorchSchedules(Experiment):
    options = (
        Option("rounds", "9", "repetitions", whole(1, 9999)),
        Option("layers", "12", "linear layers of the model", whole(1, 9999)),
        Option("width", "1280", "of each layer; four of the default fill a bucket", whole(1, 9999)),
        PYTHON,
    )

    def cases(self) -> Iterator[Row]:
        for workers in WORKER_COUNTS:
            for number, method in alternate(self.args.rounds, METHODS):
                yield {"workers": workers, "round": number, "method": method}

    def measure(self, workers: int, method: str, **_round: int) -> Row:
        start = [self.program, "run", f"-n{workers}", "--", self.python("torch")]
        launch = ["-m", "chorale.launch", f"--method={method}", "--carrier=torch"]
        script = [EXPERIMENTS / "bench/torch_buckets.py", self.args.layers, self.args.width, STEPS]
        variables = {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
        result = json.loads(self.output(*start, *launch, *script, **variables))
        return {"ms": round(median(result["ms"]), 2), "torch": result["torch"]}

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for workers, own in groups(rows, "workers").items():
            by_gloo = column(own, "ms", method=GLOO)
            cells = [spread(by_gloo, ".0f")]
            for method in METHODS[1:]:
                ratios = [ms / gloo for ms, gloo in zip(column(own, "ms", method=method), by_gloo)]
                cells.append(spread(ratios, ".2f"))
            lines.append([workers, *cells])
        rounds = max(column(rows, "round"))
        legend = (
            "The ratios divide the step time with chorale's algorithm by that with Gloo's own "
            f"allreduce in the same repetition, under PyTorch {rows[0]['torch']}. "
            f"{spread_legend(rounds)} A repetition times {STEPS} steps.\n\n"
        )
        head = ["workers", "Gloo, ms per step", *(f"`{name}` ÷ Gloo" for name in METHODS[1:])]
        return legend + markdown(head, lines)


if __name__ == "__main__":
    TorchSchedules.main()
